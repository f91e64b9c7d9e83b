#!/usr/bin/env bash
# Runs $SCENARIOS on $BACKEND, writes the verdicts to the job summary, and exits with the code of `trialnet run`.
set -uo pipefail
run_dir=$(mktemp -d "$RUNNER_TEMP/trialnet-run.XXXXXX") || exit
echo "run-dir=$run_dir" >>"$GITHUB_OUTPUT"

# shellcheck disable=SC2086 # Both variables are lists, and may hold globs.
trialnet run $SCENARIOS --backend "$BACKEND" --run-dir "$run_dir" --markdown "$GITHUB_STEP_SUMMARY" ${ARGS:-}
code=$?

echo "exit-code=$code" >>"$GITHUB_OUTPUT"
[ -s "$GITHUB_STEP_SUMMARY" ] ||
  echo "No scenario ran: trialnet exited with code $code. The job's log has the error." >>"$GITHUB_STEP_SUMMARY"
exit $code
