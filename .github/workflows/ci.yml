# The three systems Peer Channel supports. What runs is what `.ci/run` and `cargo xtask` run
# anywhere else: nothing is checked here that a developer cannot check at home.
name: ci

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

env:
  CARGO_TERM_COLOR: always
  CARGO_INCREMENTAL: 0

jobs:
  linux:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the API check reads the released commit
      - run: rustup toolchain install stable --profile minimal --component rustfmt --component clippy
      # The other systems run the tests with cargo alone, which keeps that path tested.
      - run: cargo install cargo-nextest --locked --version '^0.9'
      # Network namespaces and installing iproute2 need root.
      - run: sudo --preserve-env=PATH,HOME,CARGO_TERM_COLOR,CARGO_INCREMENTAL .ci/run

  macos:
    runs-on: macos-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install stable --profile minimal --component rustfmt --component clippy
      - run: cargo clippy --workspace --all-targets --locked -- --deny warnings
      - run: cargo xtask test

  windows:
    runs-on: windows-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install stable --profile minimal --component rustfmt --component clippy
      - run: cargo clippy --workspace --all-targets --locked -- --deny warnings
      - run: cargo xtask test

  # The oldest toolchain the workspace promises (rust-version in Cargo.toml).
  msrv:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal
          cargo "+$version" check --workspace --locked

  # A new advisory must not fail an unrelated change: this job may fail alone.
  dependencies:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install stable --profile minimal
      - run: cargo install cargo-deny --locked --version '^0.20'
      - run: cargo deny --workspace check
