#!/usr/bin/env bash
# After a cancellation, waits until the trialnet that run.sh has started with $STATE_DIR has removed its networks, and
# writes the job summary if run.sh could not. The runner kills all remaining processes at the end of the job.
set -uo pipefail
# GitHub ends a cancelled job after five minutes.
limit=240

[ -e "$STATE_DIR/cancelled" ] || exit 0
while [ ! -e "$STATE_DIR/ended" ] && [ $SECONDS -lt $limit ]; do
  sleep 0.2
done
[ ! -e "$STATE_DIR/summary.md" ] || cat "$STATE_DIR/summary.md" >>"$GITHUB_STEP_SUMMARY"
if [ ! -e "$STATE_DIR/ended" ]; then
  echo "::warning::trialnet has not removed its networks within $limit s; \`trialnet gc\` removes the rest"
fi
