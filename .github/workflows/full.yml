name: Full

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  # The release workflow waits for every part, on the commit of its tag.
  workflow_call:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - id: list
        name: List the parts of .ci/full
        shell: bash
        run: |
          parts=$(.ci/full --list | jq --raw-input --null-input --compact-output '[inputs]')
          echo "parts=$parts" >>"$GITHUB_OUTPUT"

  full:
    needs: list
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade tests build earlier releases from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
      # The tests create namespaces and containers, which needs root.
      - name: Run .ci/full ${{ matrix.part }}
        env:
          PART: ${{ matrix.part }}
        run: sudo env "PATH=$PATH" "HOME=$HOME" .ci/full "$PART"
