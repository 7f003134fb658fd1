//! The result of [`Mesh::list_channels`](crate::Mesh::list_channels).

use std::time::SystemTime;

use peerchannel_wire::ChannelName;

/// The channels that have messages or latest values.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChannelList {
    /// The channels, ordered by name.
    pub channels: Vec<ChannelInfo>,
    /// Whether every archive has answered in full, or without archives some other member. Otherwise channels may be
    /// missing, and counts too low.
    pub complete: bool,
}

/// What the mesh holds of one channel. Each figure is that of the archive or member that has the most.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChannelInfo {
    /// The channel.
    pub name: ChannelName,
    /// The number of messages.
    pub messages: u64,
    /// The number of keys that have a latest value.
    pub values: u64,
    /// The size of the messages and values in bytes, with signatures and other overhead.
    pub bytes: u64,
    /// When the newest message was published, by its publisher's clock.
    pub last_published: SystemTime,
    /// The number of messages that an archive has on disk.
    pub archived: u64,
}
