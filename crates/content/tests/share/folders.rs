//! Tests of folder transfers, and of offers from a mock sender that does not sanitize file names.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use peerchannel::{Incoming, Mesh, Subscription};
use peerchannel_content::{ContentEvent, ContentOptions};
use prost::Message;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::{HANG, Member, NOWHERE, confirmed};

#[derive(Clone, PartialEq, Message)]
struct Frame {
    #[prost(message, optional, tag = "2")]
    file: Option<Offer>,
    #[prost(bytes = "vec", optional, tag = "3")]
    pieces: Option<Vec<u8>>,
    #[prost(uint64, optional, tag = "5")]
    want: Option<u64>,
    #[prost(message, optional, tag = "6")]
    piece: Option<Piece>,
    #[prost(message, optional, tag = "9")]
    folder: Option<Offer>,
}

#[derive(Clone, PartialEq, Message)]
struct Offer {
    #[prost(bytes = "vec", tag = "1")]
    id: Vec<u8>,
    #[prost(uint64, tag = "2")]
    size: u64,
    #[prost(string, tag = "3")]
    name: String,
    #[prost(fixed64, tag = "4")]
    offer: u64,
    #[prost(sint64, tag = "5")]
    modified: i64,
    #[prost(uint32, optional, tag = "7")]
    mode: Option<u32>,
    #[prost(sint64, optional, tag = "9")]
    offered: Option<i64>,
    #[prost(bool, tag = "10")]
    superseded: bool,
}

#[derive(Clone, PartialEq, Message)]
struct Piece {
    #[prost(bytes = "vec", tag = "2")]
    encoded: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct Entry {
    #[prost(uint32, tag = "1")]
    parent: u32,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(uint32, tag = "3")]
    kind: u32,
    #[prost(uint64, tag = "4")]
    size: u64,
    #[prost(string, optional, tag = "7")]
    link: Option<String>,
}

fn file(parent: u32, name: &str) -> Entry {
    Entry { parent, name: name.into(), kind: 0, size: 1, link: None }
}

fn subfolder(parent: u32, name: &str) -> Entry {
    Entry { parent, name: name.into(), kind: 1, size: 0, link: None }
}

fn link(parent: u32, name: &str, target: &str) -> Entry {
    Entry { size: target.len() as u64, link: Some(target.into()), ..file(parent, name) }
}

/// Encodes a folder object in which the n-th file holds the byte n.
fn pack(entries: &[Entry]) -> Vec<u8> {
    let index: Vec<u8> = entries.iter().flat_map(Message::encode_length_delimited_to_vec).collect();
    let files = entries.iter().filter(|entry| entry.kind == 0).enumerate();
    let content =
        files.flat_map(|(n, file)| file.link.clone().map_or_else(|| vec![n as u8], String::into_bytes));
    (index.len() as u32).to_be_bytes().into_iter().chain(index).chain(content).collect()
}

fn options(folder: &Path) -> ContentOptions {
    let mut options = ContentOptions::receive_into(folder);
    options.accept_folders = true;
    options
}

/// A mock sender, and a receiver whose inbox is `a/inbox` in its temporary folder.
struct Pair {
    mock: Mesh,
    receiver: Member,
    inbox: PathBuf,
}

impl Pair {
    async fn new(size_max: u64) -> Self {
        Self::with(|options| options.size_max = size_max).await
    }

    async fn with(change: impl FnOnce(&mut ContentOptions)) -> Self {
        let limited = |folder: &Path| {
            let mut options = options(&folder.join("a/inbox"));
            change(&mut options);
            options
        };
        let receiver = Member::join("bob", NOWHERE, limited).await;
        let inbox = receiver.folder.path().join("a/inbox");
        fs::create_dir_all(&inbox).unwrap();
        let mock = Mesh::join("share").open().listen(([127, 0, 0, 1], 0).into()).resolver(receiver.at());
        let mock = mock.await.unwrap();
        mock.wait_members().await.unwrap();
        Self { mock, receiver, inbox }
    }

    async fn send_file(&mut self, name: &str, bytes: &[u8]) -> Result<PathBuf, String> {
        self.send(Frame { file: Some(offer(name, bytes)), ..Frame::default() }, bytes).await
    }

    async fn send_folder(&mut self, name: &str, bytes: &[u8]) -> Result<PathBuf, String> {
        self.send(Frame { folder: Some(offer(name, bytes)), ..Frame::default() }, bytes).await
    }

