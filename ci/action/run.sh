#!/usr/bin/env bash
# Runs $SCENARIOS on $BACKEND, annotates the failures, writes the verdicts to the job summary, and exits with the code
# of `trialnet run`.
set -uo pipefail
run_dir=$(mktemp -d "$RUNNER_TEMP/trialnet-run.XXXXXX") || exit
echo "run-dir=$run_dir" >>"$GITHUB_OUTPUT"

# shellcheck disable=SC2086 # Both variables are lists, and may hold globs.
results=$(trialnet run $SCENARIOS --backend "$BACKEND" --dir "$run_dir" --json --markdown "$GITHUB_STEP_SUMMARY" ${ARGS:-})
code=$?

# The escapes are those of GitHub's workflow commands, so that a node's output cannot add a command.
jq --raw-output '
  def message: gsub("%"; "%25") | gsub("\r"; "%0D") | gsub("\n"; "%0A");
  def property: message | gsub(":"; "%3A") | gsub(","; "%2C");
  .runs[]
  | {failed: "error", error: "error", flaky: "warning"}[.status] as $level
  | select($level)
  | "::\($level) file=\(.file | property),line=\(.line // 1),title=\("\(.name): \(.result)" | property)::"
    + (if .message == "" then .result else .message end | message)
' <<<"$results"

echo "exit-code=$code" >>"$GITHUB_OUTPUT"
# A scenario that is invalid or cannot start has neither an annotation nor a row in the table.
[ -n "$results" ] || echo "::error title=trialnet::No scenario was started (exit code $code); see the log."
[ $code = 0 ] || printf '\nTrialnet exited with code %s; see the log.\n' $code >>"$GITHUB_STEP_SUMMARY"
exit $code
