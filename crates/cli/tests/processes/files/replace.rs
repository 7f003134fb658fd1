//! End-to-end tests of `receive-files --replace`.

use std::fs;
use std::os::unix::fs::{chown, symlink};
use std::process::Command;

use super::permissions::{create, make_writable, mode, names, receiver, send};
use super::{TRANSFER_LIMIT, at_open, open_seed, start_sender, wait_until};
use crate::common::Place;

#[test]
fn replace_swaps_files_and_read_only_folders() {
    let (place, seed) = (Place::open(), open_seed());
    create(&place, &[("elsewhere/", 0o755), ("inbox/", 0o755)], "");
    symlink("../elsewhere", place.path("inbox/app")).unwrap();
    let _bob = receiver(&place, &seed, "022", &["--replace"]);
    let tree = [("app/", 0o555), ("app/sub/", 0o500), ("app/sub/file", 0o400)];
    let versions: [(&[_], _); 6] = [
        (&tree, "1"),
        (&tree, "2"),
        (&[("app", 0o444)], "3"),
        (&[("app", 0o644)], "4"),
        (&[("app", 0o600)], "4"),
        (&tree, "1"),
    ];
    for (entries, content) in versions {
        create(&place, entries, content);
        send(&place, &seed, &["app"]);
        let (file, sent) = entries.last().unwrap();
        let copy = place.path("inbox").join(file);
        assert_eq!((fs::read_to_string(&copy).unwrap().as_str(), mode(&copy)), (content, *sent));
        assert_eq!(names(&place.path("inbox")), [".peerchannel-versions", "app"]);
        assert!(Command::new("chmod").args(["-R", "u+w"]).arg(place.path("app")).status().unwrap().success());
        fs::remove_dir_all(place.path("app")).or_else(|_| fs::remove_file(place.path("app"))).unwrap();
    }
    assert!(names(&place.path("elsewhere")).is_empty());
    make_writable(&place);
}

#[test]
fn restarted_receiver_declines_an_older_version() {
    let (place, seed) = (Place::open(), open_seed());
    create(&place, &[("old/", 0o755), ("old/app.conf", 0o644)], "old");
    let mut old = start_sender(&seed.addr(), &place.path("old/app.conf"), "9");
    old.wait_stderr("offering app.conf", TRANSFER_LIMIT);
    create(&place, &[("app.conf", 0o644)], "new");
    let bob = receiver(&place, &seed, "022", &["--replace"]);
    old.wait_stderr("has it", TRANSFER_LIMIT);
    send(&place, &seed, &["app.conf"]);
    bob.terminate();
    drop(bob);

    let bob = receiver(&place, &seed, "022", &["--replace"]);
    bob.wait_stderr("app.conf is skipped: there is a newer version", TRANSFER_LIMIT);
    old.wait_stderr("declined app.conf: that member knows a newer version", TRANSFER_LIMIT);
    assert_eq!(old.wait_end(TRANSFER_LIMIT).0.code(), Some(1));
    assert!(old.stderr().contains("app.conf is superseded by a newer version"), "{}", old.stderr());
    assert_eq!(fs::read_to_string(place.path("inbox/app.conf")).unwrap(), "new");
}

#[test]
fn sender_of_two_files_with_one_name_ends_when_the_last_is_stored() {
    let (place, seed) = (Place::open(), open_seed());
    let paths = ["a/x", "b/x"].map(|name| {
        create(&place, &[(&name[..2], 0o755), (name, 0o644)], name);
        place.path(name).to_str().unwrap().to_owned()
    });
    let mut sender = at_open("sender", &seed.addr(), &["send-file", "m", &paths[0], &paths[1]]);
    wait_until("both offers", || sender.stderr().matches("offering x").count() == 2);
    let _bob = receiver(&place, &seed, "022", &["--replace"]);
    assert!(sender.wait_end(TRANSFER_LIMIT).0.success(), "{}", sender.stderr());
    assert_eq!(fs::read_to_string(place.path("inbox/x")).unwrap(), "b/x");
}

#[test]
fn undeletable_leftover_does_not_block_later_replacements() {
    let (place, seed) = (Place::open(), open_seed());
    let _bob = receiver(&place, &seed, "022", &["--replace"]);
    for content in ["1", "2", "3"] {
        create(&place, &[("app/", 0o755), ("app/file", 0o644)], content);
        send(&place, &seed, &["app"]);
        assert_eq!(fs::read_to_string(place.path("inbox/app/file")).unwrap(), content);
        if content == "1" {
            // Only root can give the folder away, after which the receiver cannot empty it.
            create(&place, &[("inbox/app/foreign/", 0o755), ("inbox/app/foreign/file", 0o644)], "");
            let _ = chown(place.path("inbox/app/foreign"), Some(65534), None);
        }
    }
    let mut left = names(&place.path("inbox"));
    left.retain(|name| !name.starts_with(".peerchannel-"));
    assert_eq!(left, ["app"]);
}
