# shellcheck shell=bash
# Sourced after tests/verify/suite.sh: the tools of the tests in this folder, and where `setup` installs them.

KUBERNETES_PREFIX=$TARGET/kubernetes
KUBERNETES_PACKAGES=(kubernetes-{server,node,client}'=1.34.3' etcd=3.4.16 coredns=1.8.4 traefik=3.7.1)
# These are unpacked, since installing them would add services to the machine.
CONTAINERD_ROOT=$TARGET/containerd
CONTAINERD_PACKAGES=(containerd containernetworking-plugins nftables libnftables1)

export CNI_PATH=$CONTAINERD_ROOT/usr/lib/cni
export PATH=$KUBERNETES_PREFIX/bin:$CONTAINERD_ROOT/bin:$CONTAINERD_ROOT/usr/bin:$PATH

is_installed() { [ "$(cat "$1/installed-from" 2>/dev/null)" = "${*:2}" ]; }

has_kubernetes() {
  is_installed "$KUBERNETES_PREFIX" "${KUBERNETES_PACKAGES[@]}" && is_installed "$CONTAINERD_ROOT" "${CONTAINERD_PACKAGES[@]}" &&
    has_helm && command -v crun catatonit
}
