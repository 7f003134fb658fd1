//! Fuzz targets for input from unauthenticated peers, resolvers and members, run by `cargo xtask fuzz`.
//!
//! A [`Target`] takes arbitrary bytes and panics if the parser fails or an invariant is violated. For
//! example, an accepted frame must survive a round trip, and an honest node must never send a frame that
//! violates the protocol. Targets avoid randomness and the real clock where possible, so that failures are
//! reproducible.
//!
//! There are two runners. libFuzzer (`crates/fuzz/engine`, a separate workspace) searches for new inputs,
//! guided by coverage. `tests/corpora.rs` replays the known inputs in every `cargo xtask test`. The known
//! inputs are the seeds, which are built from the golden frames, and the saved corpus (`corpora/`, one input
//! per line).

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
mod permissions;
mod relay;
mod replay;
mod sealing;
mod steps;
mod tickets;

/// A fuzz target: one entry point for untrusted bytes.
#[derive(Debug, Clone, Copy)]
pub struct Target {
    /// Its name on the command line.
    pub name: &'static str,
    /// A one-line description of what the target fuzzes.
    pub about: &'static str,
    /// Longest input worth trying, in bytes.
    pub length_max: usize,
    /// Runs one input, and panics if it exposes a bug.
    pub run: fn(&[u8]),
    /// Returns the seed inputs.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

impl Target {
    /// All targets.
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
            name: "mqtt",
            about: "MQTT sessions: any bytes and packets of clients that move between two listeners",
            length_max: 1024,
            run: peerchannel_mqtt::fuzz::run,
            seeds: peerchannel_mqtt::fuzz::seeds,
        },
        Self {
            name: "permissions",
            about: "rights, expulsions, enrollment messages, member files and certificates with rights",
            length_max: 4096,
            run: permissions::run,
            seeds: permissions::seeds,
        },
        Self {
            name: "sealing",
            about: "sealed payloads, the entries and files of a keyring, and the frames that exchange keys",
            length_max: 4096,
            run: sealing::run,
            seeds: sealing::seeds,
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

    /// Looks up a target by name.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        Self::ALL.iter().find(|target| target.name == name)
    }
}
