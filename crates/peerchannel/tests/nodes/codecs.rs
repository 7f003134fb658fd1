//! Tests of typed channels with serde codecs.

use std::collections::BTreeMap;
use std::fmt::Debug;

use peerchannel::{Cbor, Codec, Json, PublishError, TypedIncoming};
use serde::{Deserialize, Serialize};

use crate::world::{World, within};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Tree(Vec<Tree>);

/// Checks that a codec round-trips a value and rejects invalid payloads. `nested` is the byte that opens an
/// array in its format.
async fn check<C: Codec<Tree, Error: Debug>>(encoded: &[u8], nested: u8) {
    let (ann, bob) = World::new().pair().await;
    let mut trees = bob.channel("c").with_codec::<Tree, C>().subscribe();
    let (channel, tree) = (ann.channel("c").with_codec::<Tree, C>(), Tree(vec![Tree(Vec::new())]));
    for invalid in [vec![nested; 50_000], [encoded, b"x"].concat()] {
        channel.untyped().publish(invalid).await.unwrap();
        assert!(matches!(within(trees.next()).await, Some(TypedIncoming::Invalid { .. })));
    }
    channel.publish(&tree).await.unwrap();
    let Some(TypedIncoming::Message { body, message }) = within(trees.next()).await else {
        panic!("no message")
    };
    assert_eq!((body, &message.payload[..]), (tree, encoded));
}

#[tokio::test(start_paused = true)]
async fn json_and_cbor_codecs_preserve_values_and_reject_invalid_payloads() {
    check::<Json>(b"[[]]", b'[').await;
    check::<Cbor>(b"\x81\x80", 0x81).await;
}

#[tokio::test(start_paused = true)]
async fn unrepresentable_value_fails_with_encode_error() {
    let ann = World::new().join("ann").await.unwrap();
    let published = ann.channel("c").json().publish(&BTreeMap::from([((1, 2), 3)])).await;
    assert!(matches!(published, Err(PublishError::Encode(why)) if why.contains("key")));
}
