//! Tests of listeners on a simulated network in virtual time. Clients connect through pipes.
#![allow(clippy::unwrap_used, clippy::unwrap_in_result, reason = "helpers of tests")]

mod client;
mod site;

mod bridges;
mod budgets;
mod cluster;
mod directives;
mod disk;
mod import;
mod limits;
mod order;
mod protocol;
mod queues;
mod recovery;
mod retained;
mod takeover;
mod wills;
