#!/usr/bin/env bash
# Builds the Python package from its sdist, outside the checkout, and runs an example with it.
# shellcheck source=xtask/dist/python.sh
. "$(dirname "$0")/python.sh"

prepare() {
    python3 -m venv environment
    # Cargo has passed on the checkout's settings, which users do not have.
    unset AWS_LC_SYS_NO_JITTER_ENTROPY CARGO_TARGET_DIR
    if [ "${BUILD_PROFILE:-}" = dev ]; then
        export MATURIN_PEP517_ARGS="--profile dev"
    fi
    environment/bin/pip install --quiet --no-cache-dir "$1"
}

# Fails if a library has AWS-LC's jitter entropy, which would slow every start.
check_quick_start() {
    grep -q CRYPTO_sysrand "$1" || fail "$1 has no symbols of AWS-LC"
    if grep -q jent_read_entropy "$1"; then
        fail "$1 was built without AWS_LC_SYS_NO_JITTER_ENTROPY"
    fi
}

check() {
    check_licenses environment/lib/*/site-packages/peerchannel-*.dist-info/licenses
    check_quick_start environment/lib/*/site-packages/peerchannel/_native.abi3.so
    check_example environment/bin/python environment/bin/python
}

main "$@"
