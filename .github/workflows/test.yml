name: test
on:
  push: { branches: [main] }
  pull_request:
  workflow_call:
    inputs:
      full:
        description: Run all tests that a release needs, instead of those of CI
        type: boolean
permissions:
  contents: read

jobs:
  all:
    runs-on: ubuntu-24.04
    container:
      image: rust:1.95-bookworm
      # The tests kill servers, which leaves orphaned processes and shared memory behind.
      options: --init --shm-size=1g
    timeout-minutes: ${{ inputs.full && 300 || 90 }}
    steps:
      - uses: actions/checkout@v7
      # The image has neither clippy nor rustfmt.
      - run: rustup toolchain install
      - uses: Swatinem/rust-cache@v2
      # Debian 12 has Node.js 18, which is too old for the tests.
      - uses: actions/setup-node@v7
        with: { node-version: 24 }
      - uses: mamba-org/setup-micromamba@v3
        with: { init-shell: none }
      # Runs tests/quick first. For the other tests, it installs Java and Maven from Debian, Go from
      # conda-forge, and Kafka from Maven Central.
      - run: ${{ inputs.full && 'tests/all --release' || '.ci/run' }}

  quick:
    strategy:
      fail-fast: false
      matrix:
        postgresql: [14, 15, 16, 17, 18, 19]
    runs-on: ubuntu-24.04
    container:
      image: rust:1.95-bookworm
      options: --init --shm-size=1g
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install
      - uses: Swatinem/rust-cache@v2
      - uses: mamba-org/setup-micromamba@v3
        with: { init-shell: none }
      # PostgreSQL 19 comes from npm.
      - uses: actions/setup-node@v7
        with: { node-version: 24 }
      - run: tests/setup postgresql ${{ matrix.postgresql }}
      - run: tests/on-postgresql ${{ matrix.postgresql }} --locked -- --test-threads=8
