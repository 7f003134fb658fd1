//! The links along which messages are pushed, and the exceptions to them.

pub(super) mod fallback;
pub(super) mod grow;
pub(super) mod interest;
pub(super) mod state;
