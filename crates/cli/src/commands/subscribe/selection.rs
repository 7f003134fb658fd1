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
use std::time::{SystemTime, UNIX_EPOCH};

use peerchannel::{
    ChannelName, ChannelPattern, Channels, Cursor, Gap, Incoming, Mesh, Message, Subscription, channel,
};

use crate::args::selected_pattern;
use crate::failure::Failure;
use crate::losses::is_unanswered;
use crate::output::tell;
use crate::session;

/// Where a selection without a saved cursor starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    Last(u32),
    Since(SystemTime),
    Latest,
}

impl From<Start> for channel::Start {
    fn from(start: Start) -> Self {
        match start {
            Start::Last(count) => Self::last(count),
            Start::Since(time) => Self::time(time),
            Start::Latest => Self::latest(),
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
        let mut selections: Vec<Self> = patterns.iter().map(selected_pattern).map(Self::Pattern).collect();
        for name in channels.iter().filter(|name| *name != "*") {
            selections.push(Self::Channel(session::selected_channel(name)?));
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
        start: Option<Start>,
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
        let start = start.map_or_default(channel::Start::from).or_resume(cursor);
        subscription.start(start).await.map_err(|error| Failure::runtime(error.to_string()))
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
    /// Whether it has reported that an archive did not answer.
    was_unanswered: bool,
    /// The selection, until its history has begun.
    starting: Option<Selection>,
}

impl Selected {
    /// Says at the start of a history if that reaches back further than the messages that are kept.
    fn note_start(&mut self) {
        if let Some(selection) = self.starting.take()
            && self.subscription.has_evicted_history()
        {
            tell(&format!(
                "note: the history of {selection} may be incomplete, because its oldest messages are no longer kept"
            ));
        }
    }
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
        let subscription = selection.subscribe(mesh, start, cursor).await?;
        self.subscriptions.push(Selected {
            channels: selection.channels(),
            subscription,
            was_unanswered: false,
            starting: Some(selection.clone()),
        });
        Ok(())
    }

    /// Returns the next item, or `None` once all subscriptions have ended. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Incoming> {
        loop {
            let (index, incoming) = poll_fn(|context| self.poll(context)).await?;
            self.subscriptions[index].was_unanswered |= is_unanswered(&incoming);
            let (Incoming::Message(Message { channel, .. }) | Incoming::Gap(Gap { channel, .. })) = &incoming
            else {
                return Some(incoming);
            };
            if !self.subscriptions[..index].iter().any(|earlier| earlier.channels.contains(channel)) {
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
            if next.is_ready() {
                self.subscriptions[index].note_start();
            }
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

    /// Returns whether the archives that did not answer have since supplied what was missing.
    pub(super) fn has_recovered(&self) -> bool {
        self.subscriptions
            .iter()
            .all(|selected| !selected.was_unanswered || selected.subscription.has_recovered())
    }

    /// Stops accepting new messages. Those already received are still yielded.
    pub(super) fn close(&mut self) {
        self.ends_with_history = false;
        for selected in &mut self.subscriptions {
            selected.subscription.close();
        }
    }

    /// Returns the cursor of each selection, or `None` for one that has none yet.
    pub(super) fn cursors(&self) -> Vec<Option<Cursor>> {
        self.subscriptions.iter().map(|selected| selected.subscription.cursor()).collect()
    }
}
