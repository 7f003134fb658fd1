#!/usr/bin/env bash
# Runs a C program with each archive beside a native member: natively, under qemu or under Wine.
# With this machine's archive, it also builds the example with pkg-config, and runs it under valgrind,
# and then runs the C column of the table of scenarios.
# shellcheck source=xtask/dist/member.sh
. "$(dirname "$0")/member.sh"

strict=(-std=c99 -Wall -Wextra -Wpedantic -Werror -g)

# check_process TARGET COMPILER [RUNNER...]
check_process() {
    "$2" "${strict[@]}" "$repository/crates/c/tests/process.c" -o "$1/lib/process.exe" \
        -I "$1/include" -L "$1/lib" -lpeerchannel_c
    LD_LIBRARY_PATH=$PWD/$1/lib timeout 15m "${@:3}" "$1/lib/process.exe" \
        kitchen "$PEERCHANNEL_PASSWORD" "$resolver" "at exit on $1" 3>&-
    logged kitchen.log "at exit on $1"
}

check_under_wine() {
    export WINEPREFIX=$PWD/prefix WINEDEBUG=-all WINEDLLOVERRIDES="mscoree=;mshtml="
    x86_64-w64-mingw32-gcc -shared -o "$1/lib/bcryptprimitives.dll" "$checks/wine.c" -lws2_32
    check_process "$1" x86_64-w64-mingw32-gcc wine
    wineserver --wait
}

check_example() {
    read -ra flags < <(PKG_CONFIG_PATH=$1/lib/pkgconfig pkg-config --cflags --libs peerchannel libcjson)
    cc "${strict[@]}" "$1/hello.c" -o hello "${flags[@]}"
    LD_LIBRARY_PATH=$1/lib timeout 15m valgrind --quiet --leak-check=full --error-exitcode=9 \
        --errors-for-leak-kinds=definite,indirect,possible --num-callers=60 --suppressions="$1/valgrind.supp" \
        ./hello kitchen "hello from C" "$resolver" >hello.log 2>&1 3>&- &
    local hello=$!
    logged kitchen.log "hello from C"
    echo '{"cmd":"publish","channel":"chat","payload":"bye"}' >&3
    wait "$hello" || fail "the example failed, or valgrind found an error: $(head -n 30 hello.log)"
    expect bye cat hello.log
}

check_table() {
    read -ra flags < <(PKG_CONFIG_PATH=$1/lib/pkgconfig pkg-config --cflags --libs peerchannel libcjson)
    cc "${strict[@]}" "$repository/xtask/table/actor.c" -o actor "${flags[@]}"
    LD_LIBRARY_PATH=$PWD/$1/lib table c "$PWD/actor"
}

start_member kitchen
checked=0
for archive; do
    name=$(basename "$archive" .tar.gz)
    step "$name"
    tar -xzf "$archive"
    case $name in
    *-"$(uname -m)"-unknown-linux-gnu)
        check_process "$name" cc
        check_example "$name"
        check_table "$name"
        ;;
    *-aarch64-unknown-linux-gnu)
        check_process "$name" aarch64-linux-gnu-gcc qemu-aarch64-static -cpu cortex-a53 -L /usr/aarch64-linux-gnu
        ;;
    *-armv7-unknown-linux-gnueabihf)
        check_process "$name" arm-linux-gnueabihf-gcc qemu-arm-static -cpu cortex-a7 -L /usr/arm-linux-gnueabihf
        ;;
    *-windows-gnu) check_under_wine "$name" ;;
    *-apple-darwin)
        echo "skipped: it needs a Mac"
        continue
        ;;
    *) fail "this machine cannot run $name" ;;
    esac
    checked=$((checked + 1))
done
((checked > 0)) || fail "this machine can run none of the archives"
