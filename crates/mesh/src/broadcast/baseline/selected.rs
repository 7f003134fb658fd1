//! The timelines that selections cause: those of the channels that a neighbor has added, and those of the channels
//! that this node has removed.

use peerchannel_wire::{Extension, StreamId};

use super::JoinBaseline;
use super::timelines::is_in_baseline;
use crate::broadcast::env::Env;
use crate::broadcast::stream::{ENDED_STREAM_LIFETIME, Inbound, StreamTable, is_verifiable};
use crate::links::Link;
use crate::time::Time;

impl JoinBaseline {
    /// Answers a neighbor's selection with the timelines of the streams that it `adds`.
    pub(crate) fn answer_selection(
        &mut self,
        env: &mut Env<'_>,
        streams: &StreamTable,
        now: Time,
        link: &Link,
        serial: u64,
        adds: impl Fn(&StreamId) -> bool,
    ) {
        let is_news = |stream: &StreamId, inbound: &Inbound| {
            let was_missed = link.status.joined().is_some_and(|joined| inbound.advanced_since(joined));
            let can_serve = is_verifiable(env.cx, env.membership, stream) || !inbound.is_proven();
            is_in_baseline(env, now, stream, inbound) || (was_missed && can_serve)
        };
        let mut ids: Vec<_> =
            streams.local().channels().map(|channel| env.cx.own_stream(channel)).filter(&adds).collect();
        let others = streams.iter().filter(|(stream, inbound)| adds(stream) && is_news(stream, inbound));
        ids.extend(others.map(|(stream, _)| stream.clone()));
        let absence = link.status.absence().into_iter();
        let dormant = absence.flat_map(|since| streams.dormant_since(since));
        ids.extend(dormant.filter(|it| adds(it) && is_verifiable(env.cx, env.membership, it)).cloned());

        let complete = self.knows_all(streams) && streams.is_custodian();
        let neighbor = self.peers.of_mut(link);
        neighbor.has_selected = true;
        neighbor.timelines.end_with_answer(Extension::Selected { serial, complete });
        self.send_timelines(env, streams, now, link.id, ids);
    }

    /// Tells a neighbor of the recent messages that this node has in streams which it no longer follows. Digests
    /// omit those streams, and this node may have the only copy.
    pub(crate) fn offer_unselected(
        &mut self,
        env: &mut Env<'_>,
        streams: &StreamTable,
        now: Time,
        link: &Link,
    ) {
        let Some(joined) = link.status.joined() else { return };
        if streams.selection().has_all() {
            return;
        }
        let is_offered = |(stream, inbound): &(&StreamId, &Inbound)| {
            !streams.selection().includes(stream)
                && inbound.is_proven()
                && now.since(inbound.progress()) < ENDED_STREAM_LIFETIME
                && inbound.advanced_since(joined)
                && !inbound.sources().has(link.id, inbound.processed())
                && is_verifiable(env.cx, env.membership, stream)
        };
        let ids: Vec<_> = streams.iter().filter(is_offered).map(|(stream, _)| stream.clone()).collect();
        self.send_timelines(env, streams, now, link.id, ids);
    }
}
