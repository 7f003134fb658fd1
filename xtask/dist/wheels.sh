#!/usr/bin/env bash
# Runs an example with each wheel in a fresh environment. The one for ARM runs in Debian's Python under qemu.
# qemu cannot choose a multicast interface, so that one only answers, and the wheel for x86-64 has to find it.
# shellcheck source=xtask/dist/python.sh
. "$(dirname "$0")/python.sh"

prepare() {
    local native=("${1%/*}"/*x86_64.whl)
    [ -e "${native[0]}" ] || fail "build the other member first: cargo xtask dist wheels --arch x86_64"
    python3 -m venv x86_64
    x86_64/bin/pip install --quiet --no-index "${native[0]}"
    for wheel; do
        if [[ $wheel == *aarch64.whl ]]; then
            mmdebstrap --quiet --variant=extract --architectures=arm64 --include=python3,libgcc-s1 bookworm aarch64
            x86_64/bin/pip install --quiet --no-index --platform manylinux2014_aarch64 --only-binary :all: \
                --target aarch64/usr/lib/python3/dist-packages "$wheel"
        fi
    done
}

check() {
    for wheel; do
        step "${wheel##*/}"
        if [[ $wheel == *x86_64.whl ]]; then
            check_licenses x86_64/lib/*/site-packages/peerchannel-*.dist-info/licenses
            check_example x86_64/bin/python x86_64/bin/python
        else
            check_licenses aarch64/usr/lib/python3/dist-packages/peerchannel-*.dist-info/licenses
            check_example x86_64/bin/python qemu-aarch64-static -cpu cortex-a53 -L aarch64 aarch64/usr/bin/python3
        fi
    done
}

main "$@"
