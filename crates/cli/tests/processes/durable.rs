//! End-to-end tests of durable channels: archives, storage receipts, the outbox and channel patterns. The
//! tests kill processes to check that stored messages survive.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use peerchannel::{History, Incoming, Join, Mesh, Role};
use tokio::time::timeout;

use crate::common::{ONLINE, Place, Proc, Ran, peerchannel, run, run_to_timeout};

pub(crate) const NO_SEED: &str = "127.0.0.1:9";
const HANG: Duration = Duration::from_secs(100);

pub(crate) fn command(place: &Place, at: &str, arguments: &[&str]) -> Command {
    let mut command = peerchannel(arguments);
    command.args(["--listen", "127.0.0.1:0", "--resolver", &format!("static:{at}")]);
    command.arg(place.credential()).current_dir(place.path(""));
    command
}

pub(crate) fn ran(place: &Place, at: &str, arguments: &str, stdin: &str) -> Ran {
    run(command(place, at, &arguments.split(' ').collect::<Vec<_>>()), stdin, ONLINE * 3)
}

/// Starts an archive and returns it with its address.
pub(crate) fn archive(place: &Place, at: &str, folder: &str) -> (Proc, String) {
    let mut archive = Proc::start_unread(folder, command(place, at, &["archive", "m", "--store", folder]));
    let line = BufReader::new(archive.take_stdout()).lines().next();
    let line = line.unwrap_or_else(|| panic!("it did not start: {}", archive.stderr())).unwrap();
    (archive, line.rsplit(' ').next().unwrap().to_owned())
}

pub(crate) fn succeeds(ran: Ran) -> String {
    ran.expect(0, &[]);
    ran.stdout
}

#[test]
fn archive_serves_stored_messages_after_kill_and_restart() {
    let place = Place::open();
    let (first, at) = archive(&place, NO_SEED, "archive");
    let publish = |at: &str, more: &str, lines| {
        succeeds(ran(&place, at, &format!("publish m --stored 1 --name ann {more}"), lines))
    };
    assert_eq!(
        publish(&at, "--channel s/a --keyed k", "1\n2\n"),
        "published 2 messages: all stored by an archive\n"
    );
    publish(&at, "--channel s/b --keyed gone", "3\n\n");
    let subscribe =
        |at: &str, more: &str| succeeds(ran(&place, at, &format!("subscribe m --match s/+ {more}"), ""));
    assert_eq!(subscribe(&at, "--history 9 --cursor place --count 1"), "[s/a k] ann: 1\n");
    publish(&at, "--channel s/c --keyed k", "4\n");
    publish(&at, "--channel other", "5\n");
    first.crash();

    let (_second, at) = archive(&place, NO_SEED, "archive");
    let missed = "[s/a k] ann: 2\n[s/b gone] ann: 3\n[s/b gone] ann: \n[s/c k] ann: 4\n";
    assert_eq!(subscribe(&at, "--history 100 --count 5"), format!("[s/a k] ann: 1\n{missed}"));
    assert_eq!(subscribe(&at, "--latest --count 2"), "[s/a k] ann: 2\n[s/c k] ann: 4\n");
    assert_eq!(subscribe(&at, "--cursor place --count 4"), missed);
    publish(&at, "--channel s/a", "6\n");
    assert_eq!(subscribe(&at, "--cursor place --count 1"), "[s/a] ann: 6\n");
    assert_eq!(
        succeeds(ran(&place, &at, "subscribe m --channel other --history 1 --count 1", "")),
        "ann: 5\n"
    );
}

