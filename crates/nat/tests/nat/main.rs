//! Relays and hole punching over a simulated network in virtual time, and WebSockets on loopback.

#![allow(clippy::unwrap_used, reason = "helpers of tests")]

mod paths;
mod relay;
mod websocket;
mod world;
