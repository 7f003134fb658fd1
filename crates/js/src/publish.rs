//! Publishing, in the order of the calls in each channel.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use peerchannel::Bytes;
use peerchannel::error::{PublishError, PublishRejectReason};
use peerchannel_runtime::time::{Instant, timeout_at};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use crate::failure::Failure;
use crate::objects::{self, Id};

/// How long a publish waits for a first neighbor when the buffer for messages published offline is full. It
/// equals the library's default connect timeout.
const NEIGHBOR_WAIT: Duration = Duration::from_secs(10);

thread_local! {
    /// The fair lock of each channel that has running publishes.
    static TURNS: RefCell<BTreeMap<String, Weak<Mutex<()>>>> = const { RefCell::new(BTreeMap::new()) };
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Options {
    channel: String,
    key: Vec<u8>,
    id: Option<String>,
    headers: Vec<(String, String)>,
    volatile: bool,
}

impl Options {
    /// Publishes a message. The receipt of a reliable one becomes the object `id`.
    pub(crate) async fn publish(self, id: Id, payload: Bytes) -> Result<Value, Failure> {
        let mesh = objects::mesh()?;
        let channel = mesh.try_channel(&self.channel).map_err(Failure::invalid)?;
        if self.volatile {
            Box::pin(channel.publish_volatile(self.key, payload)).await?;
            return Ok(Value::Null);
        }
        let mut message = channel.message(payload).key(self.key);
        message = self.id.into_iter().fold(message, |message, id| message.id(id));
        message =
            self.headers.into_iter().fold(message, |message, (name, value)| message.header(name, value));

        // Counted from the call, so that the waits of queued publishes do not add up.
        let deadline = Instant::now() + NEIGHBOR_WAIT;
        let turn = turn_of(self.channel);
        let _turn = turn.lock().await;
        let published = match message.clone().await {
            Err(PublishError::Rejected(PublishRejectReason::HeldFull { .. })) => {
                // If this times out, the second attempt reports that the buffer is still full.
                let _ = timeout_at(deadline, mesh.wait_online()).await;
                message.await?
            }
            result => result?,
        };
        let receipt = json!([published.epoch.get(), published.sequence.get()]);
        objects::insert(id, published);
        Ok(receipt)
    }
}

fn turn_of(channel: String) -> Arc<Mutex<()>> {
    TURNS.with_borrow_mut(|turns| {
        turns.get(&channel).and_then(Weak::upgrade).unwrap_or_else(|| {
            turns.retain(|_, turn| turn.strong_count() > 0);
            let turn = Arc::default();
            turns.insert(channel, Arc::downgrade(&turn));
            turn
        })
    })
}
