#!/usr/bin/env bash
# Installs the npm package in a new project, and uses it in Node.js and in a Vite app.
set -euo pipefail
PEERCHANNEL_JS_TARBALL=$1 PEERCHANNEL_JS_ONLY=package cargo xtask js test --embedded
