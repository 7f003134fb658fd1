#!/usr/bin/env bash
# Builds the C example with pkg-config from this machine's archive, and runs it under valgrind beside a native member.
# shellcheck source=xtask/dist/member.sh
. "$(dirname "$0")/member.sh"

for archive; do
    if [[ $archive == *"$(uname -m)"-unknown-linux-gnu.tar.gz ]]; then
        tar -xzf "$archive" --strip-components 1
    fi
done
[ -d lib ] || fail "no archive is for this machine"

step "the C example"
read -ra flags < <(PKG_CONFIG_PATH=lib/pkgconfig pkg-config --cflags --libs peerchannel libcjson)
cc -std=c99 -Wall -Wextra -Wpedantic -Werror -g hello.c -o hello "${flags[@]}"

start_member kitchen
LD_LIBRARY_PATH=lib timeout 15m valgrind --quiet --leak-check=full --errors-for-leak-kinds=definite,indirect,possible \
    --num-callers=60 --suppressions=valgrind.supp --error-exitcode=9 \
    ./hello kitchen "hello from C" "$resolver" >hello.log 2>&1 3>&- &
hello=$!
logged kitchen.log "hello from C"
echo '{"cmd":"publish","channel":"chat","payload":"bye"}' >&3
wait "$hello" || fail "the example failed, or valgrind found an error: $(head -n 30 hello.log)"
expect bye cat hello.log
