# Mutation testing: of the changed lines on each pull request, and of everything once a week.
name: mutants

on:
  pull_request:
    paths: ["src/judge/**", "src/model/quorum**"]
  schedule:
    - cron: "17 3 * * 0"
  workflow_dispatch:

permissions:
  contents: read

env:
  TRIALNET_TEST_FULL: "1" # The judge's tests run all of their cases.

jobs:
  changed-lines:
    if: github.event_name == 'pull_request'
    runs-on: ubuntu-26.04
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 2 # The merge commit, and its first parent in the base branch.
      - run: rustup update stable
      - uses: taiki-e/install-action@cargo-mutants
      # Exit code 3 means that a mutant made a test hang, which detects it. That code hides any survivors.
      - run: |
          git diff HEAD^ >"$RUNNER_TEMP/diff"
          cargo mutants --workspace --in-place --in-diff "$RUNNER_TEMP/diff" || [ $? = 3 ]
          [ ! -s mutants.out/missed.txt ]

  # Some mutants cannot change a verdict, so this job lists the survivors for review instead of failing.
  list-survivors:
    if: github.event_name != 'pull_request'
    runs-on: ubuntu-26.04
    strategy:
      fail-fast: false
      matrix:
        shard: [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15]
    steps:
      - uses: actions/checkout@v7
      - run: rustup update stable
      - uses: taiki-e/install-action@cargo-mutants
      - run: |
          cargo mutants --workspace --in-place --shard ${{ matrix.shard }}/${{ strategy.job-total }} || [[ $? = [23] ]]
          sed 's/^/    /' mutants.out/missed.txt >>"$GITHUB_STEP_SUMMARY"
