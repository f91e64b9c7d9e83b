# Publishes a build of each new source on main, so that the action does not compile trialnet in its users' jobs.
name: builds

on:
  push:
    branches: [main]
    paths: [Cargo.toml, Cargo.lock, "src/**"]
  workflow_dispatch:

permissions:
  contents: write

jobs:
  publish:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-26.04, ubuntu-26.04-arm]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v7
      - run: sudo apt-get update && sudo apt-get install --yes musl-tools
      - run: ci/action/install.sh publish
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
