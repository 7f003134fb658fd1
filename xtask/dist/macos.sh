#!/usr/bin/env bash
# Runs the demo with the macOS binary of this machine's architecture. The demo stays on loopback.
set -euo pipefail

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
for archive; do
    tar -xzf "$archive" -C "$scratch"
done
native=("$scratch"/*-"$(uname -m | sed s/arm64/aarch64/)"-apple-darwin/peerchannel)
"${native[0]}" demo
