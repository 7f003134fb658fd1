#!/usr/bin/env bash
# Checks the Windows binary under Wine, also beside the Linux binary of the same release.
# shellcheck source=xtask/dist/common.sh
. "$(dirname "$0")/common.sh"

prepare() {
    local linux=${1%-x86_64-pc-windows-gnu.zip}-x86_64-unknown-linux-musl.tar.gz
    [ -e "$linux" ] || fail "build the Linux member first: cargo xtask dist linux --arch x86_64"
    mkdir bin
    tar -xzf "$linux" --strip-components 1 -C bin
    unzip -q -o -j "$1" -d bin
    x86_64-w64-mingw32-gcc -Wall -Wextra -Werror -shared -o bin/bcryptprimitives.dll "$checks/wine.c" -lws2_32
}

linux=bin/peerchannel
member=(home --password-file password --resolver localhost:4555 --timeout 2min)
archive=(mqtt home --listen localhost:4555 --resolver none --metrics 9464)

windows() {
    wine bin/peerchannel.exe "$@"
}

is_ready() {
    $linux probe --metrics 9464
}

expect_history() {
    expect $'linux\nwindows\nmqtt' "$1" subscribe "${member[@]}" --channel log --history 10 --until-caught-up --raw
}

check() {
    export WINEPREFIX=$PWD/prefix WINEDEBUG=-all WINEDLLOVERRIDES="mscoree=;mshtml="
    mkdir "$WINEPREFIX"
    wineserver -p
    # The first program creates the prefix. Running `wineboot` would start a second service manager.
    wine cmd /c exit >wine.log 2>&1
    write_password

    step "the demo"
    windows demo --nodes 3 --messages 20
    check_archive
    check_files
    step "Ctrl-C"
    kill -INT "$listener"
    wait "$listener"
    check_service
    check_enrollment
}

start_archive() {
    # A background process would inherit that SIGINT is ignored.
    env --default-signal=INT wine bin/peerchannel.exe "${archive[@]}" --password-file password --store store \
        >>archive.log 2>&1 &
    listener=$!
    eventually is_ready
}

check_archive() {
    step "an archive with an MQTT client, after a kill"
    start_archive
    $linux publish "${member[@]}" linux --channel log --stored 1
    windows publish "${member[@]}" windows --channel log --stored 1
    mosquitto_pub --topic log --message mqtt --qos 1 --retain
    kill -KILL "$listener"
    wait "$listener" 2>/dev/null || true
    start_archive
    expect_history $linux
    expect_history windows
    expect mqtt mosquitto_sub --topic log -C 1 -W 60
}

check_files() {
    step "a folder from Linux, and back"
    mkdir -p sent/inner
    head -c 300000 /dev/urandom >sent/inner/data
    $linux send-file "${member[@]}" sent --channel there &
    windows receive-files "${member[@]}" --dir there --count 1 --channel there
    wait $!
    windows send-file "${member[@]}" there/sent --channel back &
    $linux receive-files "${member[@]}" --dir back --count 1 --channel back
    wait $!
    diff -r sent back/sent
}

service_is() {
    wine sc query peerchannel | grep -q "STATE.*$1"
}

check_service() {
    step "a service"
    local here=Z:${PWD//\//\\}
    local options="--password-file $here\\password --store $here\\store --log debug --windows-service $here\\service.log"
    wine sc create peerchannel binPath= "$here\\bin\\peerchannel.exe ${archive[*]} $options" >>wine.log
    wine sc start peerchannel >>wine.log
    eventually is_ready
    service_is RUNNING || fail "the service is not reported as running"
    expect_history $linux
    wine sc stop peerchannel >>wine.log
    eventually service_is STOPPED
    grep -q "left the mesh" service.log || fail "the service has not logged that it left"
}

check_enrollment() {
    step "enrollment in both directions, and the place of member files"
    local profile=("$WINEPREFIX"/drive_c/users/*/AppData)
    local local_file=${profile[0]}/Local/peerchannel/members/plant.member
    local roaming=${profile[0]}/Roaming/peerchannel/members
    local inviter=(--listen localhost:4556 --resolver none)
    # Wine maps an ACL to a mode, but always adds the folder's entries. Without an ACL, a file here gets mode 644.
    install -d -m 700 "${local_file%/*}"
    $linux create plant
    $linux invite plant --name windows --all-rights "${inviter[@]}" | (unset "${!XDG_@}" && windows enroll)
    [[ $(stat -c %a "$local_file") == *0 ]] || fail "the member file has no ACL"

    mkdir -p "$roaming"
    mv "$local_file"* "$roaming"
    (unset "${!XDG_@}" && windows invite plant --name linux --read '#' "${inviter[@]}") |
        $linux enroll --member-file linux.member
}

main "$@"
