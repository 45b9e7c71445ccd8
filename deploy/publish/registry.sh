# shellcheck shell=bash
# Sourced by the scripts that push to a registry.

# is_published NAME:TAG. Only the registry's own "not found" means no. After any other error, a push might replace the version.
is_published() {
  local error
  error=$(skopeo inspect --raw "docker://$1" 2>&1 >/dev/null) && return 0
  [[ $error != *'manifest unknown'* && $error != *'name unknown'* ]] || return 1
  echo "$error" >&2
  fail "cannot tell whether the registry has $1"
}

fail() {
  echo "publish: $1" >&2
  exit 1
}
