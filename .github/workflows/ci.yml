name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade tests build the last release from the history.
          fetch-depth: 0
          persist-credentials: false
      # .ci/run installs cargo-deny, actionlint and kube-apiserver with micromamba.
      - uses: mamba-org/setup-micromamba@v2
      - name: Install Rust
        run: |
          rustup toolchain install 1.95 --profile minimal --component clippy,rustfmt
          rustup default 1.95
      # The tests create namespaces and containers, which needs root.
      - name: Run .ci/run
        run: |
          git config --global --add safe.directory "$PWD"
          sudo env "PATH=$PATH" "HOME=$HOME" .ci/run
