//! Integration tests that run full nodes in one process, through the public API, on loopback or on a
//! simulated network.
#![allow(clippy::unwrap_used, clippy::panic, reason = "helpers of tests")]

mod absences;
mod backpressure;
mod certificates;
mod chat;
#[cfg(all(feature = "json", feature = "cbor"))]
mod codecs;
mod common;
mod copies;
mod diagnostics;
mod durable;
mod epochs;
mod find_member;
mod flush;
mod fullstack;
mod healing;
mod history;
mod idle;
mod intruder;
mod large;
mod leaving;
mod lifecycle;
mod lines;
mod membership;
mod nats;
mod parity;
mod permissions;
#[path = "../../../transport/tests/transport/port.rs"]
mod port;
mod presence;
mod requests;
mod resolvers;
mod seeded;
mod selective;
mod shutdown;
mod site;
mod spellings;
mod standalone;
mod starts;
mod streams;
mod websockets;
mod workers;
mod world;
