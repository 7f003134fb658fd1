//! Reading the messages that other members retain or archive (docs/protocol.md section 9).
//!
//! ```text
//!  subscription ◄─ subscriber ◄─ CatchUp ◄─ task ◄─ sessions ◄─┐            ┌─ the core's memory
//!  archive sync, keyed writes ◄────────────────── verify ◄── source ═ session ═┤
//!                                                                            └─ the message store
//! ```
//!
//! The crate `peerchannel-catchup` makes all decisions about a subscription's history and catch-up. `task` executes
//! its outputs, and `subscriber` answers its questions about the mesh and the subscription.
//!
//! # Invariant
//! Nothing from a source is yielded or stored before this node has verified its signature.

mod channels;
mod items;
mod lookups;
mod own_start;
mod purges;
mod restore;
mod roster;
mod session;
mod sessions;
mod source;
mod subscriber;
mod task;
mod unexpired;
mod value_sources;
mod values;
mod verify;

pub(crate) use self::channels::list_channels;
pub(crate) use self::items::report;
pub(crate) use self::lookups::Lookups;
pub(crate) use self::own_start::OwnStart;
pub(crate) use self::purges::purged;
pub(crate) use self::restore::{Keeper, hand_over, heir};
pub(crate) use self::session::{FrameReader, SessionError, connect, write_frames, write_reply};
pub(crate) use self::sessions::survey;
pub(crate) use self::source::{LocalAnswer, Reading, SESSION_TIMEOUT};
pub(crate) use self::subscriber::{HistoryFilter, HistorySink};
pub(crate) use self::task::Replays;
pub(crate) use self::value_sources::{ANSWER_WAIT, ask_all, fetch_values, learn_own_values, value_sources};
pub(crate) use self::values::Value;
pub(crate) use self::verify::Verifier;
