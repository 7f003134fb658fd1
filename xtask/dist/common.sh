# shellcheck shell=bash
# What the checks of `cargo xtask dist --check` share.
#
# A check gets the artifact's files as its arguments. It defines `prepare`, which may download tools, and `check`,
# which runs in its own namespaces: no traffic leaves them, and no process outlives them.
set -euo pipefail

checks=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck disable=SC2034
repository=${checks%/xtask/dist}

main() {
    if [ -n "${IN_NAMESPACES:-}" ]; then
        ip link set lo up
        check "$@"
        return
    fi
    [ "$(id -u)" = 0 ] || fail "this check needs root, for its namespaces"
    [ "$(uname -m)" = x86_64 ] || fail "this check needs an x86-64 machine"
    scratch=$(mktemp -d)
    trap 'rm -rf --one-file-system "$scratch"' EXIT
    cd "$scratch"
    prepare "$@"
    # The user's own configuration and caches must not take part.
    export XDG_CONFIG_HOME=$scratch/config XDG_STATE_HOME=$scratch/state XDG_RUNTIME_DIR=$scratch
    if ! IN_NAMESPACES=1 timeout 30m unshare --net --pid --fork --kill-child --mount-proc "$checks/${0##*/}" "$@"; then
        tail -n 20 ./*.log >&2 || true
        fail "the check failed"
    fi
}

fail() {
    echo "${0##*/}: $*" >&2
    exit 1
}

step() {
    echo "-- $*"
}

# expect TEXT COMMAND...: the command succeeds, and prints exactly this.
expect() {
    local output
    output=$("${@:2}") || fail "\`${*:2}\` failed"
    [ "${output//$'\r'/}" = "$1" ] || fail "\`${*:2}\` printed \"$output\" instead of \"$1\""
}

# eventually COMMAND...: the command succeeds within `wait_seconds`.
wait_seconds=120
eventually() {
    local deadline=$((SECONDS + wait_seconds))
    until "$@" >/dev/null 2>&1; do
        ((SECONDS < deadline)) || fail "\`$*\` did not succeed in time"
        sleep 0.3
    done
}

# select_emulator FILE: sets `emulator` to the qemu that runs this ELF program, or to `env` if it needs none.
# The processors are those of the Raspberry Pi 3 and 2. qemu's default would accept newer instructions.
# shellcheck disable=SC2034
select_emulator() {
    case "$(readelf --file-header "$1")" in
    *X86-64*) emulator=$(command -v env) QEMU_CPU= ;;
    *AArch64*) emulator=$(command -v qemu-aarch64-static) QEMU_CPU=cortex-a53 ;;
    *) emulator=$(command -v qemu-arm-static) QEMU_CPU=cortex-a7 ;;
    esac
    export QEMU_CPU
}

# check_licenses FOLDER: the folder has both license texts.
check_licenses() {
    local name
    for name in LICENSE-APACHE LICENSE-MIT; do
        cmp "$repository/$name" "$1/$name" || fail "$1 lacks $name"
    done
}

# Writes a mesh password into the file `password`.
write_password() {
    (umask 077 && echo "violet anchor tundra pickle orbit lamp" >password)
}
