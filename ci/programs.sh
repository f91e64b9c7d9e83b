#!/usr/bin/env bash
# Gets the programs that tests need beside trialnet, unless they are there.
#
#   ci/programs.sh browser           Chromium, where it can be had; without it the tests of the pages are passed over and say so
#   ci/programs.sh chains FOLDER     the chains' programs, by FOLDER/chains, Go and npm; the last line names a file to source
#   ci/programs.sh cluster FOLDER    all that a kind cluster is made of, by FOLDER/up
#   ci/programs.sh volumes           has that cluster, once it is up, make volumes promptly also while it is busy
set -euo pipefail
here=$(dirname "$0")

# Go's compiler spends much of its time on garbage, on debug information that is stripped afterwards, and a third of it on inlining (measured on
# Kubernetes' client). The standard library keeps that. Only the compiler is made nice: a docker that is started on the way must not be.
quick_go() {
  GOFLAGS="$(PATH=$PATH:/usr/local/go/bin go env GOFLAGS) '-gcflags=all=-dwarf=false -l -c=1' -gcflags=std=-dwarf=false '-toolexec=nice -n 19 env GOGC=off GOMEMLIMIT=2GiB'"
  export GOFLAGS
}

# A chain for which trialnet has no adapter (scenarios/custom/anvil.toml): the program itself, without the script that npm puts before it.
anvil() {
  local version=1.7.1
  [ ! -x "$1/anvil-$version" ] || return 0
  npm install --silent --no-audit --no-fund --ignore-scripts --prefix "$1/anvil.new" "@foundry-rs/anvil@$version" >&2
  mv "$1"/anvil.new/node_modules/@foundry-rs/anvil-*/bin/anvil "$1/anvil-$version"
  rm -r "$1/anvil.new"
}

case ${1:-}:$# in
  browser:1)
    if command -v apt-get >/dev/null && [ "$(id -u)" = 0 ]; then
      { apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends chromium; } || true
    fi
    ;;
  chains:2)
    quick_go
    told=$("$2/chains" | tail -n 1)
    folder=$(dirname "$(. "$told" && command -v cometbft-0.38.17)")
    "$here/abci-cli.sh" "$folder"
    anvil "$folder"
    echo "$told"
    ;;
  cluster:2)
    quick_go
    "$here/cluster.sh" "$2/up" --tools-only
    ;;
  volumes:1)
    # Its provisioner starts kubectl several times a second, which this makes 40 % cheaper. It asks for no processor, and so waited for up to half a minute.
    kubectl --namespace kube-system patch daemonset podnet --patch '{"spec": {"template": {"spec": {"containers": [{"name": "podnet",
      "resources": {"requests": {"cpu": "50m"}}, "env": [{"name": "GOGC", "value": "off"}, {"name": "GOMAXPROCS", "value": "1"}]}]}}}}'
    kubectl --namespace kube-system rollout status daemonset podnet --timeout=2m
    ;;
  *)
    sed -n '2,7s/^# \{0,1\}//p' "$0" >&2
    exit 2
    ;;
esac
