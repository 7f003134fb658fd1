//! Publishing, in the order of the calls in each channel.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use peerchannel::channel::Publish;
use peerchannel::error::{PublishError, PublishRejectReason};
use peerchannel::{Bytes, Mesh, Published};
use peerchannel_runtime::time::{Instant, timeout_at};
use serde::Deserialize;
use serde_json::Value;

use crate::failure::Failure;
use crate::reply::Reply;

/// How long a publish waits for a first neighbor when the buffer for messages published offline is full. It
/// equals the library's default connect timeout.
const NEIGHBOR_WAIT: Duration = Duration::from_secs(10);

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Options {
    channel: String,
    key: Vec<u8>,
    id: Option<String>,
    headers: Vec<(String, String)>,
    volatile: bool,
    hops: Option<u32>,
    receipt: Option<bool>,
}

impl Options {
    /// Publishes a message without options if it need not wait. [`publish`](Self::publish) reports any error.
    pub(crate) fn publish_now(&self, mesh: &Mesh, turns: &Turns, payload: &Bytes) -> Option<Published> {
        let Self { channel, key, id: None, headers, volatile: false, hops: None, receipt: _ } = self else {
            return None;
        };
        // The first write of a key may have to wait for its current value.
        if !key.is_empty() || !headers.is_empty() || !turns.is_idle(channel) {
            return None;
        }
        mesh.channel(channel).publish_now(&Bytes::new(), payload).ok()?
    }

    pub(crate) fn wants_receipt(&self) -> bool {
        self.receipt.unwrap_or(true)
    }

    /// Publishes a message. The receipt of a reliable one becomes the call's object.
    pub(crate) async fn publish(self, mesh: &Mesh, turns: &Turns, payload: Bytes) -> Result<Reply, Failure> {
        let channel = mesh.try_channel(&self.channel).map_err(Failure::invalid)?;
        let has_attributes = self.id.is_some() || !self.headers.is_empty();
        if let Some(hops) = self.hops {
            if has_attributes || self.volatile || !self.key.is_empty() {
                return Err(Failure::invalid(
                    "a hop-limited message has no key, id or headers, and is not volatile",
                ));
            }
            Box::pin(channel.publish_hop_limited(hops, payload)).await?;
            return Ok(Value::Null.into());
        }
        if self.volatile {
            if has_attributes {
                return Err(Failure::invalid("a volatile message has no id or headers"));
            }
            Box::pin(channel.publish_volatile(self.key, payload)).await?;
            return Ok(Value::Null.into());
        }

        let wants_receipt = self.wants_receipt();
        let mut message = channel.message(payload).key(self.key);
        if let Some(id) = self.id {
            message = message.id(id);
        }
        for (name, value) in self.headers {
            message = message.header(name, value);
        }
        let published = turns.publish(mesh, self.channel, message).await?;
        Ok(if wants_receipt { receipt(published) } else { Value::Null.into() })
    }
}

pub(crate) fn receipt(published: Published) -> Reply {
    let position = format!("[{},{}]", published.epoch.get(), published.sequence.get());
    Reply::new(position, Bytes::new()).with_object(published)
}

/// A fair lock, in which publishes wait for those before them.
type Turn = tokio::sync::Mutex<()>;

/// The turn of each channel that has waiting publishes.
#[derive(Debug, Default)]
pub(crate) struct Turns(Mutex<BTreeMap<String, Weak<Turn>>>);

impl Turns {
    fn is_idle(&self, channel: &str) -> bool {
        self.table().get(channel).is_none_or(|turn| turn.strong_count() == 0)
    }

    async fn publish(
        &self,
        mesh: &Mesh,
        channel: String,
        message: Publish,
    ) -> Result<Published, PublishError> {
        // Counted from the call, so that the waits of queued publishes do not add up.
        let deadline = Instant::now() + NEIGHBOR_WAIT;
        let turn = self.turn_of(channel);
        let _turn = turn.lock().await;
        match message.clone().await {
            Err(PublishError::Rejected(PublishRejectReason::HeldFull { .. })) => {
                // If this times out, the second attempt reports that the buffer is still full.
                let _ = timeout_at(deadline, mesh.wait_online()).await;
                message.await
            }
            result => result,
        }
    }

    fn turn_of(&self, channel: String) -> Arc<Turn> {
        let mut turns = self.table();
        turns.get(&channel).and_then(Weak::upgrade).unwrap_or_else(|| {
            turns.retain(|_, turn| turn.strong_count() > 0);
            let turn = Arc::default();
            turns.insert(channel, Arc::downgrade(&turn));
            turn
        })
    }

    fn table(&self) -> MutexGuard<'_, BTreeMap<String, Weak<Turn>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
