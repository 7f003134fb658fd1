//! Merging of the subscriptions of several selections. A selection is one `--channel` or `--match` option.
//!
//! Each selection has its own subscription, history and cursor. If several selections match a channel, only
//! the first prints its messages, and the others drop them. Each message is thus printed once without any
//! deduplication state, even across runs with a cursor.

use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::UNIX_EPOCH;

use peerchannel::{
    ChannelName, ChannelPattern, Channels, Cursor, Gap, History, Incoming, Mesh, Message, Subscription,
};

use crate::failure::Failure;
use crate::session;

/// One `--channel` or `--match`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Selection {
    Channel(ChannelName),
    Pattern(ChannelPattern),
    All,
}

impl Selection {
    /// Returns the distinct `--channel` and `--match` selections, in an order that does not depend on the
    /// command line.
    ///
    /// A narrow selection comes before any broader one that covers it, so the narrow one handles the channels
    /// that both match. Those channels then get more history: each selection starts with its last N messages,
    /// and a narrow selection shares them among fewer channels.
    pub(super) fn list(channels: &[String], patterns: &[ChannelPattern]) -> Result<Vec<Self>, Failure> {
        let mut selections: Vec<Self> = patterns.iter().cloned().map(Self::Pattern).collect();
        for name in channels.iter().filter(|name| *name != "*") {
            session::warn_of_pattern(name, "use --match for wildcards");
            selections.push(Self::Channel(session::channel_name(name)?));
        }
        if channels.iter().any(|name| name == "*") {
            return Ok(vec![Self::All]);
        }
        selections.sort();
        selections.dedup();
        let all: Vec<Channels> = selections.iter().map(Self::channels).collect();
        selections.sort_by_cached_key(|selection| {
            let channels = selection.channels();
            all.iter().filter(|other| channels.covers(other)).count()
        });
        Ok(selections)
    }

    /// Returns a cursor at the current time, for a selection whose subscription has none yet.
    pub(super) fn cursor_at_now(&self) -> Option<Cursor> {
        let channel = match self {
            Self::Channel(name) => name.clone(),
            Self::Pattern(pattern) => pattern.as_name().clone(),
            Self::All => return None,
        };
        let since_ms = u64::try_from(UNIX_EPOCH.elapsed().ok()?.as_millis()).ok()?;
        Some(Cursor { channel, since_ms, positions: BTreeMap::new() })
    }

    /// Returns the channels that this selection matches.
    pub(super) fn channels(&self) -> Channels {
        match self {
            Self::Channel(name) => Channels::named(name.clone()),
            Self::Pattern(pattern) => Channels::Matching(pattern.clone()),
            Self::All => Channels::All,
        }
    }

    async fn subscribe(
        &self,
        mesh: &Mesh,
        history: Option<History>,
        cursor: Option<Cursor>,
    ) -> Result<Subscription, Failure> {
        let subscription = match self {
            Self::Channel(name) => mesh.channel(name.as_str()).subscribe(),
            Self::Pattern(pattern) => mesh
                .subscribe_matching(pattern.as_str())
                .map_err(|error| Failure::usage(error.to_string()))?,
            Self::All => mesh.subscribe_all(),
        }
        .lossless();
        let begun = match (cursor, history) {
            (Some(cursor), Some(History::Latest)) => subscription.resume_latest(cursor).await,
            (Some(cursor), _) => subscription.history(History::From(cursor)).await,
            (None, Some(history)) => subscription.history(history).await,
            (None, None) => Ok(subscription),
        };
        begun.map_err(|error| Failure::runtime(error.to_string()))
    }
}

/// Formats the selection. The cursor file stores this text, so changing it changes the file format.
impl fmt::Display for Selection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Channel(name) => write!(f, "channel {:?}", name.as_str()),
            Self::Pattern(pattern) => write!(f, "pattern {:?}", pattern.as_str()),
            Self::All => f.write_str("all channels"),
        }
    }
}

/// The subscriptions of all selections, polled round-robin.
#[derive(Default)]
pub(super) struct Merged {
    subscriptions: Vec<(Channels, Subscription)>,
    // Index of the subscription to poll first, so that a busy channel cannot starve the others.
    turn: usize,
}

impl Merged {
    /// Subscribes to one more selection, from its cursor if it has one.
    pub(super) async fn add(
        &mut self,
        mesh: &Mesh,
        selection: &Selection,
        history: Option<History>,
        cursor: Option<Cursor>,
    ) -> Result<(), Failure> {
        self.subscriptions.push((selection.channels(), selection.subscribe(mesh, history, cursor).await?));
        Ok(())
    }

    /// Returns the next item, or `None` once all subscriptions have ended. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Incoming> {
        loop {
            let (index, incoming) = poll_fn(|context| self.poll(context)).await?;
            let (Incoming::Message(Message { channel, .. }) | Incoming::Gap(Gap { channel, .. })) = &incoming
            else {
                return Some(incoming);
            };
            if !self.subscriptions[..index].iter().any(|(earlier, _)| earlier.contains(channel)) {
                return Some(incoming);
            }
            // A long run of duplicates must not keep timers and signals waiting.
            tokio::task::coop::consume_budget().await;
        }
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<(usize, Incoming)>> {
        let mut result = Poll::Ready(None);
        for index in (self.turn..self.subscriptions.len()).chain(0..self.turn) {
            match pin!(self.subscriptions[index].1.next()).poll(context) {
                Poll::Ready(Some(incoming)) => {
                    self.turn = index + 1;
                    return Poll::Ready(Some((index, incoming)));
                }
                Poll::Ready(None) => {}
                Poll::Pending => result = Poll::Pending,
            }
        }
        result
    }

    /// Stops accepting new messages. Those already received are still yielded.
    pub(super) fn close(&mut self) {
        self.subscriptions.iter_mut().for_each(|(_, subscription)| subscription.close());
    }

    /// Returns the cursor of each selection, or `None` for one that has none yet.
    pub(super) fn cursors(&self) -> Vec<Option<Cursor>> {
        self.subscriptions.iter().map(|(_, subscription)| subscription.cursor()).collect()
    }
}
