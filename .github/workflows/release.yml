# Builds the files of a release for a version tag, and attaches them to a draft. See docs/internals/releasing.md.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  CARGO_INCREMENTAL: 0

jobs:
  linux:
    # The NuGet package includes the libraries for macOS.
    needs: macos
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v4
      - name: Compare the tag with the version
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: >-
          rustup toolchain install stable --profile minimal --target
          x86_64-unknown-linux-musl,aarch64-unknown-linux-musl,armv7-unknown-linux-musleabihf,x86_64-pc-windows-gnu,aarch64-unknown-linux-gnu,armv7-unknown-linux-gnueabihf
      - run: sudo apt-get update && sudo apt-get install -y buildah gcc-mingw-w64-x86-64-win32 mono-devel nasm zip
      - name: Allow the user namespaces of buildah
        run: sudo sysctl --write kernel.apparmor_restrict_unprivileged_userns=0
      - uses: actions/setup-dotnet@v4
        with:
          dotnet-version: 10.0.x
      - run: cargo install --locked cargo-deb --version '^3.8'
      - name: Install Zig and maturin
        run: |
          python3 -m venv "$RUNNER_TEMP/tools"
          "$RUNNER_TEMP/tools/bin/pip" install 'ziglang==0.17.*' 'cargo-zigbuild==0.24.*' 'maturin==1.17.*'
          echo "$RUNNER_TEMP/tools/bin" >> "$GITHUB_PATH"
      - uses: actions/download-artifact@v4
        with:
          name: macos
          path: target/artifacts
      - run: cargo xtask dist
      - uses: actions/upload-artifact@v4
        with:
          name: linux
          path: target/artifacts/*/*

  macos:
    runs-on: macos-latest
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install stable --profile minimal --target aarch64-apple-darwin,x86_64-apple-darwin
      - run: cargo xtask dist --check
      - uses: actions/upload-artifact@v4
        with:
          name: macos
          path: target/artifacts/*/*.tar.gz

  draft:
    needs: linux
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: linux
      - name: Create the draft
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          cd "${GITHUB_REF_NAME#v}"
          gh release create "$GITHUB_REF_NAME" --draft --notes "See CHANGELOG.md." ./*
