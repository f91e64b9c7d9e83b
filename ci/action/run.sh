#!/usr/bin/env bash
# Runs $SCENARIOS on $BACKEND or, with $MERGE, merges the shards in $SHARDS_DIR. Writes the verdicts to the job summary,
# and exits with the code of trialnet.
#
# When a job is cancelled, the runner sends this process SIGINT, 7.5 s later SIGTERM, and 2.5 s later SIGKILL. Trialnet
# gets the first two, and writes its reports at once. If its teardown outlasts the step, finish.sh waits for it.
set -uo pipefail
signals=()
trap 'signals+=(INT)' INT
trap 'signals+=(TERM)' TERM HUP

run_dir=$(mktemp -d "$RUNNER_TEMP/trialnet-run.XXXXXX") || exit
state_dir=$(mktemp -d "$RUNNER_TEMP/trialnet-step.XXXXXX") || exit
summary=$state_dir/summary.md
printf 'run-dir=%s\nstate-dir=%s\n' "$run_dir" "$state_dir" >>"$GITHUB_OUTPUT"

if [ "${MERGE:-}" = true ]; then
  command=(merge "$SHARDS_DIR")
else
  [ -z "${SHARD:-}" ] || echo "artifact-suffix=-shard-${SHARD%/*}" >>"$GITHUB_OUTPUT"
  # shellcheck disable=SC2206 # SCENARIOS and ARGS are lists, and may hold globs.
  command=(run $SCENARIOS --backend "$BACKEND" ${SHARD:+--shard "$SHARD"} ${ARGS:-})
fi

# Trialnet's cleanup processes inherit descriptor 9, so the pipe closes when the last of them has exited.
trialnet "${command[@]}" --dir "$run_dir" --markdown "$summary" \
  9> >(exec >/dev/null 2>&1; cat; touch "$state_dir/ended") &
trialnet=$!

forwarded=0
while kill -0 $trialnet 2>/dev/null; do
  # Trialnet starts the summary once it handles signals. An earlier signal would be lost.
  if [ $forwarded -lt ${#signals[@]} ] && [ -s "$summary" ]; then
    touch "$state_dir/cancelled"
    kill -"${signals[forwarded++]}" $trialnet
  fi
  sleep 0.1
done
wait $trialnet
code=$?

echo "exit-code=$code" >>"$GITHUB_OUTPUT"
# An invalid scenario has no row in the table.
[ $code = 0 ] || printf '\nTrialnet exited with code %s; see the log.\n' $code >>"$summary"
cat "$summary" >>"$GITHUB_STEP_SUMMARY" && rm "$summary"
exit $code
