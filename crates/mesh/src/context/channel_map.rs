//! A map whose keys are channel names and patterns, and that is queried by channel.

use std::collections::BTreeMap;

use peerchannel_wire::{ChannelName, Channels};

/// A value for each of several channel names and patterns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ChannelMap<T> {
    pub(crate) entries: BTreeMap<Channels, T>,
}

impl<T> Default for ChannelMap<T> {
    fn default() -> Self {
        Self { entries: BTreeMap::new() }
    }
}

impl<T> ChannelMap<T> {
    /// Returns the values of all entries that include `channel`.
    pub(crate) fn matching(&self, channel: &ChannelName) -> impl Iterator<Item = &T> {
        let named = std::iter::once_with(|| self.entries.get(&Channels::One(channel.clone()))).flatten();
        self.wildcards().filter(|(key, _)| key.contains(channel)).map(|(_, value)| value).chain(named)
    }

    /// Returns the values of all entries that include every one of `channels`.
    pub(crate) fn covering(&self, channels: &Channels) -> impl Iterator<Item = &T> {
        let wildcards = self.wildcards().filter(|(key, _)| key.covers(channels));
        wildcards.map(|(_, value)| value).chain(self.entries.get(channels))
    }

    pub(crate) fn includes(&self, channel: &ChannelName) -> bool {
        self.matching(channel).next().is_some()
    }

    /// Returns whether there is an entry for all channels.
    pub(crate) fn has_all(&self) -> bool {
        matches!(self.entries.first_key_value(), Some((Channels::All, _)))
    }

    /// Returns the entries that are not names. They sort first.
    pub(crate) fn wildcards(&self) -> impl Iterator<Item = (&Channels, &T)> {
        self.entries.iter().take_while(|(key, _)| !matches!(key, Channels::One(_)))
    }
}

impl FromIterator<Channels> for ChannelMap<()> {
    fn from_iter<I: IntoIterator<Item = Channels>>(keys: I) -> Self {
        Self { entries: keys.into_iter().map(|key| (key, ())).collect() }
    }
}
