# shellcheck shell=bash
# What the checks of the wheels and the sdist share.
# shellcheck source=xtask/dist/common.sh
. "$(dirname "$0")/common.sh"

# check_example PYTHON OTHER-PYTHON...: two instances of the chat example find each other on a LAN, and exchange a line.
check_example() {
    local chat=$repository/crates/python/examples/chat.py
    if ! ip link show lan >/dev/null 2>&1; then
        ip link add lan type veth peer other-end
        ip address add 10.0.0.1/24 dev lan
        ip link set lan up
        ip link set other-end up
    fi
    write_password
    rm -f ann.log bob.log
    repeat_until_heard hello | "$1" "$chat" ann password >ann.log 2>&1 &
    repeat_until_heard hi | "${@:2}" "$chat" bob password >bob.log 2>&1
    wait $!
}

repeat_until_heard() {
    for _ in $(seq 120); do
        if grep -qs "ann: hello" bob.log && grep -qs "bob: hi" ann.log; then
            return
        fi
        echo "$1"
        sleep 1
    done
    fail "no message arrived"
}
