//! Warnings about JSON commands whose channel or pattern probably does not select what was meant.

use std::collections::BTreeSet;

use peerchannel::channel::PatternHint;
use peerchannel::{ChannelName, Channels};

use super::command::Command;
use super::inbox::ALL;

/// Maximum number of selections that are remembered as warned about (a guess). Further ones warn each time.
const WARNED_MAX: usize = 256;

/// The selections that were warned about. Each gets one warning, however many commands use it.
#[derive(Debug, Default)]
pub(super) struct Hints(BTreeSet<Channels>);

impl Hints {
    /// Returns the text of the warning for a command, if one is due.
    pub(super) fn check(&mut self, command: &Command) -> Option<String> {
        let channels = selection(command)?;
        let hint = PatternHint::of(&channels).filter(|_| !self.0.contains(&channels))?;
        let is_name = matches!(channels, Channels::One(_));
        if self.0.len() < WARNED_MAX {
            self.0.insert(channels);
        }
        Some(if is_name && hint.suggestion().is_some() {
            format!("{hint}; `subscribe` and `consume` take a `pattern` instead of a `channel`")
        } else {
            hint.to_string()
        })
    }
}

fn selection(command: &Command) -> Option<Channels> {
    Some(match command {
        Command::Subscribe(channels, _) | Command::Unsubscribe(channels) => channels.clone(),
        Command::Consume(group) => group.channels.clone(),
        Command::Publish(message) => Channels::One(message.channel.clone()),
        Command::Request(request) => Channels::One(request.channel.clone()),
        Command::Serve { channel, .. } => Channels::One(channel.clone()),
        Command::Filter(rule) if rule.channel != ALL => Channels::One(ChannelName::new(&rule.channel).ok()?),
        _ => return None,
    })
}
