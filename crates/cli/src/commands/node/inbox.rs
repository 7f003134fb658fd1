//! The incoming messages of the channels that `node --json` reports.
//!
//! The node keeps one subscription to all channels for its whole lifetime, and this module filters that
//! subscription's messages. Changing the selection therefore neither misses nor repeats a message. A channel
//! or pattern that starts with history gets its own subscription. If several subscriptions match a channel,
//! only the newest reports its messages.
//!
//! A selective node would then receive everything. Unless all channels are selected, it has a live subscription for
//! each channel or pattern instead. Of those, the oldest reports a channel, so none has to take over from another.

use std::collections::HashMap;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use peerchannel::{
    ChannelName, Channels, Epoch, Incoming, Lane, Mesh, Message, NodeId, Sequence, Subscription,
};

use super::selection::Selection;
use crate::commands::subscribe::Start;
use crate::losses::is_unanswered;

/// The channel name that stands for all channels in JSON commands.
pub(super) const ALL: &str = "*";

/// The incoming messages of the selected channels.
#[derive(Debug)]
pub(super) struct Inbox {
    // Oldest first.
    subscriptions: Vec<Source>,
    is_selective: bool,
    handover: Handover,
    selection: Selection,
    // Round-robin offset for polling the subscriptions, so that a busy channel cannot starve the others.
    turn: usize,
    lossless: bool,
    /// Whether a subscription was removed while an archive still owed it messages.
    has_given_up: bool,
}

#[derive(Debug)]
struct Source {
    channels: Channels,
    subscription: Subscription,
    has_history: bool,
    /// Whether it has reported that an archive did not answer.
    was_unanswered: bool,
}

impl Source {
    const fn new(channels: Channels, subscription: Subscription) -> Self {
        Self { channels, subscription, has_history: false, was_unanswered: false }
    }

    fn awaits_archive(&self) -> bool {
        self.was_unanswered && !self.subscription.has_recovered()
    }
}

/// The change from a selective node's initial subscription to its first named one. Both were open for a moment.
#[derive(Debug, Default)]
struct Handover {
    /// The initial subscription, closed, until its messages in the named channels are reported.
    closed: Option<Source>,
    /// The last message of each stream that it has reported.
    reported: HashMap<(NodeId, Epoch, ChannelName, Lane), Sequence>,
}

impl Handover {
    /// Returns the next item of the closed subscription. Cancel safe.
    async fn next(&mut self) -> Option<Incoming> {
        let source = self.closed.as_mut()?;
        while let Some(incoming) = source.subscription.next().await {
            if channel_of(&incoming).is_none_or(|channel| source.channels.contains(&channel.normalized())) {
                if let Incoming::Message(message) = &incoming {
                    self.reported.insert(stream_of(message), message.sequence);
                }
                return Some(incoming);
            }
        }
        self.closed = None;
        None
    }

    fn has_reported(&self, incoming: &Incoming) -> bool {
        let Incoming::Message(message) = incoming else { return false };
        self.reported.get(&stream_of(message)).is_some_and(|last| message.sequence <= *last)
    }
}

impl Inbox {
    /// Creates an inbox that reports all channels.
    pub(super) fn all(mesh: &Mesh, lossless: bool, is_selective: bool) -> Self {
        let subscription = in_mode(mesh.subscribe_all(), lossless);
        Self {
            subscriptions: vec![Source::new(Channels::All, subscription)],
            is_selective,
            handover: Handover::default(),
            selection: Selection::new(),
            turn: 0,
            lossless,
            has_given_up: false,
        }
    }

