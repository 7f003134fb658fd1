//! Publishing, in the order of the calls in each channel.

use std::time::Duration;

use peerchannel::{Bytes, Mesh, Published};
use serde::Deserialize;
use serde_json::Value;

use crate::failure::Failure;
use crate::millis::Millis;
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
    due: Option<Millis>,
    volatile: bool,
    hops: Option<u32>,
    receipt: Option<bool>,
}

impl Options {
    /// Publishes a message without options if it need not wait. [`publish`](Self::publish) reports any error.
    pub(crate) fn publish_now(&self, mesh: &Mesh, payload: &Bytes) -> Option<Published> {
        let Self { channel, key, id: None, headers, due: None, volatile: false, hops: None, receipt: _ } =
            self
        else {
            return None;
        };
        // The first write of a key may have to wait for its current value.
        if !key.is_empty() || !headers.is_empty() {
            return None;
        }
        mesh.channel(channel).publish_now(&Bytes::new(), payload).ok()?
    }

    pub(crate) fn wants_receipt(&self) -> bool {
        self.receipt.unwrap_or(true)
    }

    /// Publishes a message. The receipt of a reliable one becomes the call's object.
    pub(crate) async fn publish(self, mesh: &Mesh, payload: Bytes) -> Result<Reply, Failure> {
        let channel = mesh.try_channel(&self.channel).map_err(Failure::invalid)?;
        let has_attributes = self.id.is_some() || self.due.is_some() || !self.headers.is_empty();
        if let Some(hops) = self.hops {
            if has_attributes || self.volatile || !self.key.is_empty() {
                return Err(Failure::invalid(
                    "a hop-limited message has no key, id, headers or due time, and is not volatile",
                ));
            }
            Box::pin(channel.publish_hop_limited(hops, payload)).await?;
            return Ok(Value::Null.into());
        }
        if self.volatile {
            if has_attributes {
                return Err(Failure::invalid("a volatile message has no id, headers or due time"));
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
        if let Some(due) = self.due {
            message = message.due(due.since_1970()?);
        }
        let published = message.wait_online(NEIGHBOR_WAIT).await?;
        Ok(if wants_receipt { receipt(published) } else { Value::Null.into() })
    }
}

pub(crate) fn receipt(published: Published) -> Reply {
    let position = format!("[{},{}]", published.epoch.get(), published.sequence.get());
    Reply::new(position, Bytes::new()).with_object(published)
}
