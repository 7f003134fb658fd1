//! The `broadcast/repair` files.

pub(super) mod ask;
pub(super) mod backlog;
pub(super) mod catch_up;
pub(super) mod digest;
pub(super) mod search;
pub(super) mod serve;
pub(super) mod unresponsive;
