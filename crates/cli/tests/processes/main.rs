//! The `peerchannel` command as people run it: real processes, and what they print.
//!
//! What needs the machine to itself for a while is not among them, but beside this folder.
#![allow(clippy::unwrap_used, clippy::unwrap_in_result, clippy::panic, reason = "helpers of tests")]

mod bad_input;
mod bans;
mod certificates;
mod chat;
mod commands;
#[path = "../common/mod.rs"]
mod common;
mod config;
mod delivery;
mod directory;
mod failures;
mod finding;
mod history;
#[cfg(target_os = "linux")]
mod lan;
mod messages;
#[cfg(target_os = "linux")]
mod moving;
mod node;
mod observability;
mod passwords;
#[cfg(unix)]
mod pauses;
mod refusal;
mod resolvers;
#[cfg(unix)]
mod shared_store;
mod tickets;
