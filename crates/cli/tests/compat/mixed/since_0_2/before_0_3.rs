//! Tests that apply only to release 0.2.0, which transfers folders but not symbolic links.

use std::fs;

use crate::common::{ONLINE, Place, Proc, run};
use crate::compat::mixed::{Build, assert_exits_cleanly};
use crate::compat::seed;

both_directions!(private_folder_with_a_link_is_transferred);

fn private_folder_with_a_link_is_transferred(sender: Build, receiver: Build) {
    let place = Place::open();
    fs::create_dir(place.path("keys")).unwrap();
    let key = place.secret("keys/key", "secret");
    std::os::unix::fs::symlink("key", place.path("keys/current")).unwrap();
    let node = receiver.node("ann", "none");
    let mut receive = receiver.open("receive-files m --count 1", &seed(&node));
    receive.arg("--dir").arg(place.path("inbox"));
    let mut bob = Proc::start_unread("bob", receive);
    let mut send = sender.open("send-file m", &seed(&node));
    send.arg(place.path("keys"));
    let sent = run(send, "", ONLINE);
    assert_exits_cleanly(&mut bob);
    assert_eq!(fs::read(place.path("inbox/keys/key")).unwrap(), fs::read(key).unwrap());
    match sender {
        Build::Old => sent.expect(0, &["current is a symbolic link and is not sent"]),
        Build::New => {
            sent.expect(0, &["stores each symbolic link as a file"]);
            assert_eq!(fs::read_to_string(place.path("inbox/keys/current")).unwrap(), "key");
        }
    }
}
