//! End-to-end tests of the `store` commands while an archive is running, and of stores on a full file system.

use std::fs;
use std::path::PathBuf;

use serde_json::Value;

use crate::common::{ONLINE, Place, Ran, eventually, peerchannel, run};
use crate::durable::{NO_SEED, archive, ran, succeeds};

fn store(place: &Place, arguments: &str) -> Ran {
    let mut command = peerchannel(["store"].into_iter().chain(arguments.split(' ')));
    command.current_dir(place.path(""));
    run(command, "", ONLINE * 3)
}

fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

/// Returns the segment of the store `a` that contains `text`, and the offset of `text` in it.
fn find(place: &Place, text: &str) -> Option<(PathBuf, usize)> {
    let files = fs::read_dir(place.path("a")).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|file| file.extension().is_some_and(|extension| extension == "log")).find_map(|segment| {
        let offset = fs::read(&segment).unwrap().windows(text.len()).position(|at| at == text.as_bytes())?;
        Some((segment, offset))
    })
}

#[test]
fn store_commands_work_while_the_archive_is_running() {
    let place = Place::open();
    let (_original, at) = archive(&place, NO_SEED, "a");
    succeeds(ran(&place, &at, "publish m --stored 1 --name ann --channel s/a --keyed k", "1\n2\n"));
    succeeds(ran(&place, &at, "publish m --stored 1 --channel other", "3\n"));
    let info = json(&succeeds(store(&place, "info a --json")));
    assert!(info["messages"] == 3 && info["channels"][1]["values"] == 1, "{info}");
    assert!(succeeds(store(&place, "info a")).contains("3 messages in 2 channels"));
    let value = json(&succeeds(store(&place, "export a --latest")));
    assert!(value["payload"] == "2" && value["key"] == "k" && value["name"] == "ann", "{value}");

    assert_eq!(succeeds(store(&place, "backup a b")), "copied 3 messages and 1 value to b\n");
    assert_eq!(json(&succeeds(store(&place, "purge a --match s/# --json")))["messages"], 2);
    let (_restored, _) = archive(&place, &at, "b");
    succeeds(ran(&place, &at, "publish m --stored 2 --channel other", "4\n"));
    let count = |arguments| succeeds(store(&place, arguments)).lines().count();
    assert_eq!((count("export a"), count("export b")), (2, 4));

    store(&place, "export a --channel s/a").expect(1, &["nothing in the store matches"]);
    store(&place, "purge a --channel typo").expect(1, &["nothing in the store matches"]);
    store(&place, "purge a --channel other --older-than 30").expect(2, &["needs a unit"]);
    store(&place, "purge a").expect(2, &["--channel"]);
    store(&place, "info .").expect(1, &["no store in this folder"]);
}

#[test]
fn corrupt_message_is_reported_by_verify_and_by_archive() {
    let place = Place::open();
    let (archive, at) = archive(&place, NO_SEED, "a");
    succeeds(ran(&place, &at, "publish m --stored 1 --channel c", "teapots\n"));
    assert!(succeeds(store(&place, "verify a")).ends_with("intact\n"));
    archive.crash();
    let (segment, offset) = find(&place, "teapots").unwrap();
    let mut content = fs::read(&segment).unwrap();
    content[offset] ^= 1;
    fs::write(segment, content).unwrap();

    let verified = store(&place, "verify a --json");
    verified.expect(1, &["the store is damaged"]);
    assert_eq!(json(&verified.stdout)["losses"][0]["channel"], "c");
    store(&place, "export a").expect(1, &["lost: messages 1 to 1"]);
    self::archive(&place, NO_SEED, "a").0.wait_stderr("1 lost message", ONLINE);
    succeeds(store(&place, "purge a --channel c"));
    succeeds(store(&place, "verify a"));
}

#[test]
fn purge_that_matches_nothing_does_not_block_replication() {
    let place = Place::open();
    let (_source, at) = archive(&place, NO_SEED, "a");
    succeeds(ran(&place, &at, "publish m --stored 1 --channel c", "1\n"));
    archive(&place, NO_SEED, "b").0.crash();
    store(&place, "purge b --channel c").expect(1, &["nothing in the store matches"]);
    let _copy = archive(&place, &at, "b");
    eventually("the copy", ONLINE * 3, || !succeeds(store(&place, "export b")).is_empty());
}

#[test]
fn repeating_an_interrupted_purge_erases_the_payloads() {
    let place = Place::open();
    let (archive, at) = archive(&place, NO_SEED, "a");
    succeeds(ran(&place, &at, "publish m --stored 1 --channel c", "teapots\n"));
    archive.crash();
    let (segment, _) = find(&place, "teapots").unwrap();
    let before = fs::read(&segment).unwrap();
    succeeds(store(&place, "purge a --channel c"));
    // Recreate the state after the removal was committed but before anything was erased.
    let mut content = fs::read(&segment).unwrap();
    content[..before.len()].copy_from_slice(&before);
    fs::write(&segment, content).unwrap();
    assert!(!place.path("a/index").exists(), "a checkpoint would follow the erasure");

    store(&place, "purge a --channel c").expect(1, &["nothing in the store matches"]);
    assert_eq!(find(&place, "teapots"), None);
}