    /// Returns the next item of a selected channel, or `None` once all subscriptions have ended. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Incoming> {
        if let Some(incoming) = self.handover.next().await {
            return Some(incoming);
        }
        loop {
            let (index, incoming) = self.any().await?;
            let source = &mut self.subscriptions[index];
            source.was_unanswered |= is_unanswered(&incoming);
            if !source.has_history && self.handover.has_reported(&incoming) {
                continue;
            }
            // A subscription with history reports about itself, and may name its pattern as the channel.
            let is_own_report = source.has_history && matches!(incoming, Incoming::Incomplete(_));
            if is_own_report || channel_of(&incoming).is_none_or(|channel| self.reports(index, channel)) {
                return Some(incoming);
            }
        }
    }

    /// Returns whether the subscription at `index` reports a channel.
    fn reports(&self, index: usize, channel: &ChannelName) -> bool {
        let channel = channel.normalized();
        let has_channel = |source: &Source| source.channels.contains(&channel);
        let with_history =
            self.subscriptions.iter().rposition(|source| source.has_history && has_channel(source));
        let reporter = with_history.or_else(|| self.subscriptions.iter().position(has_channel));
        self.selection.has(&channel) && reporter.is_none_or(|reporter| reporter == index)
    }

    /// Returns the next item of any subscription, with that subscription's index.
    async fn any(&mut self) -> Option<(usize, Incoming)> {
        let count = self.subscriptions.len();
        self.turn = (self.turn + 1).checked_rem(count)?;
        poll_fn(|context| {
            let mut outcome = Poll::Ready(None);
            for index in (self.turn..count).chain(0..self.turn) {
                // A fresh future per poll is fine, because the subscription holds the wait state.
                match pin!(self.subscriptions[index].subscription.next()).poll(context) {
                    Poll::Ready(Some(incoming)) => return Poll::Ready(Some((index, incoming))),
                    Poll::Ready(None) => {}
                    Poll::Pending => outcome = Poll::Pending,
                }
            }
            outcome
        })
        .await
    }

    pub(super) fn subscribe(&mut self, mesh: &Mesh, channels: &Channels) -> Result<(), String> {
        if !self.is_selective {
            return self.selection.subscribe(channels);
        }
        let source = Source::new(with_normalized_name(channels), self.open(mesh, channels)?);
        self.selection.subscribe(channels)?;
        if let Some(mut initial) = self.take_unneeded_all() {
            initial.subscription.close();
            initial.channels = source.channels.clone();
            self.handover.closed = Some(initial);
        }
        if !self.subscriptions.iter().any(|older| older.channels.covers(&source.channels)) {
            self.subscriptions.push(source);
        }
        Ok(())
    }

    /// Subscribes starting with history, and replaces the earlier subscriptions that `channels` covers.
    pub(super) async fn begin(
        &mut self,
        mesh: &Mesh,
        channels: &Channels,
        start: Start,
    ) -> Result<(), String> {
        let subscription = self.open(mesh, channels)?.start(start.into());
        let subscription = subscription.await.map_err(|error| error.to_string())?;
        self.selection.subscribe(channels)?;
        self.remove_covered(channels);
        let source = Source::new(with_normalized_name(channels), subscription);
        self.subscriptions.push(Source { has_history: true, ..source });
        Ok(())
    }

    pub(super) fn unsubscribe(&mut self, channels: &Channels) -> Result<(), String> {
        self.selection.unsubscribe(channels)?;
        self.remove_covered(channels);
        Ok(())
    }

    /// Returns whether the archives that did not answer have since supplied what was missing.
    pub(super) fn has_recovered(&self) -> bool {
        !self.has_given_up && !self.subscriptions.iter().any(Source::awaits_archive)
    }

    /// Stops accepting new messages.
    pub(super) fn close(&mut self) {
        self.subscriptions.iter_mut().for_each(|source| source.subscription.close());
    }

    fn open(&self, mesh: &Mesh, channels: &Channels) -> Result<Subscription, String> {
        let subscription = match channels {
            Channels::All => mesh.subscribe_all(),
            Channels::Matching(pattern) => {
                mesh.subscribe_matching(pattern.as_str()).map_err(|error| error.to_string())?
            }
            Channels::One(name) => mesh.channel(name.as_str()).subscribe(),
        };
        Ok(in_mode(subscription, self.lossless))
    }

    /// Removes a selective node's subscription to all channels, if only named ones are selected.
    fn take_unneeded_all(&mut self) -> Option<Source> {
        if !self.is_selective || self.selection.has_rest() {
            return None;
        }
        let index = self.subscriptions.iter().position(|source| source.channels == Channels::All)?;
        let source = self.subscriptions.remove(index);
        self.has_given_up |= source.awaits_archive();
        Some(source)
    }

    /// Removes the subscriptions that `channels` covers, and a needless one to all channels.
    fn remove_covered(&mut self, channels: &Channels) {
        let channels = with_normalized_name(channels);
        self.take_unneeded_all();
        self.handover.closed.take_if(|source| channels.covers(&source.channels));
        let is_covered =
            |source: &mut Source| source.channels != Channels::All && channels.covers(&source.channels);
        for removed in self.subscriptions.extract_if(.., is_covered) {
            self.has_given_up |= removed.awaits_archive();
        }
    }
}

/// Returns the normalized form of a channel name, under which it is stored and compared.
pub(super) fn normalized(channel: &str) -> String {
    ChannelName::new(channel).map_or_else(|_| channel.to_owned(), |name| name.normalized().to_string())
}

/// Normalizes the name of a single channel. A pattern matches all spellings anyway.
fn with_normalized_name(channels: &Channels) -> Channels {
    match channels {
        Channels::One(name) => Channels::One(name.normalized()),
        other => other.clone(),
    }
}

fn channel_of(incoming: &Incoming) -> Option<&ChannelName> {
    match incoming {
        Incoming::Message(message) => Some(&message.channel),
        Incoming::Gap(gap) => Some(&gap.channel),
        Incoming::Incomplete(report) => report.channel.as_ref(),
        _ => None,
    }
}

fn stream_of(message: &Message) -> (NodeId, Epoch, ChannelName, Lane) {
    (message.from, message.epoch, message.channel.clone(), message.lane)
}

fn in_mode(subscription: Subscription, lossless: bool) -> Subscription {
    if lossless { subscription.lossless() } else { subscription }
}
