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
  CARGO_INCREMENTAL: 0

jobs:
  linux:
    runs-on: ubuntu-24.04
    # Without a cache, the checks take about 60 minutes on two cores.
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the API check reads the released commit
      - uses: ./.github/actions/checks

  macos:
    runs-on: macos-latest
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/rust
      - run: cargo clippy --workspace --all-targets --locked -- --deny warnings
      - run: cargo xtask test

  windows:
    runs-on: windows-latest
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/rust
      - run: cargo clippy --workspace --all-targets --locked -- --deny warnings
      - run: cargo xtask test

  # The oldest toolchain the workspace promises (rust-version in Cargo.toml).
  msrv:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - id: manifest
        run: sed -n 's/^rust-version = "\(.*\)"/version=\1/p' Cargo.toml >> "$GITHUB_OUTPUT"
      - uses: ./.github/actions/rust
        with:
          toolchain: ${{ steps.manifest.outputs.version }}
      - run: cargo check --workspace --locked

  # A new advisory must not fail an unrelated change: this job may fail alone.
  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/rust
        with:
          toolchain: stable
      - run: cargo install cargo-deny --locked --version '^0.20'
      - run: cargo deny --workspace check
