//! Selection of the channels whose messages `node --json` reports. All channels are selected until a JSON
//! command changes the selection.
//!
//! The node keeps one subscription to all channels for its whole lifetime, and this module filters that
//! subscription's messages. Changing the selection therefore neither misses nor repeats a message. A channel
//! that starts with history gets its own subscription, and is filtered out of the main one.

use std::collections::BTreeSet;

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use peerchannel::{ChannelName, History, Incoming, Mesh, Subscription};

/// The channel name that stands for all channels in JSON commands.
pub(super) const ALL: &str = "*";

/// Maximum number of channels that JSON commands may subscribe to or exclude by name (a guess).
const CHANNELS_MAX: usize = 1024;

/// The incoming messages of the selected channels.
#[derive(Debug)]
pub(super) struct Inbox {
    subscription: Subscription,
    chosen: ChannelSet,
    // Dedicated subscriptions of the channels that started with history.
    begun: Vec<(String, Subscription)>,
    // Round-robin offset for polling the subscriptions, so that a busy channel cannot starve the others.
    turn: usize,
    lossless: bool,
}

impl Inbox {
    /// Creates an inbox that reports all channels.
    pub(super) fn all(mesh: &Mesh, lossless: bool) -> Self {
        Self {
            subscription: in_mode(mesh.subscribe_all(), lossless),
            lossless,
            chosen: ChannelSet::Initial,
            begun: Vec::new(),
            turn: 0,
        }
    }

    /// Returns the next item of a selected channel, or `None` once all subscriptions have ended. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Incoming> {
        loop {
            let (incoming, begun) = self.any().await?;
            let has = |channel: &str| {
                self.chosen.has(channel) && !self.begun.iter().any(|(other, _)| other == channel)
            };
            if begun || channel_of(&incoming).is_none_or(|channel| has(channel.as_str())) {
                return Some(incoming);
            }
        }
    }

    /// Returns the next item of any subscription, and whether that subscription started with history.
    async fn any(&mut self) -> Option<(Incoming, bool)> {
        self.turn = self.turn.wrapping_add(1);
        poll_fn(|context| {
            let count = self.begun.len() + 1;
            let mut outcome = Poll::Ready(None);
            for index in (0..count).map(|index| (index + self.turn) % count) {
                let (subscription, begun) = match self.begun.get_mut(index) {
                    Some((_, subscription)) => (subscription, true),
                    None => (&mut self.subscription, false),
                };
                // A fresh future per poll is fine, because the subscription holds the wait state.
                match pin!(subscription.next()).poll(context) {
                    Poll::Ready(Some(incoming)) => return Poll::Ready(Some((incoming, begun))),
                    Poll::Ready(None) => {}
                    Poll::Pending => outcome = Poll::Pending,
                }
            }
            outcome
        })
        .await
    }

    pub(super) fn subscribe(&mut self, channel: &str) -> Result<(), String> {
        self.chosen.subscribe(&normalized(channel))
    }

    /// Stops accepting new messages.
    pub(super) fn close(&mut self) {
        self.subscription.close();
        self.begun.iter_mut().for_each(|(_, subscription)| subscription.close());
    }

    /// Subscribes to a channel starting with history, replacing any earlier subscription to it.
    pub(super) async fn begin(&mut self, mesh: &Mesh, channel: &str, history: History) -> Result<(), String> {
        let subscription = in_mode(mesh.channel(channel).subscribe(), self.lossless).history(history);
        let subscription = subscription.await.map_err(|error| error.to_string())?;
        let channel = &*normalized(channel);
        self.chosen.subscribe(channel)?;
        self.begun.retain(|(other, _)| other != channel);
        self.begun.push((channel.to_owned(), subscription));
        Ok(())
    }

    pub(super) fn unsubscribe(&mut self, channel: &str) -> Result<(), String> {
        let channel = &*normalized(channel);
        self.chosen.unsubscribe(channel)?;
        self.begun.retain(|(other, _)| channel != ALL && other != channel);
        Ok(())
    }
}

