//! End-to-end tests of `receive-files --replace`.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use super::permissions::{create, make_writable, mode, names, receiver, send};
use super::{TRANSFER_LIMIT, open_seed, start_sender};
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
    let old = start_sender(&seed.addr(), &place.path("old/app.conf"), "9");
    old.wait_stderr("offering app.conf", TRANSFER_LIMIT);
    create(&place, &[("app.conf", 0o644)], "new");
    let bob = receiver(&place, &seed, "022", &["--replace"]);
    send(&place, &seed, &["app.conf"]);
    bob.terminate();
    drop(bob);

    let bob = receiver(&place, &seed, "022", &["--replace"]);
    bob.wait_stderr("app.conf is skipped: there is a newer version", TRANSFER_LIMIT);
    old.wait_stderr("declined app.conf: that member knows a newer version", TRANSFER_LIMIT);
    assert_eq!(fs::read_to_string(place.path("inbox/app.conf")).unwrap(), "new");
}
