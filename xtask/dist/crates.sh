#!/usr/bin/env bash
# Builds every crate from its package alone.
set -euo pipefail
cargo xtask package --verify
