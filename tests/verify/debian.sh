# shellcheck shell=bash
# Sourced by scripts that install Debian's packages.

# Installs those of the given packages that are missing. Their services are not started, now or at the next boot.
install_debian() (
  command -v apt-get >/dev/null || { echo "this is not Debian: install your system's $*" && exit 1; }
  missing=()
  for package; do
    [ "$(dpkg-query --show --showformat '${db:Status-Status}' "$package" 2>/dev/null)" = installed ] || missing+=("$package")
  done
  [ ${#missing[@]} != 0 ] || exit 0
  [ "$(id -u)" = 0 ] || { echo "only root can run: apt-get install ${missing[*]}" && exit 1; }

  # Packages ask this program before they start a service, and 101 forbids it. An administrator's own is kept.
  policy=/usr/sbin/policy-rc.d
  if [ ! -e $policy ]; then
    trap 'rm $policy' EXIT
    printf '#!/bin/sh\nexit 101\n' >$policy && chmod +x $policy
  fi
  apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends "${missing[@]}" || exit

  for package in "${missing[@]}"; do
    case $package in
    nginx | haproxy | caddy | prometheus | redis-server | postgresql | pgbouncer | docker-registry) systemctl --quiet disable "$package" ;;
    etcd-server) systemctl --quiet disable etcd ;;
    podman) systemctl --quiet disable podman.{service,socket} podman-auto-update.{service,timer} podman-restart.service ;;
    esac || echo "the service of $package may start at the next boot"
  done
)

# unpack_debian PACKAGE FOLDER unpacks a package without its dependencies. It needs no root, and changes only that folder.
unpack_debian() (
  command -v apt-get >/dev/null || { echo "this is not Debian: install your system's $1" && exit 1; }
  apt=$(mktemp -d) || exit
  trap 'rm -rf "$apt"' EXIT

  # The system's package lists may be missing or outdated, and only root can update them.
  options=(-qq -o "Dir::State::Lists=$apt/lists" -o "Dir::Cache=$apt" -o "APT::Sandbox::User=$(id -un)")
  mkdir -p "$apt/lists/partial" "$2" && cd "$apt" &&
    apt-get "${options[@]}" update && apt-get "${options[@]}" download "$1" && dpkg-deb --extract ./*.deb "$2"
)
