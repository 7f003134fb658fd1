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
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use peerchannel::{
    ChannelName, ChannelPattern, Channels, Cursor, Gap, History, Incoming, Mesh, Message, Subscription,
};

use crate::failure::Failure;
use crate::session;

/// Extra history that is requested for `--since` and then dropped. The library takes an age, and measures it
/// a moment after the command has.
const SINCE_MARGIN: Duration = Duration::from_secs(1);

/// Where a selection without a saved cursor starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    Last(u32),
    Since(SystemTime),
    Latest,
}

impl Start {
    fn history(self) -> History {
        match self {
            Self::Last(count) => History::Last(count),
            Self::Since(time) => History::Since(time.elapsed().unwrap_or_default() + SINCE_MARGIN),
            Self::Latest => History::Latest,
        }
    }
}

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
pub(super) struct Merged {
    subscriptions: Vec<Selected>,
    // Whether each subscription counts as ended once its history is read.
    ends_with_history: bool,
    // Index of the subscription to poll first, so that a busy channel cannot starve the others.
    turn: usize,
}

/// The subscription of one selection.
struct Selected {
    channels: Channels,
    subscription: Subscription,
    /// The publish time before which history is dropped.
    since: Option<SystemTime>,
}

impl Merged {
    pub(super) const fn new(ends_with_history: bool) -> Self {
        Self { subscriptions: Vec::new(), ends_with_history, turn: 0 }
    }

    /// Subscribes to one more selection, from its cursor if it has one.
    pub(super) async fn add(
        &mut self,
        mesh: &Mesh,
        selection: &Selection,
        start: Option<Start>,
        cursor: Option<Cursor>,
    ) -> Result<(), Failure> {
        let since = match start {
            Some(Start::Since(time)) if cursor.is_none() => Some(time),
            _ => None,
        };
        let subscription = selection.subscribe(mesh, start.map(Start::history), cursor).await?;
        self.subscriptions.push(Selected { channels: selection.channels(), subscription, since });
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
            let is_too_old = matches!((&incoming, self.subscriptions[index].since),
                (Incoming::Message(message), Some(since)) if message.history && message.published < since);
            if !is_too_old
                && !self.subscriptions[..index].iter().any(|earlier| earlier.channels.contains(channel))
            {
                return Some(incoming);
            }
            // A long run of duplicates must not keep timers and signals waiting.
            tokio::task::coop::consume_budget().await;
        }
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<(usize, Incoming)>> {
        let mut result = Poll::Ready(None);
        for index in (self.turn..self.subscriptions.len()).chain(0..self.turn) {
            let subscription = &mut self.subscriptions[index].subscription;
            let next = if self.ends_with_history {
                pin!(subscription.next_in_history()).poll(context)
            } else {
                pin!(subscription.next()).poll(context)
            };
            match next {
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
        self.ends_with_history = false;
        self.subscriptions.iter_mut().for_each(|selected| selected.subscription.close());
    }

    /// Returns the cursor of each selection, or `None` for one that has none yet.
    pub(super) fn cursors(&self) -> Vec<Option<Cursor>> {
        self.subscriptions.iter().map(|selected| selected.subscription.cursor()).collect()
    }
}
