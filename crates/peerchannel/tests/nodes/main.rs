//! Whole nodes in one process, through the public API: on loopback, or on a network in virtual time.
#![allow(clippy::unwrap_used, clippy::panic, reason = "helpers of tests")]

mod certificates;
mod chat;
#[path = "../common/mod.rs"]
mod common;
mod epochs;
mod goodbyes;
mod history;
mod intruder;
mod large;
mod membership;
mod presence;
mod requests;
mod resolvers;
mod routers;
mod streams;
