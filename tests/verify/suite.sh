# shellcheck shell=bash disable=SC2034
# Sourced by `setup` and by the `run` scripts of the suites: where things are installed, and how to skip what lacks one.
# A suite installs and builds nothing. Its target in steps.mk does that first.

ROOT=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../..")
TARGET=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-$ROOT/target}")
NODE_MIN=26
PYTHON_MIN=3.15
GO_MIN=1.27
DOTNET_PREFIX=$TARGET/dotnet
PIP=$TARGET/venv/pip/bin/pip
GECKODRIVER_PREFIX=$TARGET/geckodriver
DOCKER_PREFIX=$TARGET/docker
HELM_PREFIX=$TARGET/helm
export WEBKIT_ROOT=$TARGET/webkit
export KEYCLOAK=$TARGET/keycloak
export MAVEN_REPOSITORY=$TARGET/maven
export MACHINE_IMAGE=$TARGET/machine
H2SPEC=$TARGET/h2spec/h2spec
STATICCHECK=$TARGET/staticcheck/staticcheck
SHELLCHECK_ROOT=$TARGET/shellcheck
LARAVEL=(php-cli php-laravel-framework php-guzzlehttp-guzzle)
SYMFONY=(php-cli php-symfony-{framework-bundle,twig-bundle,dotenv,mercure,http-client})
PODMAN=(podman crun netavark aardvark-dns iptables catatonit)
# The whole browser works too, but spends seconds on the user interface of each window, even if it is headless.
export CHROMIUM=${CHROMIUM:-/usr/bin/chromium-headless-shell} PROGRAM=${PROGRAM:-$TARGET/debug/repl}
# Without cached bytecode, each import of Django or of an SDK takes seconds.
unset PYTHONDONTWRITEBYTECODE

# In a container, the clone may belong to another user.
git() { command git -c 'safe.directory=*' "$@"; }

# skip WHAT WHY prints the line that `step` looks for.
skip() { echo "SKIPPED $1: $2"; }

# needs WHAT COMMAND… skips the rest of the script unless the command succeeds.
needs() {
  "${@:2}" &>/dev/null && return
  skip "$0" "needs $1"
  exit 0
}

# wants NAME WHAT COMMAND… sets NO_NAME, the reason for tests to skip themselves, unless the command succeeds.
wants() { "${@:3}" &>/dev/null || export "NO_$1=needs $2"; }

needs_node() { needs "Node.js $NODE_MIN or newer" has_node; }

needs_commit() {
  [ "$(git rev-parse --is-shallow-repository)" = false ] || needs "commit $1, which this shallow clone lacks" git cat-file -e "$1^{commit}"
}

wants_browser() { wants BROWSER "Chromium at $CHROMIUM (set CHROMIUM), and the packages of tests/browser" has_browser; }

# node_test ARGUMENT… runs `node --test`, and reports its skips, failures and durations.
# Two files run at a time, since tests wait about half of the time. More would starve their nodes on two cores.
# Without a file among the arguments, it runs the folder's tests, except for those that match GLOBIGNORE.
node_test() {
  local argument files=(*.test.js)
  for argument; do [ ! -f "$argument" ] || files=(); done
  exec node --test --test-concurrency=2 --test-reporter=spec --test-reporter-destination=stdout \
    --test-reporter="$ROOT/tests/verify/reporters/node.js" --test-reporter-destination=stdout "$@" "${files[@]}"
}

# run_pytest ARGUMENT… runs the pytest of the Python client, and reports its failures and durations.
run_pytest() {
  PYTHONPATH=$ROOT/tests/verify/reporters exec "$(venv_of clients/python)/bin/python" -m pytest -p no:cacheprovider -p pytest_records "$@"
}

has_node() { node -e "process.exit(+(parseInt(process.versions.node) < $NODE_MIN))" 2>/dev/null; }

has_browser() { [ -x "$CHROMIUM" ] && has_npm_packages tests/browser; }

has_python() { python3 -c "import ensurepip, sys; sys.exit(sys.version_info < (${PYTHON_MIN/./, }))" 2>/dev/null; }

# Also puts the SDK that `setup` has installed on the PATH.
has_dotnet() {
  [ ! -d "$DOTNET_PREFIX/lib/dotnet" ] || export DOTNET_ROOT=$DOTNET_PREFIX/lib/dotnet PATH=$DOTNET_PREFIX/lib/dotnet:$PATH
  dotnet --list-sdks 2>/dev/null | grep -q '^[1-9][0-9]\.'
}

# Also sets FIREFOX, and sets GECKODRIVER to the one that `setup` has installed, or else to that on the PATH.
has_firefox() {
  FIREFOX=$(command -v "${FIREFOX:-firefox-esr}") && GECKODRIVER=$(PATH=$GECKODRIVER_PREFIX/bin:$PATH command -v geckodriver) &&
    export FIREFOX GECKODRIVER
}

has_webkit() { [ -e "$WEBKIT_ROOT/unpacked" ] && command -v xvfb-run xauth >/dev/null; }

# Only those that `setup` has installed: the clients must speak the API version of Debian's Podman.
has_docker_clients() { [ -x "$DOCKER_PREFIX/bin/docker" ] && [ -x "$DOCKER_PREFIX/bin/docker-compose" ]; }

# Also puts the one that `setup` has installed on the PATH.
has_helm() {
  [ ! -d "$HELM_PREFIX/bin" ] || export PATH=$HELM_PREFIX/bin:$PATH
  command -v helm >/dev/null
}

# Also sets SHELLCHECK to the one that `setup` has unpacked, or else to that on the PATH.
has_shellcheck() { SHELLCHECK=$(PATH=$SHELLCHECK_ROOT/usr/bin:$PATH command -v shellcheck) && "$SHELLCHECK" --version &>/dev/null; }

has_pip() { [ -x "$PIP" ]; }

has_h2spec() { cmp -s "$ROOT/tests/h2spec/go.mod" "$H2SPEC.installed-from"; }

has_maven_packages() { cmp -s "$ROOT/tests/guides/pom.xml" "$MAVEN_REPOSITORY/installed-from"; }

has_staticcheck() { cmp -s "$ROOT/clients/go/tools/go.mod" "$STATICCHECK.installed-from"; }

# These take a folder, from the root of the repository. Its packages must match its lock file.
has_npm_packages() { cmp -s "$ROOT/$1"/{package-lock.json,node_modules/.installed-from}; }

has_python_packages() { cmp -s "$ROOT/$1/requirements.txt" "$(venv_of "$1")/installed-from"; }

has_go_modules() { GOPROXY=off go -C "$ROOT/$1" list -test -deps . &>/dev/null; }

venv_of() { echo "$TARGET/venv/${1##*/}"; }
