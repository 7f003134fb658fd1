//! Replay: reading the messages that other members retain or archive, and serving this node's messages to
//! them (docs/protocol.md section 9).
//!
//! ```text
//!  subscription ◄─ history ─ plan ◄─ survey ─┐            ┌─ memory: the core's retention
//!  archive sync ◄───────────── verify ◄─ source ═ session ═ serve ─┤
//!                                                         └─ archive: the message store
//! ```
//!
//! `history` reads a subscription's past messages, and `follow` then fetches those that live delivery misses.
//! Both use `inquiry` to ask the sources what they hold, which yields a `survey`. From it, `plan` selects the
//! ranges to read. `placement` finds where to start a stream that the cursor lacks, and `ledger` decides
//! which positions the cursor can drop.
//!
//! # Invariants
//! * Nothing from a source is yielded or stored before this node has verified its signature.
//! * Memory use grows with the number of streams, which is bounded, and not with the number of messages.
//! * A failing source causes delay, but never unreported message loss.

mod awaited;
mod draft;
mod follow;
mod history;
mod inquiry;
mod ledger;
mod output;
mod part;
mod placement;
mod plain;
mod plan;
mod positions;
mod predecessors;
mod purges;
mod read;
mod schedule;
mod session;
mod source;
mod staleness;
mod stalls;
mod survey;
mod unexpired;
mod value_sources;
mod values;
mod verify;

pub(crate) use self::follow::Follower;
pub(crate) use self::history::{Replay, ReplayStart};
pub(crate) use self::output::report;
pub(crate) use self::purges::purged;
pub(crate) use self::session::{FrameReader, SessionError, connect, write_frames};
pub(crate) use self::source::{LocalAnswer, Reading, SESSION_TIMEOUT, Source};
pub(crate) use self::survey::Survey;
pub(crate) use self::value_sources::{ANSWER_WAIT, ask_all, fetch_values, learn_own_values, value_sources};
pub(crate) use self::values::{Value, learn};
pub(crate) use self::verify::{Checked, Verifier};
