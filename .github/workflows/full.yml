# The checks that take too long for every change: `cargo xtask ci --full`, and the large tests on the other systems.
name: full

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  CARGO_INCREMENTAL: 0

jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the compatibility checks build the released commits
      - uses: ./.github/actions/checks
        with:
          arguments: --full

  others:
    strategy:
      fail-fast: false
      matrix:
        system: [macos-latest, windows-latest]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
      # No lint runs here, so these jobs test the latest Rust.
      - uses: ./.github/actions/rust
        with:
          toolchain: stable
      - run: cargo xtask test --full
