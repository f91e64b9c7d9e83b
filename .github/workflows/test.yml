# Runs the gate on each change, and every night the parts of the full suite that need only the gate's chains.
name: test

on:
  pull_request:
  push:
    branches: [main]
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: test-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
      - uses: actions/cache@v4
        with:
          path: ~/.cache/trialnet-ci/target
          key: gate-${{ hashFiles('Cargo.lock') }}
      - run: .ci/run --all

  # Unlike the parts `local-scenarios` and `heavy-scenarios`, this skips a scenario whose binaries are missing.
  scenarios:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
      - run: cargo nextest run --workspace --profile full --test scenarios

  full:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    name: ${{ matrix.parts }}
    runs-on: ubuntu-24.04
    strategy:
      fail-fast: false
      matrix:
        include:
          - { parts: seeded agent }
          - { parts: mutants }
          - { parts: cluster cgroup-v2, cluster: kind }
          - { parts: cluster-cleanup, cluster: kind }
          - { parts: shared-cluster, cluster: kind, as_root: true } # One test creates a PID namespace.
          - { parts: benchmarks soak, cluster: kind }
          - { parts: multi-node multi-node-scenarios, cluster: kind, workers: 3 }
          - { parts: minikube, cluster: minikube }
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # The build benchmark compares with an earlier commit.
      - uses: ./.github/actions/setup
      - if: matrix.cluster == 'kind'
        run: |
          jq -n --argjson workers ${{ matrix.workers || 0 }} '{
            kind: "Cluster", apiVersion: "kind.x-k8s.io/v1alpha4",
            nodes: [{ role: "control-plane" }, (range($workers) | { role: "worker" })]
          }' | kind create cluster --name trialnet --wait 5m --config -
          echo TRIALNET_TEST_CONTEXT=kind-trialnet >>"$GITHUB_ENV"
      - if: matrix.cluster == 'minikube'
        run: |
          minikube start --profile trialnet --driver docker --container-runtime containerd --nodes 3
          echo TRIALNET_TEST_CONTEXT=trialnet >>"$GITHUB_ENV"
      - run: pipx install pytest
      - run: ${{ matrix.as_root && 'sudo -E env "PATH=$PATH" ' || '' }}cargo xtask full ${{ matrix.parts }}
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.parts }}
          path: target/full
