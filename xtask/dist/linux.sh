#!/usr/bin/env bash
# Checks the static binaries, those of other architectures under qemu.
# shellcheck source=xtask/dist/common.sh
. "$(dirname "$0")/common.sh"

prepare() {
    for archive; do
        tar -xzf "$archive"
    done
}

member=(home --password-file password --resolver localhost:4555 --timeout 2min)

start_archive() {
    "${peerchannel[@]}" mqtt home --password-file password --store store --identity node.key \
        --listen localhost:4555 --resolver none --metrics 9464 >>archive.log 2>&1 &
    archive=$!
    eventually "${peerchannel[@]}" probe --metrics 9464
}

# Every binary adds messages to one store, and must read all earlier ones.
add_and_read() {
    start_archive
    "${peerchannel[@]}" publish "${member[@]}" "native $1" --channel log --stored 1
    mosquitto_pub --topic log --message "mqtt $1" --qos 1
    mosquitto_pub --topic "last/$1" --message on --qos 1 --retain
    messages+=("native $1" "mqtt $1")
    kill -KILL "$archive"
    wait "$archive" 2>/dev/null || true
    read_all
}

read_all() {
    start_archive
    expect "$(printf '%s\n' "${messages[@]}")" \
        "${peerchannel[@]}" subscribe "${member[@]}" --channel log --history 100 --until-caught-up --raw
    expect on mosquitto_sub --topic "last/${programs[0]%/*}" -C 1 -W 60
    kill -TERM "$archive"
    wait "$archive"
    "${peerchannel[@]}" store verify store
}

# The program needs no loader, and on ARM it fits the 16 KiB pages of a Raspberry Pi 5.
check_segments() {
    local segments
    segments=$(readelf --wide --program-headers "$1")
    [[ $segments != *INTERP* ]] || fail "$1 is not static"
    if [ -n "$QEMU_CPU" ] && grep -q 'LOAD.* 0x1000$' <<<"$segments"; then
        fail "$1 is aligned for 4 KiB pages"
    fi
}

check() {
    write_password
    programs=(peerchannel-*/peerchannel)
    messages=()
    for program in "${programs[@]}"; do
        select_emulator "$program"
        peerchannel=("$emulator" "$program")
        step "${peerchannel[*]}: the demo"
        check_segments "$program"
        "${peerchannel[@]}" demo --nodes 3 --messages 20
        step "${peerchannel[*]}: an archive with an MQTT client, killed and restarted"
        add_and_read "${program%/*}"
    done
    for program in "${programs[@]}"; do
        select_emulator "$program"
        peerchannel=("$emulator" "$program")
        step "${peerchannel[*]}: the store that all have written"
        read_all
    done
}

main "$@"
