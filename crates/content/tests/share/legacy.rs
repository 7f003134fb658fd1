//! Tests of compatibility with version 0.1.0. They use a mock receiver whose receipts list no offer ids.

use peerchannel::Mesh;
use peerchannel_content::{ContentEvent, ContentOptions};
use prost::Message;
use tokio::io::AsyncWriteExt as _;

use super::{Member, NOWHERE};

/// A 0.1.0 receipt. Tag 3 is `Has` in the channel, and the piece bitmap on a stream.
#[derive(Clone, PartialEq, Message)]
struct Receipt {
    #[prost(bytes = "vec", optional, tag = "3")]
    body: Option<Vec<u8>>,
}

#[tokio::test(flavor = "multi_thread")]
async fn legacy_receipt_confirms_only_one_of_several_identical_files() {
    for is_direct in [false, true] {
        let mut ann = Member::join("ann", NOWHERE, |_| ContentOptions::default()).await;
        let mock = Mesh::join("share").open().listen(([127, 0, 0, 1], 0).into()).resolver(ann.at());
        let mock = mock.await.unwrap();
        let channel = mock.channel("files");
        let mut streams = channel.streams();
        mock.wait_members().await.unwrap();
        let confirming = tokio::spawn(async move {
            let pieces = Receipt { body: Some(Vec::new()) }.encode_to_vec();
            while let Some(mut stream) = streams.next().await {
                stream.write_u32(pieces.len() as u32).await.unwrap();
                stream.write_all(&pieces).await.unwrap();
                let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
            }
        });
        // Two files are offered before the receipt, and the third after it.
        let mut outcomes = Vec::new();
        for names in [&["a", "b"][..], &["c"]] {
            for name in names {
                let path = ann.file(name, 0).0;
                if is_direct {
                    ann.contents.offer_to(mock.node_id(), path).await.unwrap();
                } else {
                    ann.contents.offer(path).await.unwrap();
                }
            }
            if !is_direct && outcomes.is_empty() {
                let key = [&bao_tree::blake3::hash(b"").as_bytes()[..], &[0; 8]].concat();
                channel.publish(Receipt { body: Some(key) }.encode_to_vec()).await.unwrap();
            }
            for _ in names {
                let outcome = |event| match event {
                    ContentEvent::Delivered { info, .. } => Some(format!("has {}", info.name)),
                    ContentEvent::Declined { info, .. } => Some(format!("lacks {}", info.name)),
                    _ => None,
                };
                outcomes.push(ann.wait("an outcome", outcome).await);
            }
        }
        assert_eq!(outcomes, ["has a", "lacks b", "lacks c"], "direct: {is_direct}");
        confirming.abort();
    }
}
