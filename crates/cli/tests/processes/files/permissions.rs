//! End-to-end tests of the permissions and symbolic links of received files.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::Path;
use std::process::Command;

use super::{TRANSFER_LIMIT, at, open_seed};
use crate::common::{Place, Proc, Ran, command_of, run};

/// Starts a receiver with `umask` that stores into `inbox`. Under root, it loses the capabilities that
/// override permissions, if util-linux is installed.
pub(super) fn receiver(place: &Place, seed: &Proc, umask: &str, options: &[&str]) -> Proc {
    let mut receive = at(place, &seed.addr(), &["receive-files", "m", "--name", "bob", "--dir", "inbox"]);
    receive.args(options);
    let setpriv = ["setpriv", "--bounding-set=-dac_override,-dac_read_search,-fowner"];
    let can_drop =
        Command::new(setpriv[0]).args([setpriv[1], "true"]).output().is_ok_and(|ran| ran.status.success());
    let mut command = command_of(Path::new("sh"), ["-c", &format!("umask {umask} && exec \"$@\""), "sh"]);
    command.args(setpriv.iter().filter(|_| can_drop)).arg(receive.get_program()).args(receive.get_args());
    command.current_dir(place.path(""));
    let mut process = Proc::start_unread("bob", command);
    process.expect_text();
    process
}

pub(super) fn send(place: &Place, seed: &Proc, paths: &[&str]) -> Ran {
    let mut command = at(place, &seed.addr(), &["send-file", "m", "--to", "bob"]);
    command.args(paths).current_dir(place.path(""));
    let sent = run(command, "", TRANSFER_LIMIT);
    sent.expect(0, &[]);
    sent
}

/// Creates files, and folders for names that end in a slash. Parents come first.
pub(super) fn create(place: &Place, entries: &[(&str, u32)], content: &str) {
    for (name, _) in entries {
        let path = place.path(name);
        if name.ends_with('/') { fs::create_dir_all(path) } else { fs::write(path, content) }.unwrap();
    }
    entries.iter().rev().for_each(|(name, mode)| set_mode(&place.path(name), *mode));
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

pub(super) fn mode(path: &Path) -> u32 {
    path.symlink_metadata().unwrap().mode() & 0o7777
}

pub(super) fn names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).unwrap();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// Lets a user other than root delete the test's folder.
pub(super) fn make_writable(place: &Place) {
    assert!(Command::new("chmod").args(["-R", "u+w"]).arg(place.path("")).status().unwrap().success());
}

#[test]
fn permissions_are_those_of_the_sender_within_the_umask() {
    let entries = [
        ("key", 0o600),
        ("tool", 0o6750),
        ("frozen", 0o444),
        ("tree/", 0o700),
        ("tree/key", 0o600),
        ("tree/log", 0o640),
        ("tree/open", 0o666),
        ("tree/drop/", 0o3777),
        ("tree/frozen/", 0o555),
        ("tree/frozen/file", 0o444),
        ("tree/frozen/tool", 0o4511),
    ];
    for umask in [0, 0o027] {
        let (place, seed) = (Place::open(), open_seed());
        create(&place, &entries, "x");
        let _bob = receiver(&place, &seed, &format!("{umask:03o}"), &[]);
        for _ in 0..2 {
            send(&place, &seed, &["key", "tool", "frozen", "tree"]);
        }
        for (name, sent) in entries {
            assert_eq!(
                mode(&place.path("inbox").join(name)),
                sent & 0o777 & !umask,
                "{name}, umask {umask:o}"
            );
        }
        assert_eq!(names(&place.path("inbox")), ["frozen", "key", "tool", "tree"], "copies are recognized");
        make_writable(&place);
    }
}

#[test]
fn readable_copy_does_not_count_as_a_private_file() {
    let (place, seed) = (Place::open(), open_seed());
    create(&place, &[("key", 0o600), ("inbox/", 0o755), ("inbox/key", 0o644)], "x");
    let _bob = receiver(&place, &seed, "022", &[]);
    send(&place, &seed, &["key"]);
    assert_eq!(["inbox/key", "inbox/key (2)"].map(|name| mode(&place.path(name))), [0o644, 0o600]);
}

#[test]
fn links_that_stay_inside_a_folder_are_kept_and_others_reported() {
    let (place, seed) = (Place::open(), open_seed());
    create(&place, &[("secret", 0o600), ("tree/a/b/", 0o755), ("tree/a/file", 0o644)], "x");
    let kept = [
        ("current", "a", "a"),
        ("chain", "current/file", "current/file"),
        ("a/b/top", "../..", "../.."),
        ("dangling", "later", "later"),
        ("loop", "loop", "loop"),
        ("deep", "a/b", "a/b"),
        ("detour", "deep/../file", "a/file"),
    ];
    let absolute = place.path("tree/a/file");
    let skipped = [
        ("absolute", absolute.to_str().unwrap()),
        ("out", "../secret"),
        ("via-out", "out"),
        ("via-top", "a/b/top/../secret"),
    ];
    for (name, target) in kept.iter().map(|(name, target, _)| (*name, *target)).chain(skipped) {
        symlink(target, place.path("tree").join(name)).unwrap();
    }
    let _bob = receiver(&place, &seed, "022", &[]);
    for _ in 0..2 {
        let sent = send(&place, &seed, &["tree"]);
        for (name, _) in skipped {
            sent.expect(0, &[&format!("tree/{name} is a symbolic link and is not sent")]);
            assert!(!place.path("inbox/tree").join(name).is_symlink(), "{name}");
        }
    }
    for (name, _, target) in kept {
        assert_eq!(fs::read_link(place.path("inbox/tree").join(name)).unwrap(), Path::new(target));
    }
    assert_eq!(names(&place.path("inbox")), ["tree"], "the copy is recognized");
}
