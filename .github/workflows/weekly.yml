# The tests of a release, and the checks that depend on what other people have published.
name: weekly
on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:
permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/test.yml
    with: { full: true }

  dependencies:
    strategy:
      fail-fast: false
      matrix:
        check: [newest, oldest-rust, advisories]
    runs-on: ubuntu-24.04
    container:
      image: rust:1.95-bookworm
      options: --init --shm-size=1g
    timeout-minutes: 90
    env:
      # The newest crates may need a later Rust than that of rust-toolchain.toml.
      RUSTUP_TOOLCHAIN: stable
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install stable
      - uses: actions/setup-node@v7
        with: { node-version: 24 }
      - uses: mamba-org/setup-micromamba@v3
        with: { init-shell: none }
      - run: tests/setup ci
      - run: tests/dependencies ${{ matrix.check }}
