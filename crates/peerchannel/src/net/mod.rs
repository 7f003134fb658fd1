//! Connections, admission, streams and requests.

pub(crate) mod admit;
pub(crate) mod clones;
pub(crate) mod dial;
pub(crate) mod exchange;
pub(crate) mod permits;
pub(crate) mod pool;
pub(crate) mod stream;
pub(crate) mod turns;
