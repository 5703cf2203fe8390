name: CI

on:
  push:
    branches: ["**"]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade tests build the last release from the history.
          fetch-depth: 0
          persist-credentials: false
      - id: setup
        uses: ./.github/actions/setup
      # The tests create namespaces and containers, which needs root.
      - name: Run .ci/run
        run: sudo env "PATH=$PATH" "HOME=$HOME" .ci/run
      # Every branch can read the cache of main, and one cache for each would exceed the repository's quota.
      - if: github.ref == 'refs/heads/main' && steps.setup.outputs.cache-hit != 'true'
        id: prepare
        name: Make the build readable for the cache
        run: sudo chown -R "$(id -u)" target ~/.cargo/registry
      - if: steps.prepare.outcome == 'success'
        uses: actions/cache/save@v4
        with:
          path: ${{ env.CACHE_PATHS }}
          key: ${{ steps.setup.outputs.cache-key }}

  # The other tests need Linux's namespaces, loopback addresses and /proc.
  macos:
    runs-on: macos-15
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install Rust
        run: |
          rustup toolchain install 1.100 --profile minimal
          rustup default 1.100
      - name: Test the fallbacks and the data directory
        run: cargo test --locked -p kvnode-platform && cargo test --locked -p kvnode-core-tests --test wal
      - name: Build the program and run a node
        run: |
          cargo build --locked -p kvnode
          .ci/smoke target/debug/kvnode
