//! End-to-end tests that run the `peerchannel` command as real processes and check its output.
#![allow(clippy::unwrap_used, clippy::unwrap_in_result, clippy::panic, reason = "helpers of tests")]

mod bad_input;
mod bans;
#[cfg(unix)]
mod cache;
mod certificates;
mod chat;
mod commands;
mod common;
// This module is stored next to its fixtures.
#[path = "../compat/mod.rs"]
mod compat;
mod config;
#[cfg(unix)]
mod consume;
mod delivery;
#[cfg(target_os = "linux")]
mod differential;
mod directory;
mod durable;
mod failures;
mod files;
mod finding;
#[cfg(target_os = "linux")]
mod floods;
mod headers;
mod healing;
#[cfg(unix)]
mod hints;
mod history;
#[cfg(target_os = "linux")]
mod lan;
mod load;
#[cfg(target_os = "linux")]
mod manual;
mod messages;
#[cfg(target_os = "linux")]
mod moving;
mod mqtt;
#[cfg(target_os = "linux")]
mod nat;
mod node;
mod observability;
mod passwords;
mod patterns;
#[cfg(unix)]
mod pauses;
mod permissions;
#[path = "../../../transport/tests/transport/port.rs"]
mod port;
mod refusal;
mod resolvers;
mod saved_files;
#[cfg(unix)]
mod shared_store;
mod store;
mod tickets;
mod topology;
mod typing;
mod upgrade;
