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

# eventually COMMAND...: the command succeeds within two minutes.
eventually() {
    local deadline=$((SECONDS + 120))
    until "$@" >/dev/null 2>&1; do
        ((SECONDS < deadline)) || fail "\`$*\` did not succeed in time"
        sleep 0.3
    done
}

# emulator FILE: prints the path of the qemu that runs this ELF program, or that of `env` if it needs none.
emulator() {
    case "$(uname -m) $(readelf --file-header "$1")" in
    x86_64*X86-64* | aarch64*AArch64*) command -v env ;;
    *X86-64*) command -v qemu-x86_64-static ;;
    *AArch64*) command -v qemu-aarch64-static ;;
    *) command -v qemu-arm-static ;;
    esac
}

# Fails if a binary has AWS-LC's jitter entropy, which would slow every start. Binaries keep their symbols.
check_quick_start() {
    grep -q CRYPTO_sysrand "$1" || fail "$1 has no symbols of AWS-LC"
    if grep -q jent_read_entropy "$1"; then
        fail "$1 was built without AWS_LC_SYS_NO_JITTER_ENTROPY"
    fi
}

# Writes a mesh password into the file `password`.
write_password() {
    (umask 077 && echo "violet anchor tundra pickle orbit lamp" >password)
}
