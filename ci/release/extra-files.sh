#!/usr/bin/env bash
# Writes the files that every release archive holds besides `trialnet` to a directory: both agents, the shell
# completions and the manual pages.
set -euo pipefail
dir=${1:?usage: extra-files.sh DIR}

trialnet() { cargo run --quiet --release --locked -- "$@"; }

cargo xtask agent "$dir"
mkdir -p "$dir/completions"
trialnet completions bash >"$dir/completions/trialnet.bash"
trialnet completions zsh >"$dir/completions/_trialnet"
trialnet completions fish >"$dir/completions/trialnet.fish"
trialnet man "$dir/man1"
