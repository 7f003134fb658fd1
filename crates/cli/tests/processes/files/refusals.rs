//! End-to-end tests of file receivers that cannot store an offered folder, and of two receivers that use the
//! same `--dir`.

use std::fs;

use super::{TRANSFER_LIMIT, at, at_open, folder, open_seed, start_sender, take};
use crate::common::{Place, run};

fn many_files(place: &Place, count: usize) -> String {
    let root = folder(place, "many");
    (0..count).for_each(|number| fs::write(format!("{root}/{number}"), "x").unwrap());
    root
}

#[test]
fn sender_reports_that_a_receiver_declined_an_oversized_folder() {
    let (place, first) = (Place::open(), open_seed());
    let root = many_files(&place, 1025);
    let args = ["receive-files", "m", "--name", "bob", "--max-size", "1MB", "--dir", &folder(&place, "bob")];
    let _bob = at_open("bob", &first.addr(), &args);
    let refusal = "bob declined many/: it exceeds that member's size limit";
    let direct = at(&place, &first.addr(), &["send-file", "m", &root, "--to", "bob", "--timeout", "90s"]);
    run(direct, "", TRANSFER_LIMIT).expect(1, &[refusal, "declined by bob: 0 of 1 members have it"]);

    let mut sender = start_sender(&first.addr(), root.as_ref(), "1");
    sender.wait_stderr(refusal, TRANSFER_LIMIT);
    let _cy = take(&first.addr(), "cy", &folder(&place, "cy"));
    assert!(sender.wait_end(TRANSFER_LIMIT).0.success(), "{}", sender.stderr());
}

#[test]
fn two_receivers_can_download_into_the_same_folder() {
    let (place, first) = (Place::open(), open_seed());
    let (root, inbox) = (many_files(&place, 300), folder(&place, "inbox"));
    let receivers = ["ann", "bob"].map(|name| take(&first.addr(), name, &inbox));
    for name in ["ann", "bob"] {
        first.wait_from(0, "member_up", TRANSFER_LIMIT, |event| event["name"] == name);
    }
    let mut sender = start_sender(&first.addr(), root.as_ref(), "2");
    for mut receiver in receivers {
        assert!(receiver.wait_end(TRANSFER_LIMIT).0.success(), "{}", receiver.stderr());
        assert!(!receiver.stderr().contains("is declined"), "{}", receiver.stderr());
        assert_eq!(fs::read_dir(format!("{inbox}/many")).unwrap().count(), 300);
    }
    assert!(sender.wait_end(TRANSFER_LIMIT).0.success(), "{}", sender.stderr());
    assert_eq!(fs::read_dir(inbox).unwrap().count(), 1, "nothing else is left");
}

#[cfg(target_os = "linux")]
mod full_disk {
    use super::*;
    use crate::common::namespaces::unshare;
    use crate::common::{Proc, skip};
    use crate::files::{film, part};

    /// Starts a receiver whose `--dir` has 3 MiB free. Returns it with the path at which this process sees that folder.
    fn receiver_with_small_disk(place: &Place, address: &str) -> Option<(Proc, String)> {
        let Some(mut mounted) = unshare(&["--mount"]) else {
            skip("a full disk", "no mount namespaces");
            return None;
        };
        let inbox = folder(place, "inbox");
        let receiver = at(place, address, &["receive-files", "m", "--name", "bob", "--dir", &inbox]);
        let script =
            "mount -t tmpfs -o size=4m none \"$0\" && head -c 1M /dev/zero >\"$0/other\" && exec \"$@\"";
        mounted.args(["sh", "-c", script, &inbox]);
        mounted.arg(receiver.get_program()).args(receiver.get_args());
        let mut bob = Proc::start_unread("bob", mounted);
        bob.expect_text();
        let inbox = format!("/proc/{}/root{inbox}", bob.pid());
        Some((bob, inbox))
    }

    #[test]
    fn receiver_keeps_download_if_disk_fills_while_unpacking() {
        let (place, first) = (Place::open(), open_seed());
        let Some((bob, inbox)) = receiver_with_small_disk(&place, &first.addr()) else { return };
        let root = folder(&place, "big");
        fs::write(format!("{root}/file"), vec![1; 2 << 20]).unwrap();
        let send = at(&place, &first.addr(), &["send-file", "m", &root, "--to", "bob", "--timeout", "90s"]);
        run(send, "", TRANSFER_LIMIT).expect(1, &["bob declined big/: that member's disk is full"]);
        bob.wait_stderr("is declined", TRANSFER_LIMIT);
        assert_eq!(bob.stderr().matches("is declined").count(), 1, "{}", bob.stderr());
        let part = part(&inbox).unwrap();
        assert!(
            fs::read(&part).unwrap().ends_with(&vec![1; 2 << 20]) && part.with_extension("notes").exists()
        );
    }

    #[test]
    fn file_that_does_not_fit_is_declined_before_the_transfer() {
        let (place, first) = (Place::open(), open_seed());
        let Some((bob, inbox)) = receiver_with_small_disk(&place, &first.addr()) else { return };
        let file = film(&place, 5 << 20).0;
        let args = ["send-file", "m", file.to_str().unwrap(), "--to", "bob", "--timeout", "90s"];
        let sent = run(at(&place, &first.addr(), &args), "", TRANSFER_LIMIT);
        sent.expect(1, &["bob declined film.bin: that member's disk is full"]);
        bob.wait_stderr("it needs 5242880 bytes", TRANSFER_LIMIT);
        assert_eq!(fs::read_dir(inbox).unwrap().count(), 1, "nothing of it is left");
    }
}
