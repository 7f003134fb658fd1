//! Tests of one node against scripted peers, following the rules of docs/protocol.md.

mod amplification;
mod candidates;
mod deferred_verification;
mod departures;
mod direct;
mod epochs;
mod failure;
mod far;
mod filters;
mod history;
mod idle;
mod introductions;
mod large;
mod links;
mod many_streams;
mod muting;
mod neighbors;
mod partitions;
mod probes;
mod receipts;
mod shuffles;
mod streams;
mod swarm;
mod trees;
mod window;
mod withholding;
