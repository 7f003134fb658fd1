//! Mixed-version tests of the features that release 0.2.0 introduced.

use std::fs;

use super::{Build, assert_exits_cleanly, assert_receives, lines};
use crate::common::{ONLINE, Place, Proc, eventually};
use crate::compat::{file_content, seed, succeed};

#[cfg(unix)]
mod before_0_3;

both_directions!(
    archive_confirms_and_replays,
    archive_copies_from_another,
    outbox_is_sent,
    folder_is_transferred,
    topology_has_data,
);
#[cfg(unix)]
both_directions!(request_is_answered);

fn archive_confirms_and_replays(archive: Build, client: Build) {
    let place = Place::open();
    let node = start_archive(archive, &place, "none");
    let publish = |channel: &str, input| {
        let publish = format!("publish m --name ann --stored 1 --keyed k --channel {channel}");
        succeed(client.open(&publish, &seed(&node)), input);
    };
    let subscribe = |options: &str| {
        let mut command = client.open(&format!("subscribe m --match s/+ {options}"), &seed(&node));
        command.current_dir(place.path(""));
        succeed(command, "")
    };
    publish("s/a", "1\n2\n");
    assert_eq!(subscribe("--history 9 --cursor cursor --count 1"), "[s/a k] ann: 1\n");
    assert_eq!(subscribe("--latest --count 1"), "[s/a k] ann: 2\n");
    publish("s/b", "3\n");
    assert_eq!(subscribe("--cursor cursor --count 2"), "[s/a k] ann: 2\n[s/b k] ann: 3\n");
}

fn archive_copies_from_another(first: Build, second: Build) {
    let places = [Place::open(), Place::open()];
    let original = start_archive(first, &places[0], "none");
    succeed(
        first.open("publish m --channel c --name ann --stored 1", &seed(&original)),
        &lines("entry ", 0..5),
    );
    // After a restart, the messages are only on disk.
    original.crash();
    let original = start_archive(first, &places[0], "none");
    let copy = start_archive(second, &places[1], &seed(&original));
    // No event signals that replication is done, and a reader would also be served by the original.
    eventually("the copy has the last message", ONLINE, || {
        let files = fs::read_dir(places[1].path("archive")).into_iter().flatten();
        files.flat_map(|file| fs::read(file?.path())).any(|bytes| bytes.windows(7).any(|it| it == b"entry 4"))
    });
    succeed(second.open("publish m --channel other --stored 2", &seed(&copy)), "both confirm\n");
    original.crash();
    let history = succeed(second.open("subscribe m --channel c --history 5 --count 5", &seed(&copy)), "");
    assert_eq!(history, lines("ann: entry ", 0..5));
}

fn outbox_is_sent(publisher: Build, receiver: Build) {
    let place = Place::open();
    let publish = |options: &str, resolver: &str, input: &str| {
        let mut command = publisher.open(&format!("publish m --channel c --name ann {options}"), resolver);
        command.arg("--store").arg(place.path("outbox"));
        succeed(command, input);
    };
    publish("--timeout 100ms", "none", &lines("", 0..3));
    let node = receiver.node("bob", "none");
    publish("", &seed(&node), &lines("", 3..5));
    assert_receives(&node, "ann", 0..5);
}

fn folder_is_transferred(sender: Build, receiver: Build) {
    let (place, content) = (Place::open(), file_content(600_000));
    fs::create_dir_all(place.path("album/empty")).unwrap();
    fs::write(place.path("album/file.bin"), &content).unwrap();
    let node = receiver.node("ann", "none");
    let mut receive = receiver.open("receive-files m --count 1", &seed(&node));
    receive.arg("--dir").arg(place.path("inbox"));
    let mut bob = Proc::start_unread("bob", receive);
    let mut send = sender.open("send-file m", &seed(&node));
    send.arg(place.path("album"));
    succeed(send, "");
    assert_exits_cleanly(&mut bob);
    assert!(fs::read(place.path("inbox/album/file.bin")).unwrap() == content, "the copy differs");
    assert!(place.path("inbox/album/empty").is_dir());
}

fn topology_has_data(member: Build, observer: Build) {
    let node = member.node("ann", "none");
    let topology = serde_json::from_str(&succeed(observer.open("topology m --json", &seed(&node)), ""));
    assert_eq!(crate::topology::member(&topology.unwrap(), "ann")["data"], "ok");
}

#[cfg(unix)]
fn request_is_answered(server: Build, client: Build) {
    let node = server.node("hub", "none");
    let worker = Proc::start("worker", server.open("reply m --channel c --command cat", &seed(&node)));
    worker.wait_stderr("answering requests", ONLINE);
    assert_eq!(succeed(client.open("request m --channel c --timeout 45s", &seed(&node)), "job"), "job");
}

fn start_archive(build: Build, place: &Place, resolver: &str) -> Proc {
    let mut command = build.open("node m", resolver);
    command.arg("--store").arg(place.path("archive"));
    Proc::start(&format!("archive ({build:?})"), command)
}
