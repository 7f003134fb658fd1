//! Subscriptions to messages and events, which are read in batches.

use std::future::ready;
use std::iter;
use std::sync::Arc;

use peerchannel::channel::Start;
use peerchannel::error::Left;
use peerchannel::membership::Events;
use peerchannel::{Cursor, Incoming, Mesh, Subscription};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::Mutex;

use crate::failure::Failure;
use crate::millis::Millis;
use crate::reply::Reply;
use crate::values::{self, MessageHeads};

/// Maximum number of items in a batch. It makes the cost of a `postMessage` negligible.
const BATCH_ITEMS_MAX: usize = 1024;

/// The size at which a batch ends, including its cursors. The page decodes this much within a frame.
const BATCH_BYTES_MAX: usize = 512 << 10;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct Options {
    /// A channel's name, or a pattern.
    channels: String,
    is_pattern: bool,
    start: Origin,
    /// A cursor, which takes precedence over `start`.
    from: Option<String>,
    tracks_cursor: bool,
    lossless: bool,
    echo: bool,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Origin {
    #[default]
    Live,
    All,
    Last(u32),
    Age(Millis),
    /// Since 1970.
    Time(Millis),
    Latest,
}

impl Origin {
    fn into_start(self) -> Result<Start, Failure> {
        Ok(match self {
            Self::Live => Start::live(),
            Self::All => Start::all(),
            Self::Last(count) => Start::last(count),
            Self::Age(age) => Start::age(age.into()),
            Self::Time(time) => Start::time(time.since_1970()?),
            Self::Latest => Start::latest(),
        })
    }
}

pub(crate) struct Reader {
    subscription: Subscription,
    is_in_history: bool,
    tracks_cursor: bool,
    // The sizes of the last batch, which the next probably has too.
    json_bytes: usize,
    payload_bytes: usize,
}

impl Options {
    /// Makes a subscription the call's object.
    pub(crate) async fn subscribe(self, mesh: &Mesh) -> Result<Reply, Failure> {
        let live = if self.is_pattern {
            mesh.subscribe_matching(&self.channels).map_err(Failure::invalid)?
        } else {
            mesh.try_channel(&self.channels).map_err(Failure::invalid)?.subscribe()
        };
        let live = if self.lossless { live.lossless() } else { live };
        let cursor = self.from.map(|text| text.parse::<Cursor>()).transpose().map_err(Failure::invalid)?;
        let start = self.start.into_start()?.or_resume(cursor);
        let subscription = live.start(if self.echo { start.echo() } else { start }).await?;
        let reader = Reader {
            subscription,
            is_in_history: true,
            tracks_cursor: self.tracks_cursor,
            json_bytes: 0,
            payload_bytes: 0,
        };
        Ok(Reply::of_object(Mutex::new(reader)))
    }
}

impl Reader {
    /// Waits for an item. Returns `None` once, at the end of the history. Cancel safe.
    async fn next(&mut self) -> Result<Option<Incoming>, Left> {
        if !self.is_in_history {
            return self.subscription.next().await.map(Some).ok_or(Left);
        }
        let item = self.subscription.next_in_history().await;
        self.is_in_history = item.is_some();
        Ok(item)
    }

    /// Like [`next`](Self::next), but does not wait.
    async fn next_if_ready(&mut self) -> Option<Option<Incoming>> {
        if !self.is_in_history {
            return self.subscription.try_next().map(Some);
        }
        tokio::select! {
            biased;
            item = self.next() => item.ok(),
            () = ready(()) => None,
        }
    }
}

/// Waits for an item, and returns it with those that are ready behind it. Each entry of the JSON array has a
/// `message` or a `report`, or else ends the history, and may have the `cursor` after it. The payload has the key
/// and the payload of each message.
pub(crate) async fn read_messages(reader: Arc<Mutex<Reader>>) -> Result<Reply, Failure> {
    let mut reader = reader.lock().await;
    let mut item = reader.next().await?;
    let mut json = Vec::with_capacity(reader.json_bytes);
    let mut payload = Vec::with_capacity(reader.payload_bytes);
    let mut heads = MessageHeads::default();
    for count in 1.. {
        json.extend_from_slice(if count == 1 { b"[{" } else { b",{" });
        match &item {
            Some(Incoming::Message(message)) => {
                payload.extend_from_slice(&message.key);
                payload.extend_from_slice(&message.payload);
                json.extend_from_slice(b"\"message\":");
                heads.write(message, &mut json).map_err(Failure::invalid)?;
            }
            Some(report) => json.extend(format!("\"report\":{}", values::loss_report(report)).bytes()),
            None => {}
        }
        if reader.tracks_cursor
            && let Some(cursor) = reader.subscription.cursor()
        {
            let separator = if item.is_some() { "," } else { "" };
            json.extend_from_slice(
                format!("{separator}\"cursor\":{}", Value::from(cursor.to_string())).as_bytes(),
            );
        }
        json.push(b'}');
        if count == BATCH_ITEMS_MAX || json.len() + payload.len() >= BATCH_BYTES_MAX {
            break;
        }
        let Some(next) = reader.next_if_ready().await else { break };
        item = next;
    }
    json.push(b']');
    reader.json_bytes = json.len().min(BATCH_BYTES_MAX);
    reader.payload_bytes = payload.len().min(BATCH_BYTES_MAX);
    Ok(Reply::new(String::from_utf8(json).map_err(Failure::invalid)?, payload.into()))
}

/// Makes a subscription to events the call's object.
pub(crate) fn events(mesh: &Mesh) -> Reply {
    Reply::of_object(Mutex::new(mesh.events()))
}

/// Waits for an event, and returns it with those that are ready behind it.
pub(crate) async fn read_events(events: Arc<Mutex<Events>>) -> Result<Value, Failure> {
    let mut events = events.lock().await;
    let first = events.next().await.ok_or(Left)?;
    let batch = iter::once(first).chain(iter::from_fn(|| events.try_next()));
    Ok(batch.take(BATCH_ITEMS_MAX).map(|event| values::event(&event)).collect())
}
