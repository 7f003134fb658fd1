//! Holds, by which an absent reader keeps messages beyond the retention limits.

use std::fmt::Debug;
use std::panic::RefUnwindSafe;

use peerchannel_wire::{ChannelName, Headers};

/// The messages that readers still need. The store passes over them when it evicts, and does not count them against
/// their rule. Whoever sets the holds must limit their size.
///
/// Holds lapse ten minutes after the last [`Changes::hold`](crate::Changes::hold).
pub trait Holds: Debug + RefUnwindSafe + Send + Sync {
    /// Returns the id of a hold on a batch that was stored at `stored_ms`. `headers` reads the headers of its messages
    /// from disk, and returns none if the batch is damaged.
    fn find(
        &self,
        channel: &ChannelName,
        stored_ms: u64,
        headers: &mut dyn FnMut() -> Vec<Headers>,
    ) -> Option<u64>;

    /// Returns whether no reader relies on finding a message after a crash, so that its commit may wait for later ones.
    fn may_defer(&self, _channel: &ChannelName, _headers: &Headers) -> bool {
        false
    }
}

/// What a store keeps only because of its [`Holds`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct HeldUsage {
    /// The size of the held batches.
    pub bytes: u64,
    /// The id of the hold with the most bytes, and when its oldest batch was stored.
    pub largest: Option<(u64, u64)>,
}
