//! Integration tests of the directory server and its stores.
#![allow(
    clippy::unwrap_used,
    clippy::unwrap_in_result,
    clippy::panic,
    reason = "test helpers fail by panicking"
)]

mod crash;
mod kill;
mod named;
#[path = "../../../transport/tests/transport/port.rs"]
mod port;
#[cfg(all(unix, feature = "postgres"))]
#[path = "../../../cli/tests/processes/common/postgres.rs"]
#[allow(dead_code, reason = "the tests of the command use the rest")]
mod postgres;
mod service;
#[cfg(all(unix, feature = "postgres"))]
mod shared;
