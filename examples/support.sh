# Functions for the `run` scripts of the examples. Sourced from their folders.

root=$(cd ../.. && pwd)
port=${BROKER_PORT:-7375}

# Sets `program` to the binary of `make run` or `make start`. If neither exists, it builds the latter.
need_program() {
  local target=${CARGO_TARGET_DIR:-$root/target}
  if [ -n "${PROGRAM:-}" ]; then
    program=$PROGRAM
  elif [ -x "$target/release/repl" ]; then
    program=$target/release/repl
  else
    program=$target/debug/repl
    [ -x "$program" ] || make -C "$root" start ARGS=--version
  fi
}

# Builds the TypeScript client if its build is missing, or older than its sources.
need_client() (
  cd "$root/clients/ts"
  if [ -e dist/index.js ] && [ -z "$(find src ./*.json -newer dist/index.js)" ]; then
    return
  fi

  [ node_modules/.package-lock.json -nt package-lock.json ] || npm ci --silent
  npm run --silent build
)

# URLs of the three nodes of `repl dev`.
brokers() {
  echo "http://127.0.0.1:$port,http://127.0.0.1:$((port + 10)),http://127.0.0.1:$((port + 20))"
}
