//! Loss detection and recovery: digests, pulls, and answers to pulls.

pub(super) mod ask;
pub(super) mod backlog;
pub(super) mod catch_up;
pub(super) mod digest;
pub(super) mod pull_window;
pub(super) mod search;
pub(super) mod serve;
pub(super) mod unresponsive;
