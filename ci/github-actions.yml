# Copy this workflow to .github/workflows/ in the repository that contains your scenarios. It runs them on a kind
# cluster for each pull request, and uploads the JUnit reports and the run directories (records, verdicts and node
# logs). `trialnet judge` can recompute a verdict from a run directory on any host.
#
# Set TRIALNET_SOURCE and SCENARIOS below. The scenarios name the chain's `image` or `binary` in [versions]. A binary
# must be on PATH before the scenarios run; trialnet builds an image from it and loads the image into kind.
name: trialnet

on:
  pull_request:
  push:
    branches: [main]

env:
  # The Git URL to install trialnet from.
  TRIALNET_SOURCE: ${{ vars.TRIALNET_SOURCE }}
  # Scenario files and directories.
  SCENARIOS: scenarios

jobs:
  scenarios:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4

      - name: Cache trialnet
        uses: actions/cache@v4
        with:
          path: |
            ~/.cargo/bin/trialnet
            ~/.cargo/registry
            ~/.cargo/.crates.toml
            ~/.cargo/.crates2.json
          key: trialnet-${{ runner.os }}-${{ env.TRIALNET_SOURCE }}

      # Does nothing if the same revision is already installed.
      - name: Install trialnet from source
        run: cargo install --locked --git "$TRIALNET_SOURCE" trialnet

      # The runner has docker, kind and kubectl.
      - name: Start a kind cluster
        run: kind create cluster --wait 120s

      - name: Check the cluster
        run: trialnet doctor --backend kubernetes

      # Exit codes: 0 passed, 100 failed, 102 inconclusive, 96 infrastructure error, 94 invalid scenario.
      - name: Run the scenarios
        run: trialnet run $SCENARIOS --backend kubernetes --run-dir trialnet-run

      - name: Upload the JUnit reports
        if: always()
        uses: actions/upload-artifact@v4
        with:
          name: trialnet-junit
          path: trialnet-run/**/junit.xml
          if-no-files-found: error

      - name: Upload the run directories
        if: always()
        uses: actions/upload-artifact@v4
        with:
          name: trialnet-run
          path: trialnet-run
          if-no-files-found: error
