//! The `broadcast/tree` files.

pub(super) mod fallback;
pub(super) mod grow;
pub(super) mod interest;
pub(super) mod state;
