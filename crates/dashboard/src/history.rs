//! Reading of one size-limited page of a channel's history or latest values, through a short-lived
//! subscription.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use axum::http::StatusCode;
use peerchannel::channel::PatternHint;
use peerchannel::{ChannelName, Channels, History, HistoryError, Incoming, Mesh, Message, Printable};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::failure::Failure;
use crate::traffic::Preview;

/// Maximum number of rows in one page of channel history. A full page holds a few hundred kB of message
/// previews.
const ROWS_MAX: usize = 500;

/// Maximum number of distinct warnings per page of history. The limit exceeds the number of possible reasons
/// for an incomplete history.
const WARNINGS_MAX: usize = 16;

/// Timeout for reading a page of channel history. The library waits 3 s for an unresponsive archive or
/// member, so this timeout leaves time for several retries.
const READ_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Deserialize)]
pub(crate) struct Query {
    /// A channel pattern. Text that is not a valid pattern is taken as a channel name.
    channel: String,
    #[serde(flatten)]
    view: View,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(tag = "view", rename_all = "lowercase")]
enum View {
    /// The newest messages.
    Last,
    /// The oldest messages published in the last `age_ms` milliseconds.
    Since { age_ms: u64 },
    /// The latest value of each key.
    Values,
}

#[derive(Default, Serialize)]
pub(crate) struct Page {
    rows: VecDeque<Row>,
    /// Reports of possible loss that cannot be expressed as a gap.
    warnings: BTreeSet<String>,
    /// Whether rows were omitted because the page of history reached its row limit.
    truncated: bool,
    timed_out: bool,
    #[serde(skip)]
    next_id: u64,
}

#[derive(Serialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
enum Row {
    Message {
        #[serde(flatten)]
        preview: Box<Preview>,
        #[serde(skip)]
        slot: (ChannelName, Vec<u8>),
    },
    Gap {
        channel: String,
        text: String,
    },
}

impl Page {
    /// Reads the page that a query selects. Dropping the future ends the subscription.
    pub(crate) async fn read(mesh: &Mesh, Query { channel, view }: Query) -> Result<Self, Failure> {
        let history = match view {
            // Request one extra row to detect whether older ones exist.
            View::Last => History::Last(ROWS_MAX as u32 + 1),
            View::Since { age_ms } => History::Since(Duration::from_millis(age_ms)),
            View::Values => History::Latest,
        };
        let subscription =
            mesh.subscribe_matching(&channel).unwrap_or_else(|_| mesh.channel(&channel).subscribe());
        let mut subscription = subscription.history(history).await.map_err(|error| match error {
            HistoryError::Left(_) => Failure::stopping(),
            error => Failure::new(StatusCode::BAD_REQUEST, error),
        })?;
        let mut page = Self::default();
        let written = channel
            .parse()
            .map(Channels::Matching)
            .ok()
            .or_else(|| ChannelName::new(&channel).ok().map(Channels::One));
        page.warnings.extend(written.as_ref().and_then(PatternHint::of).map(|hint| hint.to_string()));
        let fill = async {
            while let Some(incoming) = subscription.next_in_history().await {
                page.add(view, incoming);
                if page.rows.len() > ROWS_MAX {
                    page.truncated = true;
                    if view != View::Last {
                        page.rows.pop_back();
                        break;
                    }
                    page.rows.pop_front();
                }
                tokio::task::coop::consume_budget().await;
            }
        };
        let timed_out = timeout(READ_TIMEOUT, fill).await.is_err();
        Ok(Self { timed_out, ..page })
    }

    fn add(&mut self, view: View, incoming: Incoming) {
        match incoming {
            Incoming::Message(message) => self.add_message(view, message),
            Incoming::Gap(gap) => {
                self.rows.push_back(Row::Gap { channel: gap.channel.to_string(), text: gap.to_string() });
            }
            other if self.warnings.len() < WARNINGS_MAX => {
                self.warnings.insert(Printable(&other.to_string()).to_string());
            }
            _ => {}
        }
    }

    fn add_message(&mut self, view: View, message: Message) {
        // The key is copied, because a slice would keep the message's whole batch in memory.
        let slot = (message.channel.clone(), message.key.to_vec());
        if view == View::Values {
            // A value can be replaced or deleted while the page is read.
            self.rows.retain(|row| !matches!(row, Row::Message { slot: other, .. } if *other == slot));
            if message.key.is_empty() || message.payload.is_empty() {
                return;
            }
        }
        self.next_id += 1;
        self.rows
            .push_back(Row::Message { preview: Box::new(Preview::of_history(self.next_id, message)), slot });
    }
}
