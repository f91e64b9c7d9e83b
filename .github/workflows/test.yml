# Runs the gate on each change, and every night the full suite as far as the gate's chains allow.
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
    runs-on: ubuntu-26.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/setup
      - uses: actions/cache@v6
        with:
          path: ~/.cache/trialnet-ci/target
          key: gate-${{ hashFiles('Cargo.lock') }}
      - run: .ci/run --all
      - if: always()
        uses: actions/upload-artifact@v7
        with:
          name: junit-gate
          path: target/nextest/*/junit.xml

  full:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    name: ${{ matrix.task }}
    runs-on: ubuntu-26.04
    env:
      TRIALNET_SKIP: chains # A scenario whose binary is missing is ignored.
    strategy:
      fail-fast: false
      matrix:
        include:
          - { task: full seeded }
          - { task: full local-scenarios }
          - { task: full kind, cluster: kind, as_root: true } # One test creates a PID namespace.
          - { task: full multi-node, cluster: kind, workers: 3 }
          - { task: full multi-node-scenarios, cluster: kind, workers: 3 }
          - { task: full minikube, cluster: minikube }
          - { task: agent }
          - { task: bench, cluster: kind }
          - { task: bench logs records soak, cluster: kind }
    steps:
      - uses: actions/checkout@v7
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
      - run: pip install --group docs/examples/pytest/pyproject.toml:dev
      - run: ${{ matrix.as_root && 'sudo -E env "PATH=$PATH" ' || '' }}cargo xtask ${{ matrix.task }}
      - if: always() && startsWith(matrix.task, 'full')
        uses: actions/upload-artifact@v7
        with:
          name: junit-${{ matrix.task }}
          path: target/nextest/*/junit.xml
