name: checks
description: Runs `.ci/run` as root on a Linux runner.

inputs:
  arguments:
    description: The arguments of `.ci/run`.
    default: ""

runs:
  using: composite
  steps:
    - uses: ./.github/actions/rust
    # Without micromamba, `.ci/run` cannot install these two.
    - uses: actions/setup-node@v4
      with:
        node-version: 26
    - uses: actions/setup-dotnet@v4
      with:
        dotnet-version: 10.0.x
    # The other systems run the tests with cargo alone, which keeps that path tested. A later version may need a
    # later Rust.
    - shell: bash
      run: cargo install --locked cargo-nextest@0.9.143
    # Network namespaces and installing packages need root.
    - shell: bash
      env:
        ARGUMENTS: ${{ inputs.arguments }}
      run: sudo --preserve-env=HOME,CARGO_HOME,RUSTUP_HOME,DOTNET_ROOT env "PATH=$PATH" .ci/run ${ARGUMENTS:+"$ARGUMENTS"}
    # The cache is pruned and saved by the runner's user.
    - if: always()
      shell: bash
      run: sudo chown --recursive --from=root "$USER:" "$HOME"
