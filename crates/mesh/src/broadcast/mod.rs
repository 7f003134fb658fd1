//! The broadcast component, which disseminates messages reliably and in order.
//!
//! Batches are pushed along trees and announced on other links (Plumtree, Leitão et al., SRDS 2007).
//! Neighbors also exchange digests to find messages that were neither pushed nor announced to them
//! (range-based set reconciliation, Meyer 2023). See docs/protocol.md section 4.
//!
//! Each submodule owns its state, and imports only the submodules below it in this table. To follow one
//! message through all of them, start at `dispatch::flood`.
//!
//! | Module | Type | Owns |
//! |---|---|---|
//! | `dispatch` | `Broadcast` | the types below, the receive path and the entry points |
//! | `repair` | `LossRecovery` | loss detection, pulls and digests |
//! | `selection` | `Selector`, `Exchange`, `Backbone` | the channels of selective members, and when they stand in |
//! | `swarm` | `Seeding`, `Downloads` | the offers and pipelines of congested channels |
//! | `tree` | `Plumtree` | eager and lazy peers, announcements and interest |
//! | `chunked` | `ChunkTransfers` | reassemblies and uploads of large messages |
//! | `baseline` | `JoinBaseline` | the boundary between history and live messages |
//! | `stream` | `StreamTable` | positions, hold-back buffers and in-order delivery |
//! | `uncertified` | `UncertifiedBatches` | batches that await their publisher's certificate |
//!
//! # Invariants
//! - Messages of a stream are delivered in sequence and at most once. A lost range is one `Event::Gap`.
//! - Nothing is delivered before the baseline is known, or forwarded before its signature is verified.
//! - Streams, held-back bytes, trees and each neighbor's queues are bounded.

mod baseline;
mod chunked;
mod dispatch;
pub(crate) mod env;
mod order;
mod repair;
mod selection;
mod stream;
mod swarm;
mod tree;
mod uncertified;

pub(crate) use self::baseline::Discovery;
pub(crate) use self::chunked::{is_sent_in_chunks, swarmed_manifest};
pub(crate) use self::dispatch::Broadcast;
pub(crate) use self::env::{BroadcastEvent, broadcast_env};
pub(crate) use self::stream::{COMPARED_AFTER_END, Inbound, is_verifiable};
pub use self::tree::Interest;