    /// Serves an object of one piece, which needs no proof.
    async fn send(&mut self, offer: Frame, bytes: &[u8]) -> Result<PathBuf, String> {
        let channel = self.mock.channel("files");
        let mut stream =
            timeout(HANG, channel.open_stream(self.receiver.mesh.node_id())).await.unwrap().unwrap();
        let framed =
            |frame: Frame| [&(frame.encoded_len() as u32).to_be_bytes()[..], &frame.encode_to_vec()].concat();
        let start = [framed(offer), framed(Frame { pieces: Some(vec![1]), ..Frame::default() })].concat();
        let piece = framed(Frame { piece: Some(Piece { encoded: bytes.to_vec() }), ..Frame::default() });
        let serve = async move {
            stream.write_all(&start).await?;
            let mut wanted = vec![0; stream.read_u32().await? as usize];
            stream.read_exact(&mut wanted).await?;
            stream.write_all(&piece).await?;
            // Wait for the receipt or the end of the stream.
            stream.read_u32().await
        };
        let outcome = self.receiver.wait("the outcome", |event| match event {
            ContentEvent::Received { path, .. } => Some(Ok(path)),
            ContentEvent::Failed { why, .. } => Some(Err(why)),
            ContentEvent::Superseded { .. } => Some(Err("superseded".into())),
            _ => None,
        });
        tokio::join!(timeout(HANG, serve), outcome).1
    }

    fn outside(&self) -> BTreeSet<PathBuf> {
        let mut paths = list(self.receiver.folder.path());
        paths.retain(|path| !path.starts_with("a/inbox") && path != Path::new("a"));
        paths
    }
}

fn offer(name: &str, bytes: &[u8]) -> Offer {
    let id = bao_tree::blake3::hash(bytes).as_bytes().to_vec();
    Offer {
        id,
        size: bytes.len() as u64,
        name: name.into(),
        offer: rand::random(),
        modified: i64::MIN,
        ..Offer::default()
    }
}

