//! The messages that this node's archive has yet to sync to disk.
//!
//! While the archive is the only custodian, it does not confirm them, because its restart would lose the only copy
//! (docs/protocol.md section 4.15).

use std::collections::BTreeMap;

use peerchannel_wire::{Channels, Sequence, StreamId};

#[derive(Debug, Default)]
pub(crate) struct Unsynced {
    /// The archived channels. Empty unless the driver reports its syncs.
    channels: Vec<Channels>,
    /// For each stream, the message before the first one that may not be on disk.
    positions: BTreeMap<StreamId, Sequence>,
    /// Whether a confirmation was withheld since the driver last asked.
    is_awaited: bool,
}

impl Unsynced {
    pub(crate) fn set_channels(&mut self, channels: Vec<Channels>) {
        self.channels = channels;
    }

    /// Records that the messages of a stream from `first` on are handed to the disk.
    pub(crate) fn add(&mut self, stream: &StreamId, first: Sequence) {
        if !self.is_archived(stream) {
            return;
        }
        match self.positions.get_mut(stream) {
            Some(position) => *position = first.previous().min(*position),
            None => _ = self.positions.insert(stream.clone(), first.previous()),
        }
    }

    /// Replaces the positions with those that `unsynced` returns, and returns the streams that have advanced.
    pub(super) fn update(&mut self, unsynced: impl Fn(&StreamId) -> Option<Sequence>) -> Vec<StreamId> {
        let mut advanced = Vec::new();
        self.positions.retain(|stream, position| {
            let rest = unsynced(stream);
            if rest != Some(*position) {
                advanced.push(stream.clone());
            }
            *position = rest.unwrap_or_default();
            rest.is_some()
        });
        advanced
    }

    pub(super) fn retain(&mut self, followed: impl Fn(&StreamId) -> bool) {
        self.positions.retain(|stream, _| followed(stream));
    }

    pub(super) const fn note_awaited(&mut self) {
        self.is_awaited = true;
    }

    pub(crate) fn take_awaited(&mut self) -> bool {
        std::mem::take(&mut self.is_awaited)
    }

    pub(super) fn position(&self, stream: &StreamId) -> Option<Sequence> {
        self.positions.get(stream).copied()
    }

    pub(crate) fn positions(&self) -> impl Iterator<Item = (&StreamId, Sequence)> {
        self.positions.iter().map(|(stream, position)| (stream, *position))
    }

    pub(super) fn streams(&self) -> impl Iterator<Item = &StreamId> {
        self.positions.keys()
    }

    pub(super) fn is_archived(&self, stream: &StreamId) -> bool {
        self.channels.iter().any(|kept| kept.contains(&stream.channel))
    }
}
