//! What strangers, resolvers and members may send, made of bytes: the targets that
//! `cargo xtask fuzz` runs.
//!
//! A [`Target`] takes any bytes at all and panics if something is wrong: in the code that reads
//! them, or in what it promises (a frame that was accepted survives another round, an honest node
//! never answers what its neighbors would have to punish). It has no chance and no clock of its
//! own where it can do without, so that an input that was found once fails for ever.
//!
//! Two things run them. libFuzzer (`crates/fuzz/engine`, a workspace of its own) looks for new inputs by
//! coverage. `tests/corpora.rs` runs the known ones with every `cargo xtask test`: the seeds, which
//! are made of the golden frames, and what fuzzing found worth keeping (`corpora/`, a line each).

#![allow(clippy::panic, reason = "it is how a target says that something is wrong")]

mod admission;
mod certificates;
mod core;
pub mod corpus;
mod diagnostics;
mod directory;
mod dns;
mod endpoint;
mod frames;
mod relay;
mod replay;
mod steps;
mod tickets;

/// One way in for bytes of others.
#[derive(Debug, Clone, Copy)]
pub struct Target {
    /// Its name on the command line.
    pub name: &'static str,
    /// What is fuzzed, in a line.
    pub about: &'static str,
    /// Longest input worth trying, in bytes.
    pub length_max: usize,
    /// Takes an input. Panics if something is wrong.
    pub run: fn(&[u8]),
    /// Inputs to begin with.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

impl Target {
    /// Every target there is.
    pub const ALL: &'static [Self] = &[
        Self {
            name: "frames",
            about: "frames of every lane, datagrams, and the bytes between them",
            length_max: 4096,
            run: frames::run,
            seeds: frames::seeds,
        },
        Self {
            name: "admission",
            about: "both sides of admission, in every mode, with frames in any order",
            length_max: 4096,
            run: admission::run,
            seeds: admission::seeds,
        },
        Self {
            name: "tickets",
            about: "tickets, cursors, names and addresses that people paste",
            length_max: 2048,
            run: tickets::run,
            seeds: tickets::seeds,
        },
        Self {
            name: "certificates",
            about: "authorities, revocation lists and the certificates that members show",
            length_max: 4096,
            run: certificates::run,
            seeds: certificates::seeds,
        },
        Self {
            name: "core",
            about: "the state machine of a mesh: any frames in any order and any state",
            length_max: 4096,
            run: core::run,
            seeds: core::seeds,
        },
        Self {
            name: "directory",
            about: "requests to a directory, its answers, and slots of the DHT",
            length_max: 2048,
            run: directory::run,
            seeds: directory::seeds,
        },
        Self {
            name: "replay",
            about: "frames of replay sessions, and a message store that takes and answers them",
            length_max: 4096,
            run: replay::run,
            seeds: replay::seeds,
        },
        Self {
            name: "diagnostics",
            about: "diagnostics reports of members",
            length_max: 1024,
            run: diagnostics::run,
            seeds: diagnostics::seeds,
        },
        Self {
            name: "relay",
            about: "frames of relays, hole punching probes, echoes, and relay addresses",
            length_max: 4096,
            run: relay::run,
            seeds: relay::seeds,
        },
        Self {
            name: "dns",
            about: "records that a name server answers with",
            length_max: 1024,
            run: dns::run,
            seeds: dns::seeds,
        },
        Self {
            name: "endpoint",
            about: "streams and datagrams of a stranger to a real node on loopback",
            length_max: 4096,
            run: endpoint::run,
            seeds: endpoint::seeds,
        },
    ];

    /// The target of this name.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        Self::ALL.iter().find(|target| target.name == name)
    }
}
