#!/usr/bin/env bash
# Runs $SCENARIOS on $BACKEND or, with $MERGE, merges the shards in $SHARDS_DIR. Writes the verdicts to the job summary,
# and exits with the code of trialnet.
set -uo pipefail
run_dir=$(mktemp -d "$RUNNER_TEMP/trialnet-run.XXXXXX") || exit
echo "run-dir=$run_dir" >>"$GITHUB_OUTPUT"

if [ "${MERGE:-}" = true ]; then
  trialnet merge "$SHARDS_DIR" --dir "$run_dir" --markdown "$GITHUB_STEP_SUMMARY"
else
  [ -z "${SHARD:-}" ] || echo "artifact-suffix=-shard-${SHARD%/*}" >>"$GITHUB_OUTPUT"
  # shellcheck disable=SC2086 # SCENARIOS and ARGS are lists, and may hold globs.
  trialnet run $SCENARIOS --backend "$BACKEND" --dir "$run_dir" --markdown "$GITHUB_STEP_SUMMARY" \
    ${SHARD:+--shard "$SHARD"} ${ARGS:-}
fi
code=$?

echo "exit-code=$code" >>"$GITHUB_OUTPUT"
# An invalid scenario has no row in the table.
[ $code = 0 ] || printf '\nTrialnet exited with code %s; see the log.\n' $code >>"$GITHUB_STEP_SUMMARY"
exit $code
