#!/usr/bin/env bash
# Builds the tests and examples of crates/dotnet from the package alone, and runs them on .NET and on Mono.
# shellcheck source=xtask/dist/member.sh
. "$(dirname "$0")/member.sh"

step "a build with a local feed"
mkdir feed
cp "$1" feed
dotnet build "$repository/crates/dotnet/Consumers.slnx" --source "$PWD/feed" --packages "$PWD/packages" \
    --artifacts-path "$PWD/built" --disable-build-servers --verbosity quiet
check_licenses packages/peerchannel/*

export NATIVE_MEMBER=$command
step "the tests on .NET"
dotnet built/bin/Tests/debug_net10.0/Tests.dll
step "the tests on Mono"
mono built/bin/Tests/debug_net48/Tests.exe

step "the chat on .NET and Mono, beside a native member"
start_member chatmesh
mkfifo ann.in bob.in
dotnet built/bin/Chat/debug_net10.0/Chat.dll ann "$resolver" <ann.in >ann.log 2>&1 3>&- &
ann=$!
exec 4>ann.in
logged ann.log "** online"
mono built/bin/Chat/debug_net48/Chat.exe bob "$resolver" <bob.in >bob.log 2>&1 3>&- 4>&- &
bob=$!
exec 5>bob.in
logged bob.log "** online"
logged ann.log "[bob joined]"
echo "tea <&> cake" >&4
logged bob.log "[ann] tea <&> cake"
echo "yes, please" >&5
logged ann.log "[bob] yes, please"
echo "/w psst" >&5
logged chatmesh.log "<Text>psst</Text>"
say="<Say xmlns='urn:example:chat'><line><Member>native</Member><Text>me too</Text></line></Say>"
echo '{"cmd":"publish","channel":"chat","payload":"'"$say"'"}' >&3
logged ann.log "[native] me too"
logged bob.log "[native] me too"
exec 5>&-
wait "$bob"
logged ann.log "[bob left]"

step "the last call before a close, when the only other member has frozen"
freeze "$member"
exec 4>&-
wait "$ann"
grep -q "may not have reached" ann.log || fail "the loss was not reported"
kill -CONT "$member"

step "the caches of two web servers"
start_member shop
for server in one two; do
    dotnet built/bin/CacheInvalidation/debug/CacheInvalidation.dll --urls "http://unix:$PWD/$server.sock" \
        --folder pages --resolver "$resolver" >"$server.log" 2>&1 3>&- &
    logged "$server.log" "Application started"
done
page() {
    curl --silent --fail --noproxy '*' --unix-socket "$1.sock" "${@:2}" http://localhost/pages/menu
}
has_page() {
    [ "$(page "$1")" = "$2" ]
}
echo -n tea >pages/menu
expect tea page two
echo -n stale >pages/menu
expect tea page two
page one --request PUT --data cake
eventually has_page two cake

table dotnet dotnet "$PWD/built/bin/Table/debug/Table.dll"
