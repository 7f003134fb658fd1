//! The `broadcast/chunked` files.

pub(super) mod reassembly;
pub(super) mod receive;
pub(super) mod upload;
