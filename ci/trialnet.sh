#!/usr/bin/env bash
# Runs scenarios in a CI job, then prints the path of every junit.xml, whatever the verdicts.
#
#   ci/trialnet.sh [--backend local|kubernetes] [--run-dir DIR] [OPTIONS OF `trialnet run`] FILE...
#
# Exits with the code of `trialnet run`: 0 passed, 100 failed, 102 inconclusive, 96 infrastructure error, 94 invalid
# scenario. DIR (default: trialnet-run) must be new or empty; with several runs, each gets a subdirectory. Set TRIALNET
# to the path of the binary if it is not on PATH. The Kubernetes backend uses the current context, which must be a
# local cluster (kind or minikube), unless you pass --context and --allow-remote.
set -uo pipefail
binary=${TRIALNET:-trialnet}
run_dir=trialnet-run
arguments=()
while [ $# -gt 0 ]; do
  case $1 in
    --run-dir) run_dir=${2:?"--run-dir requires a directory"}; shift 2 ;;
    --run-dir=*) run_dir=${1#*=}; shift ;;
    -h | --help) sed -n '2,9s/^# \{0,1\}//p' "$0"; exit 0 ;;
    *) arguments+=("$1"); shift ;;
  esac
done

"$binary" run --run-dir "$run_dir" "${arguments[@]}"
code=$?

reports=$(find "$run_dir" -name junit.xml 2>/dev/null | sort)
if [ -z "$reports" ]; then
  echo "trialnet.sh: no junit.xml below $run_dir" >&2
  [ $code -ne 0 ] || code=1
else
  printf 'junit: %s\n' $reports
fi
exit $code
