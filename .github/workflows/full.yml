# The checks that take too long for every change: `cargo xtask ci --full`, and the large tests on the other systems.
name: full

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  CARGO_TERM_COLOR: always
  CARGO_INCREMENTAL: 0

jobs:
  linux:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the compatibility checks build the released commits
      - run: rustup toolchain install stable --profile minimal --component rustfmt --component clippy
      - run: cargo install cargo-nextest --locked --version '^0.9'
      # Network namespaces and installing iproute2 need root.
      - run: sudo --preserve-env=PATH,HOME,CARGO_TERM_COLOR,CARGO_INCREMENTAL .ci/run --full

  others:
    strategy:
      fail-fast: false
      matrix:
        system: [macos-latest, windows-latest]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install stable --profile minimal
      - run: cargo xtask test --full
