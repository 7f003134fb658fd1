//! Tests of several versions of one name.

use std::fs;
use std::path::Path;
use std::time::SystemTime;

use peerchannel_content::{ContentEvent, ContentOptions, Source};

use super::{Member, NOWHERE};

/// The sizes of the versions, oldest first. The oldest takes longest to download.
const SIZES: [usize; 4] = [3_000_000, 3, 1, 2];

fn replacing(folder: &Path) -> ContentOptions {
    let mut options = ContentOptions::receive_into(folder);
    (options.replace, options.accept_folders) = (true, true);
    options
}

async fn sender_of_all_versions() -> Member {
    let ann = Member::join("ann", NOWHERE, |_| ContentOptions::default()).await;
    for size in SIZES {
        fs::create_dir(ann.folder.path().join(size.to_string())).unwrap();
        ann.contents.offer(ann.file(&format!("{size}/app"), size).0).await.unwrap();
    }
    ann
}

#[tokio::test(flavor = "multi_thread")]
async fn late_receiver_numbers_versions_oldest_first() {
    let ann = sender_of_all_versions().await;
    let mut bob = Member::receiving("bob", &ann.at()).await;
    for (name, size) in ["app", "app (2)", "app (3)", "app (4)"].into_iter().zip(SIZES) {
        let path = bob.received().await;
        assert_eq!((fs::read(&path).unwrap().len(), path), (size, bob.folder.path().join(name)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn late_replacing_receiver_ends_with_the_newest_version() {
    let ann = sender_of_all_versions().await;
    let mut bob = Member::join("bob", &ann.at(), replacing).await;
    let outcome = |event| match event {
        ContentEvent::Received { info, .. } | ContentEvent::Superseded { info } => Some(info.size),
        ContentEvent::Failed { why, .. } => panic!("{why}"),
        _ => None,
    };
    for _ in SIZES {
        bob.wait("an outcome", outcome).await;
    }
    assert_eq!(fs::read(bob.folder.path().join("app")).unwrap().len(), 2);
    assert_eq!(fs::read_dir(bob.folder.path()).unwrap().count(), 2, "the file and the records");
}

#[tokio::test(flavor = "multi_thread")]
async fn members_that_send_from_their_download_folders_converge() {
    let ann = Member::join("ann", NOWHERE, replacing).await;
    ann.contents.offer(ann.file("app", 1).0).await.unwrap();
    // Bob's offer is the later one, and he learns of Ann's when she repeats it.
    let (mut ann, mut bob) = (ann, Member::join("bob", NOWHERE, replacing).await);
    bob.contents.offer(bob.file("app", 2).0).await.unwrap();
    let _bridge = Member::join("cy", &format!("{},{}", ann.at(), bob.mesh.local_address()), |_| {
        ContentOptions::default()
    })
    .await;
    ann.received().await;
    let outcome = |event| matches!(event, ContentEvent::Received { .. } | ContentEvent::Superseded { .. });
    bob.wait("the outcome of Ann's offer", |event| outcome(event).then_some(())).await;
    assert_eq!([ann, bob].map(|member| fs::read(member.folder.path().join("app")).unwrap().len()), [2, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_name_replaces_only_its_own_versions() {
    let ann = Member::join("ann", NOWHERE, |_| ContentOptions::default()).await;
    let mut bob = Member::join("bob", &ann.at(), replacing).await;
    bob.file("local", 9);
    for (size, (name, stored, held)) in (1..).zip([
        (".local", "local", 9),
        (".env", "env", 2),
        (".env", "env", 3),
        ("-env", "env", 3),
        ("env", "env", 5),
        (".env", "env", 5),
    ]) {
        ann.contents.offer_to(bob.mesh.node_id(), ann.file(name, size).0).await.unwrap();
        let outcome = |event| match event {
            ContentEvent::Received { .. } => Some(true),
            ContentEvent::Failed { .. } => Some(false),
            _ => None,
        };
        assert_eq!(bob.wait("an outcome", outcome).await, held == size, "{name}, {size}");
        assert_eq!(fs::read(bob.folder.path().join(stored)).unwrap().len(), held, "{name}, {size}");
    }
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn replaced_folder_is_never_missing() {
    use std::sync::mpsc::{TryRecvError, channel};

    let ann = Member::join("ann", NOWHERE, |_| ContentOptions::default()).await;
    let mut bob = Member::join("bob", &ann.at(), replacing).await;
    let (root, copy) = (ann.folder.path().join("site"), bob.folder.path().join("site"));
    fs::create_dir(&root).unwrap();
    fs::create_dir(&copy).unwrap();
    let (running, stopped) = channel::<()>();
    let reader = std::thread::spawn(move || {
        let polls = std::iter::repeat_with(|| copy.is_dir());
        polls.take_while(|_| stopped.try_recv() == Err(TryRecvError::Empty)).all(|is_there| is_there)
    });
    for size in 1..20 {
        ann.file("site/page", size);
        ann.contents.offer_to(bob.mesh.node_id(), &root).await.unwrap();
        assert_eq!(fs::read(bob.received().await.join("page")).unwrap().len(), size);
    }
    drop(running);
    assert!(reader.join().unwrap());
}

#[tokio::test]
async fn offer_is_dated_before_the_call_returns() {
    let ann = Member::join("ann", NOWHERE, |_| ContentOptions::default()).await;
    let source = Source::read(ann.file("app", 1).0).await.unwrap();
    let mut bob = Member::join("bob", &ann.at(), replacing).await;
    ann.contents.offer_source(source, None).await.unwrap();
    let returned = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_nanos();
    bob.received().await;

    // A record begins with the time of its offer.
    let records = fs::read_dir(bob.folder.path().join(".peerchannel-versions")).unwrap();
    let texts = records.filter_map(|entry| fs::read_to_string(entry.unwrap().path()).ok());
    let times: Vec<u128> = texts.filter_map(|text| text.split(' ').next()?.parse().ok()).collect();
    assert!(matches!(times[..], [offered] if offered <= returned), "{times:?}, {returned}");
}
