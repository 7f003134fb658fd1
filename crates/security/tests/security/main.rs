//! Integration tests of certificates, revocation and password rate limits.
#![allow(
    clippy::unwrap_used,
    clippy::unwrap_in_result,
    clippy::panic,
    reason = "test helpers fail by panicking"
)]

mod certificates;
mod guesses;
// Other systems ship LibreSSL, or no `openssl` command.
#[cfg(target_os = "linux")]
mod revocation;
