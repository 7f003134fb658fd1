//! The state of each stream: its position, what waits, where it begins for this node and when it ends.

pub(super) mod absence;
pub(super) mod baseline;
pub(super) mod expiry;
pub(super) mod floor;
pub(super) mod flow;
pub(super) mod inbound;
pub(super) mod replay;
pub(super) mod reports;
pub(super) mod rollback;
pub(super) mod sources;
pub(super) mod table;
pub(super) mod timeline_queue;
pub(super) mod timelines;
