//! Tests of byte streams between two members.

use peerchannel::{Features, Identity, MemberStream, StreamError};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::common::{at, join, next_message, pair, within};

/// Echoes all data until the peer finishes the stream.
async fn echo(mut stream: MemberStream) {
    let mut buffer = vec![0; 64 * 1024];
    loop {
        let count = stream.read(&mut buffer).await.unwrap();
        if count == 0 {
            return stream.finish().await.unwrap();
        }
        stream.write_all(&buffer[..count]).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn byte_stream_carries_megabytes_both_ways_and_identifies_its_peer() {
    let (ann, bob) = pair("streams").await;
    let mut at_bob = bob.channel("s").streams();
    let (sent, ann_id) = ((0..3_000_000u32).flat_map(u32::to_le_bytes).collect::<Vec<u8>>(), ann.node_id());
    let answering = tokio::spawn(async move {
        let stream = at_bob.next().await.unwrap();
        assert_eq!(stream.member(), ann_id);
        echo(stream).await;
    });
    let stream = within(ann.channel("s").open_stream(bob.node_id())).await.unwrap();
    assert_eq!(stream.member(), bob.node_id());
    let (mut reading, mut writing) = tokio::io::split(stream);
    let expected = sent.clone();
    let written = tokio::spawn(async move {
        writing.write_all(&sent).await.unwrap();
        writing.shutdown().await.unwrap();
    });
    let mut received = Vec::new();
    within(reading.read_to_end(&mut received)).await.unwrap();
    assert!(received == expected, "{} bytes", received.len());
    written.await.unwrap();
    answering.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_stream_does_not_block_messages() {
    let (ann, bob) = pair("unread streams").await;
    let (mut at_bob, mut inbox) = (bob.channel("s").streams(), bob.channel("c").subscribe());
    let mut unread = Vec::new();
    for _ in 0..4 {
        let mut stream = within(ann.channel("s").open_stream(bob.node_id())).await.unwrap();
        tokio::spawn(async move { stream.write_all(&vec![0; 8 << 20]).await });
        unread.push(within(at_bob.next()).await.unwrap());
    }
    tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    for number in 0..50 {
        ann.channel("c").publish(format!("{number} {}", "x".repeat(60_000))).await.unwrap();
        let message = next_message(&mut inbox).await;
        assert!(message.text().starts_with(&format!("{number} ")), "{number}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_stream_open_returns_specific_cause() {
    let (ann, bob) = pair("no streams").await;
    let open = async |to| within(ann.channel("s").open_stream(to)).await.unwrap_err();
    assert_eq!(open(bob.node_id()).await, StreamError::NotTaken);
    drop(bob.channel("s").streams());
    assert_eq!(open(bob.node_id()).await, StreamError::NotTaken, "taken no longer");
    assert!(matches!(open(Identity::generate().node_id()).await, StreamError::Absent(_)));

    let _other = bob.channel("other").streams();
    assert_eq!(open(bob.node_id()).await, StreamError::NotTaken, "in another channel");
    let _full = bob.channel("s").streams();
    let mut opened = Vec::new();
    for _ in 0..16 {
        opened.push(within(ann.channel("s").open_stream(bob.node_id())).await.unwrap());
    }
    assert_eq!(open(bob.node_id()).await, StreamError::Busy);

    let old = join("no streams").name("old").offer(Features::NONE).resolver(at(&bob)).await.unwrap();
    within(old.wait_members()).await.unwrap();
    let _taken = old.channel("s").streams();
    let error = within(bob.channel("s").open_stream(old.node_id())).await.unwrap_err();
    assert_eq!(error, StreamError::Unsupported);
}
