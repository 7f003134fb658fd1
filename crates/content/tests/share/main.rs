//! Integration tests of file sharing between members on the loopback interface.
#![allow(clippy::unwrap_used, clippy::panic)]

mod folders;
mod legacy;
mod versions;

use std::fs;
use std::io::{Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use peerchannel::Mesh;
use peerchannel_content::{ContentEvent, ContentOptions, Contents};
use tempfile::TempDir;
use tokio::time::timeout;

/// Timeout after which a test counts as hung. It is five times the duration of the slowest test step on a
/// busy machine.
const HANG: Duration = Duration::from_secs(100);

struct Member {
    mesh: Mesh,
    folder: TempDir,
    contents: Contents,
}

impl Member {
    async fn join(name: &str, at: &str, options: impl FnOnce(&Path) -> ContentOptions) -> Self {
        let mesh = Mesh::join("share").open().name(name).listen(([127, 0, 0, 1], 0).into()).resolver(at);
        let (mesh, folder) = (mesh.await.unwrap(), tempfile::tempdir().unwrap());
        let contents = Contents::new(mesh.channel("files"), options(folder.path()));
        Self { mesh, folder, contents }
    }

    async fn receiving(name: &str, at: &str) -> Self {
        Self::join(name, at, |folder| ContentOptions::receive_into(folder)).await
    }

    fn at(&self) -> String {
        format!("static:{}", self.mesh.local_address())
    }

    fn file(&self, name: &str, size: usize) -> (PathBuf, Vec<u8>) {
        let bytes: Vec<u8> = (0..size).map(|n| (n * 37 % 253) as u8).collect();
        let path = self.folder.path().join(name);
        fs::write(&path, &bytes).unwrap();
        (path, bytes)
    }

    async fn wait<T>(&mut self, what: &str, found: impl Fn(ContentEvent) -> Option<T>) -> T {
        let search = async {
            loop {
                if let Some(found) = found(self.contents.next().await.unwrap()) {
                    return found;
                }
            }
        };
        timeout(HANG, search).await.unwrap_or_else(|_| panic!("waited in vain for {what}"))
    }

    async fn received(&mut self) -> PathBuf {
        let received = |event| match event {
            ContentEvent::Received { path, .. } => Some(path),
            ContentEvent::Failed { why, .. } => panic!("{why}"),
            _ => None,
        };
        self.wait("a file", received).await
    }
}

const NOWHERE: &str = "static:127.0.0.1:9";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn late_joiner_receives_a_file_after_its_sender_has_left() {
    let mut ann = Member::join("ann", NOWHERE, |_| ContentOptions::default()).await;
    let mut bob = Member::receiving("bob", &ann.at()).await;
    let mut cy = Member::receiving("cy", &ann.at()).await;
    bob.mesh.wait_online().await.unwrap();
    let (path, bytes) = ann.file("a film.bin", 5_000_000);
    let info = ann.contents.offer(path).await.unwrap();
    for member in [&mut bob, &mut cy] {
        let path = member.received().await;
        assert_eq!(path.file_name().unwrap(), "a film.bin");
        assert!(fs::read(path).unwrap() == bytes);
    }
    for _ in 0..2 {
        let has = |event| matches!(event, ContentEvent::Has { id, .. } if id == info.id).then_some(());
        ann.wait("news of a member that has it", has).await;
    }

    // Another member offers the same content.
    let (again, _) = bob.file("again.bin", 5_000_000);
    bob.contents.offer(again).await.unwrap();
    let has = |event| matches!(event, ContentEvent::Has { id, .. } if id == info.id).then_some(());
    bob.wait("news that others have it already", has).await;

    // Dan joins after the original sender has left, and learns of the file from a repeated offer.
    drop(ann.contents);
    ann.mesh.leave().await;
    let mut dan = Member::receiving("dan", &bob.at()).await;
    let offered = |event| matches!(event, ContentEvent::Offered { .. }).then_some(());
    dan.wait("an offer", offered).await;
    assert!(fs::read(dan.received().await).unwrap() == bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn direct_offer_reaches_only_its_recipient() {
    let mut ann = Member::join("ann", NOWHERE, |_| ContentOptions::default()).await;
    let mut bob = Member::receiving("bob", &ann.at()).await;
    let cy = Member::receiving("cy", &ann.at()).await;
    ann.mesh.wait_members().await.unwrap();
    let (path, bytes) = ann.file("letter", 700_000);
    ann.contents.offer_to(bob.mesh.node_id(), path).await.unwrap();
    assert!(fs::read(bob.received().await).unwrap() == bytes);
    let has = |event| if let ContentEvent::Has { member, .. } = event { Some(member) } else { None };
    assert_eq!(ann.wait("news that he has it", has).await, bob.mesh.node_id());
    assert_eq!(fs::read_dir(cy.folder.path()).unwrap().count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn error_for_an_oversized_or_missing_file_states_the_cause() {
    let ann = Member::join("ann", NOWHERE, |_| ContentOptions::default()).await;
    let small = |folder: &Path| {
        let mut options = ContentOptions::receive_into(folder);
        options.size_max = 1000;
        options
    };
    let mut bob = Member::join("bob", &ann.at(), small).await;
    ann.contents.offer(ann.file("big", 1001).0).await.unwrap();
    let why = |event| if let ContentEvent::Failed { why, .. } = event { Some(why) } else { None };
    assert_eq!(bob.wait("a refusal", why).await, "it has 1001 bytes, the limit is 1000");
    let error = ann.contents.offer(ann.folder.path().join("nothing")).await.unwrap_err();
    assert!(error.to_string().contains("nothing: "), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn offer_fails_if_the_file_changes() {
    const SIZE: u64 = 16 << 20;
    for (truncated, private) in [(false, false), (true, false), (false, true)] {
        let mut ann = Member::join("ann", NOWHERE, |_| ContentOptions::default()).await;
        let bob = Member::receiving("bob", &ann.at()).await;
        let (path, _) = ann.file("draft", SIZE as usize);
        let mut file = fs::File::options().write(true).open(&path).unwrap();
        if private {
            ann.contents.offer_to(bob.mesh.node_id(), path).await.unwrap();
        } else {
            ann.contents.offer(path).await.unwrap();
        }
        // Change the end of the file immediately, before any receiver has fetched it.
        if truncated {
            file.set_len(SIZE - 1).unwrap();
        } else {
            file.seek(SeekFrom::End(-1)).unwrap();
            file.write_all(b"!").unwrap();
        }
        let why = |event| match event {
            ContentEvent::Failed { why, .. } => Some(why),
            ContentEvent::Has { .. } => panic!("nobody can have it"),
            _ => None,
        };
        let why = ann.wait("the news", why).await;
        assert!(why.contains("changed after it was offered"), "{why}");
    }
}

async fn pair() -> (Member, Member) {
    let ann = Member::join("ann", NOWHERE, |_| ContentOptions::default()).await;
    let bob = Member::receiving("bob", &ann.at()).await;
    ann.mesh.wait_online().await.unwrap();
    (ann, bob)
}

async fn confirmed(sender: &mut Member) {
    sender.wait("a receipt", |event| matches!(event, ContentEvent::Has { .. }).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn file_is_on_disk_whenever_a_repeated_offer_is_confirmed() {
    for (private, size) in [(true, 300_000), (true, 0), (false, 300_000), (false, 0)] {
        let (mut ann, bob) = pair().await;
        let inbox = bob.folder.path();
        let mut check = async |name: &str, stored: &str| {
            let (path, bytes) = ann.file(name, size);
            if private {
                ann.contents.offer_to(bob.mesh.node_id(), path).await.unwrap();
            } else {
                ann.contents.offer(path).await.unwrap();
            }
            confirmed(&mut ann).await;
            assert!(fs::read(inbox.join(stored)).ok() == Some(bytes), "{stored}, {private}, {size}");
        };
        check("monday", "monday").await;
        check("tuesday", "tuesday").await;
        fs::remove_file(inbox.join("monday")).unwrap();
        check("monday", "monday").await;
        fs::write(inbox.join("monday"), vec![1; size.max(1)]).unwrap();
        check("monday", "monday (2)").await;
        check("monday", "monday (2)").await;
        assert_eq!(fs::read_dir(inbox).unwrap().count(), 3, "an intact copy is not stored again");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_offers_of_the_same_bytes_are_all_stored() {
    let (mut ann, bob) = pair().await;
    for name in ["a", "b", "c"] {
        ann.contents.offer(ann.file(name, 600_000).0).await.unwrap();
    }
    ann.contents.offer_to(bob.mesh.node_id(), ann.file("d", 600_000).0).await.unwrap();
    for _ in 0..4 {
        confirmed(&mut ann).await;
    }
    assert!(["a", "b", "c", "d"].iter().all(|name| bob.folder.path().join(name).exists()));
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn received_file_has_no_open_handle() {
    let (ann, mut bob) = pair().await;
    ann.contents.offer(ann.file("a", 100).0).await.unwrap();
    let path = bob.received().await.canonicalize().unwrap();
    let mut open = fs::read_dir("/proc/self/fd").unwrap().flatten().flat_map(|fd| fs::read_link(fd.path()));
    assert!(!open.any(|target| target == path));
}