#[cfg(target_os = "linux")]
mod full_disk {
    use super::*;
    use crate::common::namespaces::unshare;
    use crate::common::skip;

    /// Shell functions for the full-disk tests. `fill` uses up the free space in the folder `disk`. `pc` runs
    /// `peerchannel` with the address in `$AT` as its seed.
    const PRELUDE: &str = r#"
        mkdir disk; mount -t tmpfs -o size=8m none disk
        fill() { cat /dev/zero >> disk/junk || true; }
        pc() { "$PC" "$@" --open --listen 127.0.0.1:0 --resolver "static:$AT"; }
        start() { "$PC" archive m --open --listen "$AT" --resolver none "$@" >&2 & pid=$!; }
        trap '[ -z "$pid" ] || kill $pid' EXIT
    "#;

    fn script(test: &str, script: &str) -> Option<Ran> {
        let Some(mut command) = unshare(&["--mount"]) else {
            skip(test, "no mount namespaces");
            return None;
        };
        let (place, script) = (Place::new(), [PRELUDE, script].concat());
        command.args(["sh", "-ec", &script]);
        command.env("PC", env!("CARGO_BIN_EXE_peerchannel")).env("AT", place.reserve_address());
        command.env("CREDENTIAL", place.credential());
        command.env("RELEASED", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compat/fixtures/0.2.0"));
        // A full disk is logged as an error, which would fail any test.
        command.env("PEERCHANNEL_LOG", "off").current_dir(place.path(""));
        Some(run(command, "", ONLINE * 10))
    }

    #[test]
    fn archive_can_start_and_evict_messages_on_a_full_disk() {
        let steps = r#"
            start --store disk/s --identity disk/key
            for run in 1 2 3 4 5 6 7 8; do
                pc publish m --channel values --keyed $run --stored 1 "it keeps its segment from emptying"
                seq -f %3000g 130 | pc publish m --channel c --stored 1
            done
            kill -9 $pid; wait $pid || true
            rm disk/s/reserve; fill
            start --store disk/s --identity disk/key --keep 'c,bytes=100kB'
            seq -f %10000g 1 | pc publish m --channel c --stored 1
            "$PC" store verify disk/s
            "$PC" store info disk/s | grep 'none known'
        "#;
        script("archive_can_start_and_evict_messages_on_a_full_disk", steps)
            .inspect(|ran| ran.expect(0, &[]));
    }

    #[test]
    fn store_does_not_recover_while_its_disk_is_full() {
        let steps = r#"
            seq -f %10000g 50 | pc publish m --channel c --store disk/s --timeout 100ms
            fill
            seq -f %10000g 50 | pc publish m --channel c --store disk/s --timeout 100ms 2>notes || true
            grep 'is full' notes
            ! grep 'works again' notes
        "#;
        script("store_does_not_recover_while_its_disk_is_full", steps).inspect(|ran| ran.expect(0, &[]));
    }

    #[test]
    fn last_member_fails_if_it_stops_with_messages_that_its_full_disk_refused() {
        for command in ["archive m", "mqtt m --mqtt-listen 127.0.0.1:0"] {
            let steps = format!(
                r#"
                run() {{ "$PC" {command} --open --listen "$AT" --resolver none --store disk/s >&2 & pid=$!; }}
                stop() {{ kill $pid; stopping=$pid; pid=; wait $stopping; }}
                run; pc publish m --channel c --stored 1 first; stop
                run; pc publish m --channel c --stored 1 second; fill
                if seq -f %100000g 20 | pc publish m --channel c --timeout 5s; then exit 2; fi
                if pc doctor m >&2; then exit 3; fi
                echo "stopping on a full disk" >&2; stop
                "#
            );
            let test = "last_member_fails_if_it_stops_with_messages_that_its_full_disk_refused";
            let Some(ran) = script(test, &steps) else { return };
            ran.expect(
                1,
                &[
                    "the only archive cannot store the message",
                    "stores no messages, because its disk is full",
                ],
            );
            ran.expect(1, &["stopping on a full disk", "closed with unwritten messages"]);
        }
    }

    #[test]
    fn migration_without_space_leaves_store_unchanged() {
        let steps = r#"
            cp -r "$RELEASED/archive" disk/s; fill
            if "$PC" archive m "$CREDENTIAL" --listen "$AT" --resolver none --store disk/s; then exit 1; fi
            diff -r "$RELEASED/archive" disk/s
        "#;
        script("migration_without_space_leaves_store_unchanged", steps)
            .inspect(|ran| ran.expect(0, &["it is unchanged"]));
    }

    #[test]
    fn publisher_with_full_outbox_waits_for_neighbor() {
        let steps = r"
            start --store archive
            pc publish m --channel c --store disk/outbox first; fill
            seq -f %10000g 1 | pc publish m --channel c --store disk/outbox --stored 1
        ";
        script("publisher_with_full_outbox_waits_for_neighbor", steps).inspect(|ran| ran.expect(0, &[]));
    }
}
