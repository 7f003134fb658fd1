#!/usr/bin/env bash
# Checks the Debian packages. That of this machine's architecture is installed in a scratch root that boots systemd.
# shellcheck source=xtask/dist/common.sh
. "$(dirname "$0")/common.sh"

prepare() {
    for package; do
        [ "$(dpkg-deb --field "$package" Architecture)" = "$(dpkg --print-architecture)" ] || continue
        mmdebstrap --quiet --variant=minbase --include=systemd,adduser,procps bookworm system
        cp "$package" system/srv/new.deb
        # The same contents with a lower version, from which to upgrade.
        dpkg-deb --raw-extract "$package" old
        sed -i 's/^Version: .*/Version: 0.0.1/' old/DEBIAN/control
        dpkg-deb -Znone --build old system/srv/old.deb >/dev/null
    done
}

check() {
    for package; do
        step "${package##*/}: its contents"
        rm -rf unpacked
        dpkg-deb --extract "$package" unpacked
        select_emulator unpacked/usr/bin/peerchannel
        "$emulator" unpacked/usr/bin/peerchannel --version
        for file in man/man1/peerchannel-archive.1.gz bash-completion/completions/peerchannel \
            zsh/vendor-completions/_peerchannel fish/vendor_completions.d/peerchannel.fish \
            doc/peerchannel/THIRD-PARTY.txt; do
            [ -s "unpacked/usr/share/$file" ] || fail "$package lacks $file"
        done
    done
    if [ -d system ]; then
        boot
        check_installation
        check_reload
        check_upgrade
        check_jobs
        check_removal
    else
        step "no package is for this machine, so none is installed"
    fi
}

boot() {
    mount -t tmpfs tmpfs /run
    systemd-nspawn --quiet --directory system --register=no --keep-unit --private-network --console=passive --boot \
        >boot.log 2>&1 &
    nspawn=$!
    eventually pgrep --parent "$nspawn" --exact systemd
    init=$(pgrep --parent "$nspawn" --exact systemd)
    eventually inside systemctl is-active multi-user.target
    trap 'inside journalctl --unit peerchannel >journal.log' EXIT
}

inside() {
    nsenter --target "$init" --all env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin "$@"
}

property() {
    inside systemctl show --value --property "$1" peerchannel
}

# Runs a command beside the service, with its configuration.
client() {
    inside runuser -u peerchannel -- peerchannel --config /etc/peerchannel/config.toml "$@"
}

expect_history() {
    expect kept client subscribe --channel log --history 10 --until-caught-up --raw --timeout 1min
}

# The command that the default configuration gives.
set_password() {
    inside sh -c 'peerchannel key passphrase | install -m 600 -o peerchannel /dev/stdin /etc/peerchannel/password'
}

check_installation() {
    step "installation: the service is off, and then reports readiness"
    inside dpkg --install /srv/old.deb
    expect inactive property ActiveState
    expect disabled property UnitFileState
    set_password
    inside systemctl enable --now peerchannel
    expect ready client probe
    expect peerchannel inside ps -o user:20= -p "$(property MainPID)"
    inside systemd-analyze security --threshold=20 peerchannel | tail -n 1
    client publish -c log kept --stored 1
}

check_reload() {
    step "reload: the same process takes a new password"
    local pid
    pid=$(property MainPID)
    set_password
    inside systemctl reload peerchannel
    eventually inside journalctl --unit peerchannel --grep "the password was changed"
    expect_history
    expect "$pid" property MainPID
}

check_upgrade() {
    step "upgrade: the service restarts, with its configuration and its store"
    local pid
    pid=$(property MainPID)
    echo "# edited" >>system/etc/peerchannel/config.toml
    inside dpkg --install /srv/new.deb
    expect active property ActiveState
    [ "$(property MainPID)" != "$pid" ] || fail "the old process still runs"
    expect "# edited" tail -n 1 system/etc/peerchannel/config.toml
    expect_history
}

check_jobs() {
    step "stop: a worker finishes its job"
    local state=system/var/lib/peerchannel
    cp system/etc/default/peerchannel default
    echo "SERVICE_ARGUMENTS=\"consume -c jobs -g g -x 'touch started; sleep 5 && touch finished'\"" \
        >system/etc/default/peerchannel
    inside systemctl stop peerchannel
    client archive >archive.log 2>&1 &
    eventually client probe
    inside systemctl start peerchannel
    client publish -c jobs job
    eventually test -e $state/started
    inside systemctl stop peerchannel
    [ -e $state/finished ] || fail "the job was killed"
    expect success property Result
    inside pkill --exact peerchannel
    wait $!
    cp default system/etc/default/peerchannel
    inside systemctl start peerchannel
}

check_removal() {
    step "purge: the service stops, and a new installation finds the store"
    inside dpkg --purge peerchannel
    if inside pgrep --exact peerchannel; then
        fail "the service still runs"
    fi
    inside dpkg --install /srv/new.deb
    inside systemctl start peerchannel
    expect_history
}

main "$@"
