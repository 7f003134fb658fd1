//! Connections, admission, streams and requests.

pub(crate) mod admit;
pub(crate) mod clones;
pub(crate) mod dial;
pub(crate) mod exchange;
pub(crate) mod inbox;
pub(crate) mod listeners;
pub(crate) mod node;
pub(crate) mod permits;
pub(crate) mod pool;
pub(crate) mod state;
pub(crate) mod stream;
pub(crate) mod turns;