/// The set of selected channels.
#[derive(Debug, PartialEq, Eq)]
enum ChannelSet {
    /// No command has selected channels yet. All channels are reported until the first `subscribe` command.
    Initial,
    /// All channels are selected, except those in the set.
    AllBut(BTreeSet<String>),
    /// Only the channels in the set are selected.
    Only(BTreeSet<String>),
}

impl ChannelSet {
    fn has(&self, channel: &str) -> bool {
        match self {
            Self::Initial => true,
            Self::AllBut(except) => !except.contains(channel),
            Self::Only(only) => only.contains(channel),
        }
    }

    fn subscribe(&mut self, channel: &str) -> Result<(), String> {
        match self {
            _ if channel == ALL => *self = Self::AllBut(BTreeSet::new()),
            Self::Initial => *self = Self::Only(BTreeSet::from([channel.to_owned()])),
            Self::AllBut(except) => {
                except.remove(channel);
            }
            Self::Only(only) => add(only, channel)?,
        }
        Ok(())
    }

    fn unsubscribe(&mut self, channel: &str) -> Result<(), String> {
        match self {
            _ if channel == ALL => *self = Self::Only(BTreeSet::new()),
            Self::Initial => *self = Self::AllBut(BTreeSet::from([channel.to_owned()])),
            Self::AllBut(except) => add(except, channel)?,
            Self::Only(only) => {
                if !only.remove(channel) {
                    return Err(format!("not subscribed to {channel:?}"));
                }
            }
        }
        Ok(())
    }
}

fn add(channels: &mut BTreeSet<String>, channel: &str) -> Result<(), String> {
    if channels.len() >= CHANNELS_MAX && !channels.contains(channel) {
        return Err(format!("{CHANNELS_MAX} channels are subscribed by name, which is the limit: use \"*\""));
    }
    channels.insert(channel.to_owned());
    Ok(())
}

/// Returns the normalized form of a channel name, under which the inbox stores and compares it.
pub(super) fn normalized(channel: &str) -> String {
    ChannelName::new(channel).map_or_else(|_| channel.to_owned(), |name| name.normalized().to_string())
}

fn in_mode(subscription: Subscription, lossless: bool) -> Subscription {
    if lossless { subscription.lossless() } else { subscription }
}

fn channel_of(incoming: &Incoming) -> Option<ChannelName> {
    match incoming {
        Incoming::Message(message) => Some(message.channel.normalized()),
        Incoming::Gap(gap) => Some(gap.channel.normalized()),
        Incoming::Incomplete(report) => report.channel.as_ref().map(ChannelName::normalized),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscribing_and_unsubscribing_update_the_set_of_selected_channels() {
        let mut chosen = ChannelSet::Initial;
        assert!(chosen.has("a") && chosen.has("b"));
        chosen.subscribe("a").unwrap();
        assert!(chosen.has("a") && !chosen.has("b"));
        chosen.subscribe("b").unwrap();
        chosen.unsubscribe("a").unwrap();
        assert!(!chosen.has("a") && chosen.has("b"));
        assert!(chosen.unsubscribe("a").unwrap_err().contains("\"a\""));
        chosen.subscribe(ALL).unwrap();
        chosen.unsubscribe("a").unwrap();
        assert!(!chosen.has("a") && chosen.has("c"));
        chosen.unsubscribe(ALL).unwrap();
        assert!(!chosen.has("c"));
    }

    #[test]
    fn number_of_selected_channels_is_bounded() {
        let mut chosen = ChannelSet::Only(BTreeSet::new());
        for number in 0..CHANNELS_MAX {
            chosen.subscribe(&number.to_string()).unwrap();
        }
        chosen.subscribe("0").unwrap();
        assert!(chosen.subscribe("one more").unwrap_err().contains("1024"));
    }
}
