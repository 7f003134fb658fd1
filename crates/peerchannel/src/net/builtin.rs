//! The streams that nodes open to each other for their own protocols.

use peerchannel_wire::{ChannelName, MissingRight, Right, Rights};

/// The byte stream services that are built into a node. Release 0.1.0 has none, and refuses such streams as
/// having no listener.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Builtin {
    Replay,
    Diagnostics,
    Renewal,
    Keys,
}

impl Builtin {
    /// Returns the channel on which this service's streams are opened.
    pub(crate) const fn channel(self) -> &'static str {
        match self {
            Self::Replay => "$peerchannel/replay",
            Self::Diagnostics => "$peerchannel/diagnostics",
            Self::Renewal => "$peerchannel/renewal",
            Self::Keys => "$peerchannel/keys",
        }
    }

    /// Checks that a member with `opener`'s rights may open a stream in `channel`, which may be that of a service.
    /// The services check further rights themselves.
    pub(super) fn check_opener(channel: &ChannelName, opener: &Rights) -> Result<(), MissingRight> {
        match Self::of(channel) {
            Some(Self::Diagnostics) => opener.check(Right::Diagnostics),
            Some(Self::Replay | Self::Renewal | Self::Keys) => Ok(()),
            None => opener.check_exchange(channel),
        }
    }

    pub(super) fn of(channel: &ChannelName) -> Option<Self> {
        [Self::Replay, Self::Diagnostics, Self::Renewal, Self::Keys]
            .into_iter()
            .find(|kind| kind.channel() == channel.as_str())
    }
}
