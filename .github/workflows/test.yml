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
          name: gate
          path: |
            target/gate
            target/nextest/*/junit.xml

  nightly:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    name: ${{ matrix.task }}
    runs-on: ubuntu-26.04
    env:
      TRIALNET_SKIP: chains # A scenario whose binary is missing is ignored.
    strategy:
      fail-fast: false
      matrix:
        include:
          - { task: portability }
          - { task: full seeded }
          - { task: full local, as_root: true }
          - { task: full local-scenarios }
          - { task: full kind, cluster: kind, as_root: true } # One test creates a PID namespace.
          - { task: full bad-runner, cluster: kind }
          - { task: full kind-scenarios, cluster: kind }
          - { task: full two-cluster-scenarios, cluster: kind, second_cluster: true }
          - { task: full multi-node, cluster: kind, workers: 3 }
          - { task: full multi-node-scenarios, cluster: kind, workers: 3 }
          - { task: full minikube, cluster: minikube }
          - { task: agent }
          - { task: bench, cluster: kind }
          - { task: bench logs records soak, cluster: kind }
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/setup
      - if: matrix.task == 'full local'
        name: Install the programs that only these tests need
        run: |
          GOBIN=$RUNNER_TEMP/bin go install github.com/cometbft/cometbft/abci/cmd/abci-cli@v0.38.17
          cargo install --locked --root "$RUNNER_TEMP" --features softsign tmkms@0.15.0
          sudo install "$RUNNER_TEMP/bin/abci-cli" /usr/local/bin/abci-cli-0.38.17
          sudo install "$RUNNER_TEMP/bin/tmkms" /usr/local/bin/tmkms-0.15.0
      # The cluster that is created last becomes the current context.
      - if: matrix.second_cluster
        run: kind create cluster --name trialnet-b --wait 5m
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
      - if: ${{ !matrix.as_root }}
        run: cargo xtask ${{ matrix.task }}
      # The `sudo` of Ubuntu 26.04 is sudo-rs, which ignores `-E`. `HOME` leads to the toolchain and the kubeconfig.
      - if: matrix.as_root
        run: >
          sudo env "HOME=$HOME" "PATH=$PATH" "TRIALNET_TEST_CONTEXT=$TRIALNET_TEST_CONTEXT"
          cargo xtask ${{ matrix.task }}
      - if: always() && startsWith(matrix.task, 'full')
        uses: actions/upload-artifact@v7
        with:
          name: junit-${{ matrix.task }}
          path: target/nextest/*/junit.xml