fn list(root: &Path) -> BTreeSet<PathBuf> {
    let entries = walkdir::WalkDir::new(root).min_depth(1).into_iter();
    entries.map(|entry| entry.unwrap().path().strip_prefix(root).unwrap().to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn offered_name_cannot_escape_the_inbox() {
    let mut pair = Pair::new(1 << 20).await;
    let absolute = pair.receiver.folder.path().join("absolute");
    let names = [
        "../x",
        "../../x",
        absolute.to_str().unwrap(),
        "..\\x",
        "C:\\x",
        "C:x",
        "..",
        ".",
        "",
        "NUL",
        ".ssh",
    ];
    for (number, name) in names.into_iter().enumerate() {
        let stored_file = pair.send_file(name, &[number as u8]).await.unwrap();
        let stored_folder = pair.send_folder(name, &pack(&[file(0, &number.to_string())])).await.unwrap();
        for path in [stored_file, stored_folder] {
            assert_eq!(path.parent(), Some(&*pair.inbox), "{name}");
            let stored = path.file_name().unwrap().to_str().unwrap();
            assert!(!stored.starts_with(['.', 'N']) && !stored.contains([':', '\\']), "{stored}");
        }
    }
    assert_eq!(fs::read_dir(&pair.inbox).unwrap().count(), 2 * names.len());
    assert_eq!(pair.outside(), BTreeSet::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_folder_is_refused_and_leaves_no_files() {
    let mut pair = Pair::new(1 << 20).await;
    let absolute = pair.receiver.folder.path().join("absolute").to_str().unwrap().replace('\\', "/");
    let bad_names = ["../../x", "..", ".", "", "a/b", "a\0b", &absolute];
    let mut cases = bad_names.map(|name| (pack(&[file(0, "ok"), file(0, name)]), "not a file name")).to_vec();
    let deep: Vec<Entry> = (0..300).map(|parent| subfolder(parent, "d")).collect();
    let many: Vec<Entry> = (0..1025).map(|number| subfolder(0, &number.to_string())).collect();
    cases.extend([
        (pack(&[subfolder(0, ".."), subfolder(1, ".."), file(2, "x")]), "not a file name"),
        (pack(&[file(0, "a"), file(1, "b")]), "not an earlier folder"),
        (pack(&[subfolder(1, "itself")]), "not an earlier folder"),
        (pack(&[Entry { kind: 2, ..subfolder(0, "link") }]), "neither a file nor a folder"),
        (pack(&[Entry { size: u64::MAX, ..file(0, "a") }]), "do not add up"),
        (pack(&[Entry { size: 0, ..file(0, "a") }]), "do not add up"),
        (pack(&[link(0, "a", "..")]), "may lead outside"),
        (pack(&[link(0, "a", &absolute)]), "may lead outside"),
        (pack(&[link(0, "root", "."), link(0, "a", "root/..")]), "may lead outside"),
        (pack(&[subfolder(0, "d"), link(1, "up", ".."), link(1, "a", "up/../x")]), "may lead outside"),
        (pack(&[subfolder(0, "d"), link(0, "a", "d"), file(2, "through")]), "not an earlier folder"),
        (pack(&[Entry { link: Some("a".into()), ..subfolder(0, "d") }]), "do not add up"),
        (pack(&deep), "too deeply"),
        (pack(&many), "more than 1024 entries"),
        (vec![0xff; 9], "index is too long"),
        (vec![0, 0, 0, 2, 9, 9], "malformed"),
        (vec![1], "no index"),
    ]);
    for (object, reason) in cases {
        let why = pair.send_folder("tree", &object).await.unwrap_err();
        assert!(why.contains(reason), "{why}");
        assert_eq!((list(&pair.inbox), pair.outside()), Default::default(), "{why}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn odd_and_colliding_names_in_a_folder_each_get_a_file() {
    let mut pair = Pair::new(1 << 20).await;
    let long = "x".repeat(300);
    let mut names = vec!["..\\..\\x", "C:\\x", "C:x", "nul", "COM1.txt", "a:b", ".. ", "Readme", "README"];
    names.extend(["caf\u{e9}", "cafe\u{301}", "a\u{1b}", "a\n", &long, &long[1..], "sub"]);
    names.extend(["same"; 30]);
    let mut entries = vec![subfolder(0, "sub")];
    entries.extend(names.iter().map(|name| file(0, name)));
    let stored = pair.send_folder("tree", &pack(&entries)).await.unwrap();
    let mut contents: Vec<u8> =
        list(&stored).iter().flat_map(|name| fs::read(stored.join(name))).flatten().collect();
    contents.sort_unstable();
    assert!(contents.iter().copied().eq(0..names.len() as u8), "{:?}", list(&stored));
    assert_eq!(fs::read_dir(&stored).unwrap().count(), entries.len());
    assert_eq!((fs::read_dir(&pair.inbox).unwrap().count(), pair.outside()), (1, BTreeSet::new()));
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
async fn existing_folders_and_symlinks_are_not_written_to() {
    use std::os::unix::fs::symlink;

    let mut pair = Pair::new(1 << 20).await;
    let (inbox, elsewhere) = (pair.inbox.clone(), pair.receiver.folder.path().join("elsewhere"));
    let object = pack(&[subfolder(0, ".git"), subfolder(1, "hooks"), file(2, "pre-commit")]);
    fs::create_dir(&elsewhere).unwrap();
    fs::create_dir_all(inbox.join("repo/.git/hooks")).unwrap();
    fs::create_dir(inbox.join("repo (2)")).unwrap();
    symlink(&elsewhere, inbox.join("repo (3)")).unwrap();
    symlink(elsewhere.join("dangling"), inbox.join("repo (4)")).unwrap();
    let staging = format!(".{}-{}.tree", bao_tree::blake3::hash(&object), object.len());
    symlink(&elsewhere, inbox.join(staging)).unwrap();

    assert_eq!(pair.send_folder("repo", &object).await, Ok(inbox.join("repo (5)")));
    assert_eq!(pair.send_file("repo", b"x").await, Ok(inbox.join("repo (6)")));
    assert!(inbox.join("repo (5)/.git/hooks/pre-commit").is_file());
    for untouched in [inbox.join("repo/.git/hooks"), inbox.join("repo (2)"), elsewhere] {
        assert_eq!(list(&untouched), BTreeSet::new());
    }
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
async fn entry_with_the_name_of_a_link_is_not_written_through_it() {
    let mut pair = Pair::new(1 << 20).await;
    let entries = [link(0, "a", "target"), file(0, "a"), link(0, "b", "."), subfolder(0, "b"), file(4, "c")];
    let stored = pair.send_folder("tree", &pack(&entries)).await.unwrap();
    assert_eq!(list(&stored), ["a", "a (2)", "b", "b (2)", "b (2)/c"].map(PathBuf::from).into());
    assert_eq!(fs::read_link(stored.join("a")).unwrap(), Path::new("target"));
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
async fn offered_setuid_setgid_and_sticky_bits_are_ignored() {
    use std::os::unix::fs::MetadataExt as _;

    let mut pair = Pair::new(1 << 20).await;
    let file = Some(Offer { mode: Some(0o7700), ..offer("tool", b"x") });
    let stored = pair.send(Frame { file, ..Frame::default() }, b"x").await.unwrap();
    assert_eq!(fs::metadata(stored).unwrap().mode() & 0o7777, 0o700);
}

#[tokio::test(flavor = "multi_thread")]
async fn replacing_receiver_declines_older_and_postdated_offers() {
    let mut pair = Pair::with(|options| options.replace = true).await;
    for (content, offered, superseded, refusal, held) in [
        ("b", Some(20), false, None, "b"),
        ("a", Some(10), false, Some("superseded"), "b"),
        ("a", None, false, Some("superseded"), "b"),
        ("c", Some(i64::MAX), false, Some("more than a day ahead"), "b"),
        ("c", Some(25), true, Some("superseded"), "b"),
        ("a", Some(30), false, None, "a"),
    ] {
        let file = Some(Offer { offered, superseded, ..offer("app", content.as_bytes()) });
        match (pair.send(Frame { file, ..Frame::default() }, content.as_bytes()).await, refusal) {
            (Ok(_), None) => {}
            (Err(why), Some(refusal)) if why.contains(refusal) => {}
            other => panic!("{content} at {offered:?}: {other:?}"),
        }
        assert_eq!(fs::read_to_string(pair.inbox.join("app")).unwrap(), held);
    }
}

/// Returns the time that is `hours` from now, in nanoseconds since the Unix epoch.
fn in_hours(hours: u64) -> i64 {
    let time = SystemTime::now() + Duration::from_hours(hours);
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_nanos().try_into().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn future_modification_time_does_not_outrank_a_dated_offer() {
    let mut pair = Pair::with(|options| options.replace = true).await;
    let file = Some(Offer { offered: Some(in_hours(0)), ..offer("app", b"new") });
    pair.send(Frame { file, ..Frame::default() }, b"new").await.unwrap();
    let file = Some(Offer { modified: in_hours(2), ..offer("app", b"old") });
    assert_eq!(pair.send(Frame { file, ..Frame::default() }, b"old").await, Err("superseded".into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn folder_is_replaced_only_if_it_was_received() {
    let mut pair = Pair::with(|options| options.replace = true).await;
    // The record of a file does not cover a folder that later takes its name.
    fs::remove_file(pair.send_file("former", b"x").await.unwrap()).unwrap();
    for name in ["local", "former"] {
        fs::create_dir_all(pair.inbox.join(name).join("work")).unwrap();
        let file = Some(Offer { offered: Some(1), ..offer(name, b"y") });
        let why = pair.send(Frame { file, ..Frame::default() }, b"y").await.unwrap_err();
        assert!(why.contains("would replace a local folder"), "{why}");
        assert!(pair.inbox.join(name).join("work").exists());
    }
    assert_eq!(fs::read_dir(&pair.inbox).unwrap().count(), 3, "the folders and the records");
}

/// A notice in the channel, reduced to the offer of a file.
#[derive(Clone, PartialEq, Message)]
struct Notice {
    #[prost(message, optional, tag = "1")]
    file: Option<Offer>,
}

async fn next_offer(notices: &mut Subscription) -> Offer {
    let search = async {
        loop {
            if let Incoming::Message(message) = notices.next().await.unwrap()
                && !message.own
                && let Some(offer) = Notice::decode(message.payload).unwrap().file
            {
                return offer;
            }
        }
    };
    timeout(HANG, search).await.unwrap()
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
async fn offers_that_version_0_2_0_relays_keep_their_order_and_stay_private() {
    use std::os::unix::fs::PermissionsExt as _;

    let source = Pair::new(0).await;
    let (ann, mut notices) = (&source.receiver, source.mock.channel("files").subscribe());
    let mut relayed = Vec::new();
    for (size, hours) in [(1, 2), (2, 0)] {
        let (path, bytes) = ann.file("key", size);
        let file = fs::File::open(&path).unwrap();
        file.set_modified(SystemTime::now() + Duration::from_hours(hours)).unwrap();
        file.set_permissions(fs::Permissions::from_mode(0o600)).unwrap();
        ann.contents.offer(path).await.unwrap();
        let mut offer = next_offer(&mut notices).await;
        if offer.size != size as u64 {
            offer = next_offer(&mut notices).await;
        }
        let file = Some(Offer { mode: None, offered: None, superseded: false, ..offer });
        relayed.push((Frame { file, ..Frame::default() }, bytes));
    }
    let mut late = Pair::with(|options| options.replace = true).await;
    let mut outcomes = Vec::new();
    for (frame, bytes) in relayed.into_iter().rev() {
        let stored = late.send(frame, &bytes).await;
        outcomes.push(stored.map(|path| fs::metadata(path).unwrap().permissions().mode() & 0o777));
    }
    assert_eq!(outcomes, [Ok(0o600), Err("superseded".into())]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn relay_does_not_let_a_postdated_offer_supersede_a_later_one() {
    let mut pair = Pair::new(100).await;
    let channel = pair.mock.channel("files");
    let mut notices = channel.subscribe();
    for (name, content, hours) in [("app", "a", 72), ("app (2)", "bb", 0)] {
        // The receiver finds this copy, so the mock need not serve it.
        fs::write(pair.inbox.join(name), content).unwrap();
        let file = Some(Offer { offered: Some(in_hours(hours)), ..offer("app", content.as_bytes()) });
        channel.publish(Notice { file }.encode_to_vec()).await.unwrap();
        pair.receiver.received().await;
    }
    let relayed = [next_offer(&mut notices).await, next_offer(&mut notices).await];
    assert_eq!(relayed.map(|offer| (offer.size, offer.superseded)), [(1, true), (2, false)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn newer_version_ends_the_download_of_an_older_one() {
    let mut pair = Pair::with(|options| options.replace = true).await;
    let old = Frame { file: Some(Offer { offered: Some(1), ..offer("app", b"old") }), ..Frame::default() };
    let mut silent = pair.mock.channel("files").open_stream(pair.receiver.mesh.node_id()).await.unwrap();
    silent.write_u32(old.encoded_len() as u32).await.unwrap();
    silent.write_all(&old.encode_to_vec()).await.unwrap();
    pair.receiver.wait("an offer", |event| matches!(event, ContentEvent::Offered { .. }).then_some(())).await;

    let file = Some(Offer { offered: Some(2), ..offer("app", b"new") });
    // The two outcomes may be reported in either order.
    if pair.send(Frame { file, ..Frame::default() }, b"new").await.is_ok() {
        let superseded = |event| matches!(event, ContentEvent::Superseded { .. }).then_some(());
        pair.receiver.wait("the end of the old download", superseded).await;
    }
    assert_eq!(fs::read(pair.inbox.join("app")).unwrap(), b"new");
    assert_eq!(fs::read_dir(&pair.inbox).unwrap().count(), 2, "the file and the records");
}

#[tokio::test(flavor = "multi_thread")]
async fn size_limit_applies_to_whole_folder() {
    let mut pair = Pair::new(100).await;
    let entries: Vec<Entry> = (0..101).map(|number| file(0, &number.to_string())).collect();
    assert!(pair.send_folder("tree", &pack(&entries)).await.unwrap_err().ends_with("the limit is 100"));
    assert_eq!(list(&pair.inbox), BTreeSet::new());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn folder_is_relayed_only_to_members_that_accept_folders() {
    let mut ann = Member::join("ann", NOWHERE, |_| ContentOptions::default()).await;
    let mut bob = Member::join("bob", &ann.at(), options).await;
    let root = ann.folder.path().join("album");
    fs::create_dir_all(root.join("empty")).unwrap();
    let (_, bytes) = ann.file("album/picture", 700_000);
    for _ in 0..2 {
        ann.contents.offer(&root).await.unwrap();
        confirmed(&mut ann).await;
    }
    assert_eq!(list(&bob.received().await), list(&root));
    assert_eq!(fs::read_dir(bob.folder.path()).unwrap().count(), 1);

    drop(ann.contents);
    ann.mesh.leave().await;
    let mut cy = Member::join("cy", &bob.at(), options).await;
    let mut dan = Member::receiving("dan", &bob.at()).await;
    assert!(fs::read(cy.received().await.join("picture")).unwrap() == bytes);
    let why = |event| if let ContentEvent::Failed { why, .. } = event { Some(why) } else { None };
    assert!(dan.wait("a refusal", why).await.contains("accepts only files"));
    assert_eq!(list(dan.folder.path()), BTreeSet::new());
}
