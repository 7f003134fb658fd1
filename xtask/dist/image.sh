#!/usr/bin/env bash
# Checks the images without a container engine: their unpacked layers run as their configuration says.
# shellcheck source=xtask/dist/common.sh
. "$(dirname "$0")/common.sh"

packaging=$repository/crates/cli/packaging

prepare() {
    mkdir secrets
    write_password
    mv password secrets/mesh-password
    mosquitto_passwd -c -b secrets/mqtt-users ann secret
    chmod 644 secrets/*
    cp "$packaging/compose.yaml" .
}

# unpack IMAGE ROOT: also writes the image's configuration to config.json.
unpack() {
    rm -rf "$2"
    mkdir "$2"
    tar -xOf "$1" manifest.json >image.json
    tar -xOf "$1" "$(jq -r '.[0].Config' image.json)" >config.json
    for layer in $(jq -r '.[0].Layers[]' image.json); do
        tar -xOf "$1" "$layer" | tar -x --numeric-owner -C "$2"
    done
}

# Provides what an engine would: a network, name resolution, /proc and the secrets.
create_container() {
    local name=$1
    unpack "$2" "$name"
    mkdir -p "$name"/{etc,proc,run/secrets}
    printf '10.0.0.1 mqtt-1\n10.0.0.2 mqtt-2\n' >"$name/etc/hosts"
    mount -t proc proc "$name/proc"
    mount --bind -o ro secrets "$name/run/secrets"
    qemu=()
    select_emulator "$name/usr/bin/peerchannel"
    if [ -n "$QEMU_CPU" ]; then
        cp "$emulator" "$name/qemu"
        qemu=(/qemu -cpu "$QEMU_CPU")
    fi
    ip netns add "$name"
    ip -n "$name" link set lo up
}

remove_container() {
    umount "$1/proc" "$1/run/secrets"
    ip netns delete "$1"
}

# run_in CONTAINER COMMAND...: replaces the shell.
run_in() {
    local variables user
    mapfile -t variables < <(jq -r '.config.Env[]' config.json)
    user=$(jq -r .config.User config.json)
    exec ip netns exec "$1" env -i "${variables[@]}" "$(command -v unshare)" --root "$1" \
        --wd "$(jq -r .config.WorkingDir config.json)" --setuid "${user%:*}" --setgid "${user#*:}" "${qemu[@]}" "${@:2}"
}

is_healthy() (
    mapfile -t probe < <(jq -r '.config.Healthcheck.Test[1:][]' config.json)
    run_in "$1" "${probe[@]}"
)

check_cluster() {
    local name command listeners=()
    create_container mqtt-1 "$1"
    create_container mqtt-2 "$1"
    expect 1777 stat -c %a mqtt-1/tmp
    expect 65532:65532 jq -r .config.User config.json
    expect "$(jq -r '.[0].RepoTags[0] | sub(".*/"; "")' image.json)" jq -r '.services["mqtt-1"].image' compose.json
    grep -qx " *image: $(jq -r '.services["mqtt-1"].image' compose.json)" "$packaging/kubernetes.yaml" ||
        fail "kubernetes.yaml names another image"
    if is_healthy mqtt-1 2>/dev/null; then
        fail "the health check passes without a running command"
    fi
    ip link add eth0 netns mqtt-1 type veth peer eth0 netns mqtt-2
    for name in mqtt-1 mqtt-2; do
        ip -n $name address add "10.0.0.${name#*-}/24" dev eth0
        ip -n $name link set eth0 up
        mapfile -t command < <(jq -r '.config.Entrypoint[]' config.json && jq -r ".services[\"$name\"].command[]" compose.json)
        run_in $name "${command[@]}" >$name.log 2>&1 &
        listeners+=($!)
        eventually is_healthy $name
    done
    ip netns exec mqtt-1 mosquitto_pub -u ann -P secret --topic lamp --message on --qos 1 --retain
    expect on ip netns exec mqtt-2 mosquitto_sub -u ann -P secret --topic lamp -C 1 -W 60
    kill -TERM "${listeners[@]}"
    wait "${listeners[0]}"
    wait "${listeners[1]}"
    remove_container mqtt-1
    remove_container mqtt-2
}

check() {
    step "the schemas of the Compose file and the Kubernetes manifest"
    docker-compose config --format json >compose.json
    kubernetes-validate --strict "$packaging/kubernetes.yaml"
    mount -t tmpfs tmpfs /run
    for image; do
        step "${image##*/}: the cluster of the Compose file"
        check_cluster "$image"
    done
}

main "$@"
