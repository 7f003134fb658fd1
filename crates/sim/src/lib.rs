//! A deterministic simulation of thousands of Peer Channel nodes in virtual time.
//!
//! [`World::run`] takes a [`Plan`] (the nodes, the network and the faults) and returns an [`Outcome`]
//! (measurements and invariant violations). The nodes are the production state machines of
//! `peerchannel-mesh`; the world simulates their environment.
//!
//! # Scenarios
//!
//! A [`scenario`] is a plan with its targets, stored as a TOML file. A [`report`] evaluates its outcomes over
//! several seeds and lists each failure with the command that replays it. A [`plot`] draws one outcome. A
//! [`suite`] runs many scenarios and can resume after an interruption. `cargo xtask sim` is the command line
//! for all of these, and the folder `scenarios` has the project's scenarios.
//!
//! ```
//! use peerchannel_sim::World;
//! use peerchannel_sim::report::Report;
//! use peerchannel_sim::scenario::{Overrides, Scenario, Shelf};
//!
//! let text = r#"
//!     title = "a third of a small mesh crashes"
//!     nodes = 12
//!     duration = "50s"
//!     [join]
//!     over = "5s"
//!     [[event]]
//!     at = "25s"
//!     kind = "crash"
//!     count = 4
//!     [[target]]
//!     metric = "components_end"
//!     at_most = 1
//! "#;
//! let scenario = Scenario::parse("third", text, |name| Shelf::own().text(name))?;
//! let same = Overrides::default();
//! let outcomes = (1..=2).map(|seed| Ok(World::run(scenario.plan(seed, same)?)?));
//! let outcomes = outcomes.collect::<Result<Vec<_>, Box<dyn std::error::Error>>>()?;
//! let report = Report::new(&scenario, same, "this code", outcomes);
//! println!("{}", report.to_text());
//! assert_eq!(report.rows[0].summary.map(|over_seeds| over_seeds.worst), Some(1.0));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod branches;
mod outcome;
mod plan;
pub mod plot;
pub mod report;
pub mod scenario;
pub mod suite;
mod world;

mod directory;
mod host;
mod link;
mod place;
mod traffic;
pub mod transport;

mod ledger;
mod meter;
mod watch;

mod fake_crypto;
mod rng;
mod slab;
mod wheel;

pub use branches::{RECOVERY_BRANCHES, unreached};
pub use outcome::{
    Counts, Distribution, FalseFailures, Mark, Outcome, SOON_S, Sample, VIOLATIONS_KEPT, Violation,
};
pub use plan::{
    Admission, BandwidthClass, Checks, Churn, Happening, Join, Map, Mood, NODES_MAX, Packets, Plan,
    PlanError, Resolver, Scripted, Sybils, Traffic, Who,
};
pub use world::World;
