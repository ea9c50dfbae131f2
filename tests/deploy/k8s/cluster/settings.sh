# shellcheck shell=bash disable=SC2034
# Shared by the scripts that start the cluster. Needs $work. The addresses exist only in the cluster's own network namespaces.
scripts=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
tools=${SIDELOCK_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/sidelock}/kubernetes
machines=(1 2)
# Machine N is called machineN and has the address 10.200.0.1N. Its pods are in 10.244.N.0/24.
api=10.200.0.1
services=10.96.0.0/16

export PATH=$tools/bin:$PATH:/usr/sbin:/sbin KUBECONFIG=${work:?}/admin.conf KUBECACHEDIR=$work/cache/kubectl
export HELM_CACHE_HOME=$work/cache/helm HELM_CONFIG_HOME=$work/cache/helm HELM_DATA_HOME=$work/cache/helm
# The libraries of the unpacked Debian packages.
LD_LIBRARY_PATH=$tools/debian/usr/lib/$(uname -m)-linux-gnu
export LD_LIBRARY_PATH XTABLES_LIBDIR=$LD_LIBRARY_PATH/xtables
unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY

# retry SECONDS COMMAND...: repeats the command until it succeeds.
retry() {
    local until=$((SECONDS + $1))
    shift
    until "$@" >/dev/null 2>&1; do
        ((SECONDS < until)) || { echo "timed out: $*" >&2; return 1; }
        sleep 0.5
    done
}

# start NAME COMMAND...: runs a server in the background, with its output in the logs.
start() { "${@:2}" >>"$work/logs/$1.log" 2>&1 & }
