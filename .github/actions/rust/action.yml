name: rust
description: Installs the pinned Rust toolchain, and restores the compiled dependencies and tools of the last run.

inputs:
  toolchain:
    description: The default is pinned, so that a new release's lints do not fail an unrelated change.
    default: "1.100"

runs:
  using: composite
  steps:
    - shell: bash
      env:
        TOOLCHAIN: ${{ inputs.toolchain }}
      run: |
        rustup toolchain install "$TOOLCHAIN" --profile minimal --component rustfmt,clippy --no-self-update
        rustup default "$TOOLCHAIN"
    - uses: Swatinem/rust-cache@v2
      with:
        # These files name the tools and the releases that `.ci/run` keeps in its cache.
        key: ${{ github.workflow }}-${{ hashFiles('.ci/run', 'xtask/src/compat/release.rs') }}
        cache-directories: ~/.cache/peerchannel-ci
        cache-on-failure: true
        # Pull requests read the cache of main. Their own would evict it from the repository's 10 GB.
        save-if: ${{ github.ref == 'refs/heads/main' }}