#[test]
fn outbox_messages_survive_a_killed_publisher_and_are_delivered_once() {
    let place = Place::open();
    let kept =
        succeeds(ran(&place, NO_SEED, "publish m --channel c --store outbox --timeout 100ms", "1\n2\n"));
    assert_eq!(kept, "accepted 2 messages; the outbox holds 2, which the next run with this --store sends\n");
    let folder = place.path("outbox");
    let mut sensor = place.node_with("sensor", &[], &["--transient", "--store", folder.to_str().unwrap()]);
    sensor.send(&serde_json::json!({ "cmd": "publish", "channel": "c", "payload": "3", "ref": 1 }));
    sensor.wait("published", ONLINE);
    sensor.crash();

    let reader = place.node("reader", &[]);
    let send = |lines| succeeds(ran(&place, &reader.addr(), "publish m --channel c --store outbox", lines));
    assert_eq!(send("4\n"), "published 1 message and 3 from the outbox: all acknowledged by a neighbor\n");
    assert_eq!(send(""), "published nothing: the input and the outbox were empty\n");
    send("5\n");
    reader.wait_from(0, "message", ONLINE, |message| message["payload"] == "5");
    let payloads: Vec<_> =
        reader.all("message").iter().map(|message| message["payload"].to_string()).collect();
    assert_eq!(payloads.concat().replace('"', ""), "12345");
}

#[test]
fn node_with_an_outbox_keeps_its_messages_and_is_no_archive() {
    let (place, nobody) = (Place::open(), "127.0.0.1:1");
    place.secret("archive.toml", "store = \"other\"\nkeep = [\"#\"]\n");
    succeeds(ran(
        &place,
        nobody,
        "publish m 21.5 --channel c --outbox o --timeout 1s --config archive.toml",
        "",
    ));
    let sensor = Proc::start("sensor", command(&place, nobody, &["node", "m", "--outbox", "o"]));
    let reader = place.node("reader", &[&sensor.addr()]);
    ran(&place, nobody, "publish m x --channel c --outbox o", "").expect(1, &["--outbox: ", "in use"]);
    assert_eq!(reader.wait("message", ONLINE).event["payload"], "21.5");
    ran(&place, &sensor.addr(), "publish m x --channel c --stored 1 --timeout 2s", "")
        .expect(1, &["--stored 1"]);
    assert!(!place.path("other").exists());
    ran(&place, nobody, "node m --outbox p --store q", "").expect(2, &["--outbox", "--store"]);
}

#[test]
fn successful_publish_says_nothing_of_a_seed_that_refuses_it() {
    let place = Place::open();
    let member = place.node("member", &[]);
    let foreign = Proc::start("foreign", command(&place, "127.0.0.1:1", &["node", "other"]));
    let mut publish = Proc::start_unread(
        "publish",
        command(
            &place,
            &format!("{},{}", foreign.addr(), member.addr()),
            &["publish", "m", "--channel", "c"],
        ),
    );
    publish.send_line("text");
    member.wait("message", ONLINE);
    drop(publish.take_stdin());
    assert!(publish.wait_end(ONLINE).0.success());
    assert_eq!(publish.stderr(), "");
}

#[test]
fn error_for_an_unusable_store_or_channel_pattern_states_the_cause() {
    let place = Place::open();
    let (_archive, at) = archive(&place, NO_SEED, "busy");
    let check = |arguments, code, text| ran(&place, &at, arguments, "x\n").expect(code, &[text]);
    check("archive m --store busy", 1, "in use by another process");
    check("archive m", 2, "give --store DIR");
    check("node m --keep a/#", 2, "--keep needs --store");
    check("members m --store x", 2, "--store is for");
    check("subscribe m --match a/#/b", 2, "must be the last level");
    check("subscribe m --channel sensors/# --timeout 100ms", 0, "use --match for wildcards");
    let two_copies = || command(&place, &at, &["publish", "m", "--channel", "c", "--stored", "2"]);
    run_to_timeout(two_copies, "x\n", &["the mesh has 1 for this channel"]);
    for (folder, format, text) in
        [("newer", "peerchannel message store 7", "has format 7"), ("damaged", "\0\0", "is corrupt")]
    {
        std::fs::create_dir(place.path(folder)).unwrap();
        std::fs::write(place.path(folder).join("format"), format).unwrap();
        ran(&place, &at, &format!("archive m --store {folder}"), "").expect(1, &[text]);
    }
}

fn join(at: &str) -> Join {
    Mesh::join("m").open().listen("127.0.0.1:0".parse().unwrap()).resolver(format!("static:{at}"))
}

