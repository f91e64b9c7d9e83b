#!/usr/bin/env bash
# Runs $SCENARIOS on $BACKEND, writes the verdicts to the job summary, and exits with the code of `trialnet run`.
set -uo pipefail
run_dir=$(mktemp -d "$RUNNER_TEMP/trialnet-run.XXXXXX") || exit
echo "run-dir=$run_dir" >>"$GITHUB_OUTPUT"

# shellcheck disable=SC2086 # Both variables are lists, and may hold globs.
trialnet run $SCENARIOS --backend "$BACKEND" --dir "$run_dir" --markdown "$GITHUB_STEP_SUMMARY" ${ARGS:-}
code=$?

echo "exit-code=$code" >>"$GITHUB_OUTPUT"
# A scenario that is invalid or cannot start has no row in the table.
[ $code = 0 ] || printf '\nTrialnet exited with code %s; see the log.\n' $code >>"$GITHUB_STEP_SUMMARY"
exit $code
