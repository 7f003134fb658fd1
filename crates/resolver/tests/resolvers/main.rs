//! Integration tests of the resolvers, on loopback and in network namespaces.
#![allow(
    clippy::unwrap_used,
    clippy::unwrap_in_result,
    clippy::panic,
    reason = "test helpers fail by panicking"
)]

mod composite;
#[cfg(feature = "dht")]
mod dht;
#[cfg(feature = "dns")]
mod dns;
#[cfg(feature = "dns")]
mod dns_server;
mod lan;
#[cfg(any(feature = "dht", feature = "dns"))]
#[path = "../../../transport/tests/transport/port.rs"]
mod port;
