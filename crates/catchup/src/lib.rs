//! Catch-up: a sans-IO state machine that reads a subscription's past messages, and then those that live delivery
//! misses (docs/protocol.md section 9).
//!
//! One [`CatchUp`] serves one subscription. It asks the *sources*, which are archives and the memory of members,
//! what they hold, plans which ranges to read, reads them in order, and reports what no source has.
//!
//! # The driver's contract
//! After creating the machine and after each [`handle`](CatchUp::handle):
//! 1. Execute every [`Output`] from [`poll_output`](CatchUp::poll_output), in order.
//! 2. Wait for the first of: a reply on a session, the condition of [`poll_wait`](CatchUp::poll_wait), the deadline
//!    of [`poll_timeout`](CatchUp::poll_timeout), or a disruption of live delivery. Pass it in as an [`Input`].
//!
//! What takes no waiting, such as a look at the member table or a signature check, the machine gets from the [`Env`]
//! that the driver lends to each call. `tests/model` has a complete driver in virtual time.
//!
//! # Example
//! A [`Surveyor`] is the first step alone, and is driven in the same way.
//! ```
//! use peerchannel_catchup::{Input, Output, Source, Surveyor};
//! use peerchannel_mesh::Time;
//! use peerchannel_wire::{Channels, ReplayEnd, ReplayQuery, ReplayReply};
//!
//! let sources = vec![Source::archive(None).into()];
//! let mut surveyor = Surveyor::new(ReplayQuery::new(Channels::All), sources, Vec::new());
//! let mut survey = surveyor.handle(Time::ZERO, Input::Timeout);
//! while let Some(output) = surveyor.poll_output() {
//!     if let Output::Ask { session, .. } = output {
//!         // An archive of all channels, which has no messages.
//!         let end = ReplayEnd { archived: true, ..ReplayEnd::default() };
//!         survey = surveyor.handle(Time::ZERO, Input::Replied { session, reply: Ok(ReplayReply::End(end)) });
//!     }
//! }
//! assert!(survey.is_some_and(|survey| survey.is_archived()));
//! ```
//!
//! # Invariants
//! * Nothing from a source is delivered before [`Env::verify`] has accepted it.
//! * Memory use grows with the number of streams, which is bounded, and not with the number of messages.
//! * A failing source causes delay, but never unreported message loss.
//! * The same inputs and the same answers of the `Env` give the same outputs.

// The interface.
mod checkpoint;
mod env;
mod io;
mod time;

// What the sources hold.
mod awaited;
mod inquiry;
mod question;
mod survey;

// What to read.
mod draft;
mod eviction;
mod ledger;
mod part;
mod placement;
mod plain;
mod plan;
mod positions;
mod predecessors;
mod staleness;

// The steps that history and following share.
mod context;
mod latest;
mod listing;
mod outputs;
mod read;
mod revisions;
mod surveying;
mod turn;

// History.
mod attempt;
mod backlog;
mod doubts;
mod history;
mod stalls;

// Following.
mod follow;
mod schedule;
mod search;
mod shortfall;

mod machine;
mod surveyor;

pub use self::checkpoint::Checkpoint;
pub use self::env::{Archive, Candidate, Checked, Cut, Env, Failure, Source, Standing};
pub use self::io::{Baseline, Input, Item, Options, Output, Wait};
pub use self::machine::CatchUp;
pub use self::survey::Survey;
pub use self::surveyor::Surveyor;
