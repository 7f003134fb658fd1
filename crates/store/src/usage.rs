//! Usage counters of a store.

/// The size of a store's contents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Usage {
    /// Bytes of batches and latest values, as counted against the retention limits.
    pub archive_bytes: u64,
    /// Number of streams, including those whose messages have all expired.
    pub streams: u64,
    /// Latest values, including deletions.
    pub values: u64,
    /// Messages in the outbox.
    pub outbox_messages: u64,
    /// The bytes of the messages in the outbox.
    pub outbox_bytes: u64,
    /// A number greater than every id in the outbox.
    pub outbox_next: u64,
    /// The highest epoch in which the outbox has sent a message, or zero if that is unknown. An epoch is a
    /// time in ms since 1970.
    pub outbox_epoch: u64,
}
