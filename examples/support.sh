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

need_client() {
  [ -e "$root/clients/ts/dist/index.js" ] || (cd "$root/clients/ts" && npm ci --silent && npm run --silent build)
}

# URLs of the three nodes of `repl dev`.
brokers() {
  echo "http://127.0.0.1:$port,http://127.0.0.1:$((port + 10)),http://127.0.0.1:$((port + 20))"
}
