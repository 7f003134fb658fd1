//! Integration tests of NAT traversal. Relays and hole punching are tested on a simulated network in virtual
//! time, and WebSockets on the loopback interface.

#![allow(clippy::unwrap_used, reason = "helpers of tests")]

mod paths;
mod relay;
mod websocket;
mod world;
