//! The incoming messages of the channels that `node --json` reports.
//!
//! The node keeps one subscription to all channels for its whole lifetime, and this module filters that
//! subscription's messages. Changing the selection therefore neither misses nor repeats a message. A channel
//! or pattern that starts with history gets its own subscription. If several subscriptions match a channel,
//! only the newest reports its messages.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use peerchannel::{ChannelName, Channels, Incoming, Mesh, Subscription};

use super::selection::Selection;
use crate::commands::subscribe::Start;
use crate::losses::is_unanswered;

/// The channel name that stands for all channels in JSON commands.
pub(super) const ALL: &str = "*";

/// The incoming messages of the selected channels.
#[derive(Debug)]
pub(super) struct Inbox {
    // The subscription to all channels, followed by those that started with history, oldest first.
    subscriptions: Vec<Source>,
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
    /// Whether it has reported that an archive did not answer.
    was_unanswered: bool,
}

impl Source {
    const fn new(channels: Channels, subscription: Subscription) -> Self {
        Self { channels, subscription, was_unanswered: false }
    }

    fn awaits_archive(&self) -> bool {
        self.was_unanswered && !self.subscription.has_recovered()
    }
}

impl Inbox {
    /// Creates an inbox that reports all channels.
    pub(super) fn all(mesh: &Mesh, lossless: bool) -> Self {
        let subscription = in_mode(mesh.subscribe_all(), lossless);
        Self {
            subscriptions: vec![Source::new(Channels::All, subscription)],
            selection: Selection::new(),
            turn: 0,
            lossless,
            has_given_up: false,
        }
    }

    /// Returns the next item of a selected channel, or `None` once all subscriptions have ended. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Incoming> {
        loop {
            let (index, incoming) = self.any().await?;
            self.subscriptions[index].was_unanswered |= is_unanswered(&incoming);
            let channel = match &incoming {
                Incoming::Message(message) => Some(&message.channel),
                Incoming::Gap(gap) => Some(&gap.channel),
                // A subscription with history reports about itself, and may name its pattern as the channel.
                Incoming::Incomplete(report) if index == 0 => report.channel.as_ref(),
                _ => None,
            };
            if channel.is_none_or(|channel| self.reports(index, &channel.normalized())) {
                return Some(incoming);
            }
        }
    }

    /// Returns whether the subscription at `index` reports a channel.
    fn reports(&self, index: usize, channel: &ChannelName) -> bool {
        let newer = &self.subscriptions[index + 1..];
        self.selection.has(channel) && !newer.iter().any(|source| source.channels.contains(channel))
    }

    /// Returns the next item of any subscription, with that subscription's index.
    async fn any(&mut self) -> Option<(usize, Incoming)> {
        let count = self.subscriptions.len();
        self.turn = (self.turn + 1) % count;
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

    pub(super) fn subscribe(&mut self, channels: &Channels) -> Result<(), String> {
        self.selection.subscribe(channels)
    }

    /// Subscribes starting with history, and replaces the earlier subscriptions that `channels` covers.
    pub(super) async fn begin(
        &mut self,
        mesh: &Mesh,
        channels: &Channels,
        start: Start,
    ) -> Result<(), String> {
        let subscription = match channels {
            Channels::All => mesh.subscribe_all(),
            Channels::Matching(pattern) => {
                mesh.subscribe_matching(pattern.as_str()).map_err(|error| error.to_string())?
            }
            Channels::One(name) => mesh.channel(name.as_str()).subscribe(),
        };
        let subscription = start.apply(in_mode(subscription, self.lossless));
        let subscription = subscription.await.map_err(|error| error.to_string())?;
        self.selection.subscribe(channels)?;
        self.remove_covered(channels);
        self.subscriptions.push(Source::new(with_normalized_name(channels), subscription));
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

    /// Removes the subscriptions with history that `channels` covers.
    fn remove_covered(&mut self, channels: &Channels) {
        let channels = with_normalized_name(channels);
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

fn in_mode(subscription: Subscription, lossless: bool) -> Subscription {
    if lossless { subscription.lossless() } else { subscription }
}
