//! Recovery of the messages that a node missed while it was offline, if their publishers have left or failed
//! since.
//!
//! Digests omit the streams of such publishers, because nodes expire ended streams at different times. A node
//! that was partitioned, asleep or suspended would therefore never learn of those streams. So when a neighbor
//! returns, this node sends it the positions of the ended streams. (A neighbor that supports timelines gets
//! those instead.) The neighbor then pulls the messages like any missing ones, and floods them to the other
//! nodes that were in its partition.

use std::time::Duration;

use peerchannel_wire::{ControlFrame, Features, Sequence, StreamId};

use super::digest::{list_positions, pack_frames};
use crate::broadcast::env::Env;
use crate::broadcast::stream::{COMPARED_AFTER_END, ENDED_STREAM_LIFETIME, StreamTable, has_ended};
use crate::input::LinkId;
use crate::time::Time;

/// Maximum number of ended streams whose positions are sent to a neighbor that returns from an absence. The
/// most recent streams are chosen.
const ENDED_STREAMS_MAX: usize = 1024;

/// Assumed maximum skew between the wall clocks of two nodes (a guess).
///
/// A neighbor that returns from an absence is sent the positions of the streams that ended after it joined.
/// To allow for skew, it is also sent those that ended up to this long before it joined.
const CLOCK_SKEW: Duration = Duration::from_secs(60);

/// Sends a returning neighbor the positions of the streams that ended during its absence. This is the
/// fallback for neighbors without timeline support, and uses wall clocks to omit streams that ended before
/// the neighbor joined.
pub(crate) fn send_ended_positions(env: &mut Env<'_>, streams: &StreamTable, now: Time, id: LinkId) {
    if env.links.supports(id, Features::CUSTODY) {
        return;
    }
    let Some(joined) = env.links.get(id).and_then(|link| link.epoch) else { return };
    let is_news = |at: Time| env.cx.wall_ms(at + CLOCK_SKEW) >= joined.get();
    // Messages of a publisher without a known certificate could not be verified.
    let is_certain = |origin| {
        env.membership.certificates().own().is_none() || env.membership.members().get(origin).is_some()
    };
    let age = COMPARED_AFTER_END..ENDED_STREAM_LIFETIME;
    let mut ended: Vec<(Time, &StreamId, Sequence)> = streams
        .iter()
        .filter(|(stream, inbound)| {
            let left_out = inbound.is_over() || has_ended(env.cx, env.membership, stream);
            age.contains(&now.since(inbound.progress()))
                && left_out
                && inbound.is_proven()
                && is_news(inbound.progress())
                && is_certain(stream.origin)
        })
        .map(|(stream, inbound)| (inbound.progress(), stream, inbound.contiguous()))
        .filter(|(.., contiguous)| *contiguous > Sequence::ZERO)
        .collect();
    if ended.is_empty() {
        return;
    }
    ended.sort_unstable_by_key(|(progress, ..)| std::cmp::Reverse(*progress));
    ended.truncate(ENDED_STREAMS_MAX);
    let mut positions: Vec<(StreamId, Sequence)> =
        ended.into_iter().map(|(_, stream, at)| (stream.clone(), at)).collect();
    positions.sort_unstable();
    for ranges in pack_frames(list_positions(positions, None, None, false)) {
        env.cx.send_control(id, ControlFrame::Digest(ranges));
    }
}
