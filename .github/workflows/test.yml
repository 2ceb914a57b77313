name: test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
  # A scheduled run adds the long trials, and gives no test a second attempt.
  schedule:
    - cron: "17 3 * * *"

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        arguments: ${{ fromJSON(github.event_name == 'schedule' && '["long", "only rust", "only stock", "only browser"]' || '["only rust", "only stock", "only browser"]') }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1.95-bookworm
      # Tests create networks and mount file systems.
      options: --privileged
    steps:
      - uses: actions/checkout@v5
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-version: 2.9.0-0
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: rustup component add clippy rustfmt
      # The checkout belongs to the runner's user, and the container runs as root.
      - run: git config --global --add safe.directory "$PWD"
      - run: .ci/run ${{ matrix.arguments }}
        env:
          TEST_RETRIES: ${{ github.event_name == 'schedule' && '0' || '1' }}

  # The other jobs run ./test with an optimized build. This one runs it as a contributor does.
  quick:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container:
      image: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v5
      - run: ./test
