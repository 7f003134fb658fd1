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
use crate::context::Moment;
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
    let wall_ms = env.cx.wall_ms(now + CLOCK_SKEW);
    let since_join = Duration::from_millis(wall_ms.saturating_sub(joined.get()));
    // Messages of a publisher without a known certificate could not be verified.
    let is_certain = |origin| {
        env.membership.certificates().own().is_none() || env.membership.members().get(origin).is_some()
    };
    let followed = streams
        .iter()
        .filter(|(stream, inbound)| {
            inbound.is_proven() && (inbound.is_over() || has_ended(env.cx, env.membership, stream))
        })
        .map(|(stream, inbound)| (now.since(inbound.progress()), stream, inbound.contiguous()));
    let dormant = streams.dormant_since(Moment::at(now).minus(ENDED_STREAM_LIFETIME)).filter_map(|stream| {
        let (position, timeline) = streams.timeline_of(env.cx, stream)?;
        Some((Moment::at(now).since(timeline.newest()?), stream, position))
    });
    let mut ended: Vec<(Duration, &StreamId, Sequence)> = followed
        .chain(dormant)
        .filter(|(age, stream, position)| {
            (COMPARED_AFTER_END..ENDED_STREAM_LIFETIME).contains(age)
                && *age <= since_join
                && is_certain(stream.origin)
                && *position > Sequence::ZERO
        })
        .collect();
    if ended.is_empty() {
        return;
    }
    ended.sort_unstable_by_key(|(age, ..)| *age);
    ended.truncate(ENDED_STREAMS_MAX);
    let mut positions: Vec<(StreamId, Sequence)> =
        ended.into_iter().map(|(_, stream, at)| (stream.clone(), at)).collect();
    positions.sort_unstable();
    for ranges in pack_frames(list_positions(positions, None, None, false)) {
        env.cx.send_control(id, ControlFrame::Digest(ranges));
    }
}
