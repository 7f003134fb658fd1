//! Public value types and errors.

pub(crate) mod config;
pub(crate) mod error;
pub(crate) mod events;
pub(crate) mod incomplete;
pub(crate) mod leave;
pub(crate) mod log;
pub(crate) mod log_target;
pub(crate) mod message;
pub(crate) mod refusal;
pub(crate) mod status;
