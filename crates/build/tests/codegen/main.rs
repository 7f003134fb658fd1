//! Integration tests of the service generator and the code it generates.
#![allow(
    clippy::unwrap_used,
    clippy::unwrap_in_result,
    clippy::panic,
    reason = "test helpers fail by panicking"
)]

mod services;
mod text;