/// Returns the numbers in the payloads of the messages stored in `folder`. Reading stops at the largest
/// number in `end`.
async fn numbers_in(folder: &Path, end: &BTreeSet<u64>) -> BTreeSet<u64> {
    let alone = join(NO_SEED).store(folder).await.unwrap();
    let reader = join(&alone.local_address().to_string()).await.unwrap();
    let mut history = reader.channel("c").subscribe().history(History::Last(u32::MAX)).await.unwrap();
    let mut found = BTreeSet::new();
    while found.last() < end.last() {
        let item = timeout(HANG, history.next())
            .await
            .unwrap_or_else(|_| panic!("the store ends at {:?}", found.last()));
        if let Some(Incoming::Message(message)) = item {
            assert!(found.insert(message.text().trim().parse().unwrap()), "{message} came twice");
        }
    }
    alone.leave().await;
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn confirmed_messages_survive_archive_kills() {
    kill_archives_under_load(16).await;
}

mod full {
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn confirmed_messages_survive_200_archive_kills() {
        super::kill_archives_under_load(200).await;
    }
}

/// Kills archives `kills` times while they store messages. Every round uses a new publisher, so a message
/// lost in a kill cannot be fetched again afterwards.
async fn kill_archives_under_load(kills: u64) {
    const LANES: u64 = 4;
    let place = Arc::new(Place::open());
    let lane = async |place: Arc<Place>, lane: u64, rounds: u64| {
        let (folder, confirmed) = (format!("archive-{lane}"), Arc::new(Mutex::new(BTreeSet::new())));
        for round in 0..rounds {
            let (archive, at) = tokio::task::block_in_place(|| archive(&place, NO_SEED, &folder));
            let state = place.path(&format!("state-{lane}"));
            let publisher = join(&at).role(Role::Transient).state_folder(state).await.unwrap();
            let (channel, mut load) = (publisher.channel("c"), tokio::task::JoinSet::new());
            let (sender, mut published) = tokio::sync::mpsc::channel(64);
            load.spawn(async move {
                for number in round << 20..(round + 1) << 20 {
                    let message = channel.publish(format!("{number:256}")).await.unwrap();
                    sender.send((number, message)).await.unwrap_or_default();
                }
            });
            let (confirmed, (progress, mut count)) = (confirmed.clone(), tokio::sync::watch::channel(0));
            load.spawn(async move {
                while let Some((number, message)) = published.recv().await {
                    message.stored(1).await.unwrap();
                    confirmed.lock().unwrap().insert(number);
                    progress.send_modify(|count| *count += 1);
                }
            });
            timeout(HANG, count.wait_for(|count| *count > 70 + round % 7 * 30)).await.unwrap().unwrap();
            // Vary the delay so that kills hit every phase of a commit, which takes a few milliseconds.
            tokio::time::sleep(Duration::from_millis((round * 5 + lane) % 13)).await;
            tokio::task::block_in_place(|| archive.crash());
            load.shutdown().await;
        }
        let confirmed = confirmed.lock().unwrap().clone();
        let found = numbers_in(&place.path(&folder), &confirmed).await;
        assert_eq!(confirmed.difference(&found).next(), None, "of {} confirmed messages", confirmed.len());
    };
    let lanes: tokio::task::JoinSet<()> =
        (0..LANES).map(|number| lane(place.clone(), number, kills / LANES)).collect();
    lanes.join_all().await;
}

#[test]
fn runs_that_overlap_on_one_outbox_take_turns() {
    let place = Place::open();
    std::thread::scope(|scope| {
        for _ in 0..5 {
            scope.spawn(|| {
                succeeds(ran(&place, NO_SEED, "publish m x --channel c --outbox outbox --timeout 8s", ""))
            });
        }
    });
    let (_archive, at) = archive(&place, NO_SEED, "archive");
    assert!(
        succeeds(ran(&place, &at, "publish m --channel c --outbox outbox", "")).contains("5 from the outbox")
    );
}

#[test]
fn publish_does_not_wait_for_the_archive_of_another_channel() {
    let place = Place::open();
    let member = place.node("member", &[]);
    let at = member.addr();
    let folder = place.path("archive");
    let archive =
        place.node_with("archive", &[&at], &["--store", folder.to_str().unwrap(), "--keep", "kept"]);
    succeeds(ran(&place, &at, "publish m 1 --channel kept --outbox outbox --stored 1", ""));
    archive.crash();
    succeeds(ran(&place, &at, "publish m 2 --channel kept --outbox outbox --timeout 1s", ""));
    // Its timeout exceeds the time that the command is given.
    let other = succeeds(ran(&place, &at, "publish m 3 --channel other --outbox outbox --timeout 1h", ""));
    assert!(other.contains("the outbox holds 1,"), "{other}");
}

#[test]
fn subscriber_that_starts_before_its_archive_succeeds_once_nothing_is_missing() {
    let place = Place::open();
    let member = place.node("member", &[]);
    let at = member.addr();
    let (first, _) = archive(&place, &at, "archive");
    succeeds(ran(&place, &at, "publish m --channel c --stored 1", "1\n2\n"));
    succeeds(ran(&place, &at, "subscribe m --channel c --history 9 --cursor place --count 1", ""));
    first.crash();
    member.crash();

    let member = place.node("member", &[]);
    let at = member.addr();
    let words = ["subscribe", "m", "--channel", "c", "--cursor", "place", "--count", "1", "--json"];
    let mut subscriber = Proc::start("subscriber", command(&place, &at, &words));
    subscriber.wait("incomplete", ONLINE);
    let _second = archive(&place, &at, "archive");
    assert_eq!(subscriber.wait_end(ONLINE * 3).0.code(), Some(0), "{}", subscriber.stderr());
    assert_eq!(subscriber.all("message")[0]["payload"], "2");
}

#[cfg(unix)]
#[test]
#[ignore = "slow"]
fn group_and_cursor_fail_if_their_only_archive_returns_empty() {
    let place = Place::open();
    let in_place = |at: &str, arguments: &str| {
        let mut command = command(&place, at, &arguments.split(' ').collect::<Vec<_>>());
        command.env("XDG_STATE_HOME", place.path("state"));
        run(command, "job\n", ONLINE * 3)
    };
    let at = place.reserve_address();
    let start = |folder| {
        let mut command =
            peerchannel(["archive", "m", "--store", folder, "--listen", &at, "--resolver", "none"]);
        command.arg(place.credential()).current_dir(place.path(""));
        let mut archive = Proc::start_unread(folder, command);
        archive.expect_text();
        archive.read();
        archive
    };
    let publish = || succeeds(in_place(&at, "publish m -c orders --stored 1"));
    let work = || in_place(&at, "consume m -c orders -g billing -x sort --until-caught-up");
    let read = || in_place(&at, "subscribe m -c orders --history 9 --cursor place --until-caught-up");
    let mut first = start("first");
    publish();
    succeeds(work());
    succeeds(read());
    publish();
    first.terminate();
    first.wait_end(ONLINE);
    first.wait_stderr("no other running archive has all of these messages", ONLINE);

    let _empty = start("empty");
    publish();
    work().expect(1, &["replaced by one without its progress"]);
    read().expect(1, &["was replaced or restored"]);
    succeeds(work());
    succeeds(read());
}

#[test]
fn subscriber_is_told_that_the_archive_has_evicted_a_part_of_the_history() {
    let place = Place::open();
    let arguments = ["archive", "m", "--store", "archive", "--keep", "c,bytes=100kB"];
    let mut archive = Proc::start_unread("archive", command(&place, NO_SEED, &arguments));
    let line = BufReader::new(archive.take_stdout()).lines().next().unwrap().unwrap();
    let at = line.rsplit(' ').next().unwrap();
    let read = || ran(&place, at, "subscribe m -c c --history 99 --until-caught-up", "");
    let publish = || succeeds(ran(&place, at, "publish m -c c --stored 1", &"x".repeat(40_000)));
    publish();
    let whole = read();
    assert!(!whole.stderr.contains("no longer kept"), "{}", whole.stderr);

    (0..3).for_each(|_| drop(publish()));
    read().expect(0, &["its oldest messages are no longer kept"]);
}
