//! Subscriptions to messages and events, which JavaScript reads in batches.

use std::future::ready;
use std::iter;
use std::time::{Duration, UNIX_EPOCH};

use peerchannel::error::Left;
use peerchannel::membership::Events;
use peerchannel::{History, Incoming, Subscription};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::Mutex;

use crate::calls::Reply;
use crate::command::Millis;
use crate::failure::Failure;
use crate::objects::{self, Id};
use crate::values::{self, MessageHead};

/// Maximum number of items in a batch. It makes the cost of a `postMessage` negligible.
const BATCH_ITEMS_MAX: usize = 1024;

/// The size at which a batch ends, including its cursors. The page decodes this much within a frame.
const BATCH_BYTES_MAX: usize = 512 << 10;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Options {
    /// A channel's name, or a pattern.
    channels: String,
    is_pattern: bool,
    start: Start,
    /// A cursor, which takes precedence over `start`.
    from: Option<String>,
    tracks_cursor: bool,
    lossless: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
enum Start {
    Live,
    Last(u32),
    Age(Millis),
    /// Since 1970.
    Time(Millis),
    Latest,
}

struct Reader {
    subscription: Subscription,
    is_in_history: bool,
    tracks_cursor: bool,
}

/// An item of a batch, and the cursor after it. It is the end of the history if it has neither a message nor
/// a report.
#[derive(Default, Serialize)]
struct Entry<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<MessageHead<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    report: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
}

impl Options {
    /// Makes a subscription the object `id`.
    pub(crate) async fn subscribe(self, id: Id) -> Result<(), Failure> {
        let mesh = objects::mesh()?;
        let live = if self.is_pattern {
            mesh.subscribe_matching(&self.channels).map_err(Failure::invalid)?
        } else {
            mesh.try_channel(&self.channels).map_err(Failure::invalid)?.subscribe()
        };
        let live = if self.lossless { live.lossless() } else { live };
        let from = self.from.map(|text| text.parse()).transpose().map_err(Failure::invalid)?;
        let subscription = match (from, self.start) {
            (Some(cursor), Start::Latest) => live.resume_latest(cursor).await?,
            (Some(cursor), _) => live.history(History::From(cursor)).await?,
            (None, Start::Live) => live,
            (None, Start::Last(count)) => live.history(History::Last(count)).await?,
            (None, Start::Age(age)) => live.history(History::Since(age.into())).await?,
            (None, Start::Time(time)) => {
                let time = UNIX_EPOCH.checked_add(Duration::from(time));
                live.history_since(time.ok_or_else(|| Failure::invalid("the time is out of range"))?).await?
            }
            (None, Start::Latest) => live.history(History::Latest).await?,
        };
        let reader = Reader { subscription, is_in_history: true, tracks_cursor: self.tracks_cursor };
        objects::insert(id, Mutex::new(reader));
        Ok(())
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

/// Waits for an item, and returns it with those that are ready behind it. The JSON is an array of [`Entry`],
/// and the payload has the key and the payload of each message.
pub(crate) async fn read_messages(id: Id) -> Result<Reply, Failure> {
    let reader = objects::find::<Mutex<Reader>>(id)?;
    let mut reader = reader.lock().await;
    let (mut json, mut payload) = (Vec::new(), Vec::new());
    let mut item = reader.next().await?;
    for count in 1.. {
        let cursor = reader.tracks_cursor.then(|| reader.subscription.cursor()).flatten();
        let mut entry = Entry { cursor: cursor.map(|cursor| cursor.to_string()), ..Entry::default() };
        match &item {
            Some(Incoming::Message(message)) => {
                payload.extend_from_slice(&message.key);
                payload.extend_from_slice(&message.payload);
                entry.message = Some(MessageHead::of(message));
            }
            Some(report) => entry.report = Some(values::loss_report(report)),
            None => {}
        }
        json.push(if count == 1 { b'[' } else { b',' });
        serde_json::to_writer(&mut json, &entry).map_err(Failure::invalid)?;
        if count == BATCH_ITEMS_MAX || json.len() + payload.len() >= BATCH_BYTES_MAX {
            break;
        }
        let Some(next) = reader.next_if_ready().await else { break };
        item = next;
    }
    json.push(b']');
    Ok(Reply { json: String::from_utf8(json).map_err(Failure::invalid)?, payload: payload.into() })
}

/// Makes a subscription to events the object `id`.
pub(crate) fn events(id: Id) -> Result<(), Failure> {
    objects::insert(id, Mutex::new(objects::mesh()?.events()));
    Ok(())
}

/// Waits for an event, and returns it with those that are ready behind it.
pub(crate) async fn read_events(id: Id) -> Result<Value, Failure> {
    let events = objects::find::<Mutex<Events>>(id)?;
    let mut events = events.lock().await;
    let first = events.next().await.ok_or(Left)?;
    let batch = iter::once(first).chain(iter::from_fn(|| events.try_next()));
    Ok(batch.take(BATCH_ITEMS_MAX).map(|event| values::event(&event)).collect())
}
