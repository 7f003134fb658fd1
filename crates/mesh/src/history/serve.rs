//! Serving of a channel's retained messages to neighbors that request its history.
//!
//! Serving is stateless. This node answers each list request at once. It answers each pull with a limited
//! number of bytes, so that live traffic is not delayed. The requester pulls again to get the rest.

use std::time::Duration;

use peerchannel_wire::limits::POSITIONS_MAX;
use peerchannel_wire::{
    Body, ChannelName, ControlFrame, DataFrame, Extension, Flood, HistoryAnswer, HistoryAsk, HistoryList,
    HistoryPart, HistoryPull, Position, Route, Sequence, StreamRange,
};

use super::{Env, Histories};
use crate::broadcast::broadcast_env;
use crate::context::{Paced, united};
use crate::input::LinkId;
use crate::links::Level;
use crate::output::Output;
use crate::publish::BACKFILL_NONCE;
use crate::store::LISTED_MAX;
use crate::time::{CLOCKS_DIFFER_MS, Time};

/// Maximum bytes sent in answer to one pull. The last batch may exceed the limit. The value is a guess:
/// sending this much takes one round trip on a fast link, and a tenth of a second on a slow one.
const PULL_BYTES_MAX: usize = 256 * 1024;

/// Maximum number of times per [`ASKS_WINDOW`] that one neighbor may ask for a list of retained messages.
///
/// The requests are limited because each one makes this node scan all retained streams. The limit must still
/// be high, since a program may subscribe to a few hundred channels at once.
const ASKS_MAX: usize = 512;

/// The period over which [`ASKS_MAX`] applies.
const ASKS_WINDOW: Duration = Duration::from_secs(60);

/// Maximum number of ranges that this node lists as refused in its answer to one history pull. When the limit
/// is reached, it defers the rest of the pull. The limit also applies to the withheld ranges within a single
/// batch. For comparison, a frame can hold 256 ranges.
const REFUSED_RANGES_MAX: usize = 64;

impl Histories {
    pub(crate) fn on_history_ask(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, ask: &HistoryAsk) {
        let Some(link) = env.links.get(from) else { return };
        if !self.request_limits.of_mut(link).take(now, ASKS_MAX, ASKS_WINDOW) {
            return env.cx.overloaded("questions for history");
        }
        let (ranges, ends) = self.list_history(env, now, &ask.channel, ask.part);
        if env.store.is_truncated(&ask.channel, ask.part, &ranges) {
            env.links.send_extension(env.cx, from, &Extension::HistoryTruncated(ask.nonce));
        }
        let mut frames: Vec<HistoryList> = Vec::new();
        let frame = |ranges, ends| HistoryList { nonce: ask.nonce, ranges, ends, last: false };
        frames.extend(ranges.chunks(POSITIONS_MAX).map(|chunk| frame(chunk.to_vec(), Vec::new())));
        frames.extend(ends.chunks(POSITIONS_MAX).map(|chunk| frame(Vec::new(), chunk.to_vec())));
        if frames.is_empty() {
            frames.push(frame(Vec::new(), Vec::new()));
        }
        if let Some(last) = frames.last_mut() {
            last.last = true;
        }
        for frame in frames {
            env.cx.send_control(from, ControlFrame::HistoryList(frame));
        }
    }

    /// Lists the message ranges that this node retains for the requested part of a channel's history.
    ///
    /// If the requester resumes from a cursor, the list also includes streams whose messages were all
    /// evicted. The requester then pulls those messages, is refused, and so learns of the gap.
    pub(super) fn list_history(
        &self,
        env: &Env<'_>,
        now: Time,
        channel: &ChannelName,
        part: HistoryPart,
    ) -> (Vec<StreamRange>, Vec<Position>) {
        let (mut ranges, ends) = env.broadcast.streams().retained_history(env.store, channel, part);
        if let HistoryPart::Since { ms, ends: true } = part {
            // The request includes a margin for clock skew. Keep half of it, because a stream's timeline only
            // gives upper bounds on publish times.
            let since = env.cx.moment_of(now, ms.saturating_add(CLOCKS_DIFFER_MS / 2));
            let evicted = env
                .broadcast
                .streams()
                .iter()
                .filter(|(stream, inbound)| stream.channel == *channel && inbound.is_proven())
                .filter(|(stream, _)| env.store.next_after(stream, Sequence::ZERO).is_none())
                .filter_map(|(stream, inbound)| {
                    StreamRange::new(
                        stream.clone(),
                        inbound.timeline().before(since).next(),
                        inbound.processed(),
                    )
                });
            ranges.extend(evicted.take(LISTED_MAX.saturating_sub(ranges.len())));
        }
        (ranges, ends)
    }

    pub(crate) fn on_history_pull(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, pull: &HistoryPull) {
        let Some(link) = env.links.get(from) else { return };
        let mut answer = HistoryAnswer { nonce: pull.nonce, ..HistoryAnswer::default() };
        // Live traffic has priority.
        let mut budget = if link.level.max(link.bulk) == Level::Low { PULL_BYTES_MAX } else { 0 };
        for range in &pull.ranges {
            self.serve_history(env, now, from, range, &mut budget, &mut answer);
        }
        // A handoff pulls every stream at once, and repeats the pulls that stall.
        let paced = (pull.nonce == BACKFILL_NONCE).then(|| {
            let named = answer.later.iter().chain(&answer.gone).chain(&answer.barred);
            Paced::Repeatable(Paced::bytes(named.map(StreamRange::stream)))
        });
        env.cx.send_paced(from, ControlFrame::HistoryAnswer(answer), paced);
    }

    fn serve_history(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        to: LinkId,
        range: &StreamRange,
        budget: &mut usize,
        answer: &mut HistoryAnswer,
    ) {
        if answer.later.len() >= POSITIONS_MAX - 2 * REFUSED_RANGES_MAX {
            return; // more than this release asks for at once
        }
        let stream = range.stream().clone();
        let (mut first, last) = (range.first(), range.last());
        let named = |from, to| StreamRange::new(stream.clone(), from, to);
        while first <= last {
            if *budget == 0 || answer.gone.len() + answer.barred.len() >= REFUSED_RANGES_MAX {
                return answer.later.extend(named(first, last));
            }
            *budget = budget.saturating_sub(env.store.cost_to_find(&stream, first));
            // A single message may be the latest value of a key, which is stored separately.
            let value = if first == last { env.store.value(&stream, first) } else { None };
            let Some(retained) = value.or_else(|| env.store.find(&stream, first)) else {
                // Do not fetch for a subscribed channel: live delivery would stall behind the old messages.
                let reads = env.broadcast.is_subscribed(&stream.channel);
                let fetchable = env
                    .broadcast
                    .streams()
                    .fetchable(&stream)
                    .filter(|(_, through)| !reads && first <= *through);
                if fetchable.is_some_and(|(after, _)| after < first) {
                    env.broadcast.fetch_skipped(&mut broadcast_env!(env), now, &stream, first);
                    return answer.later.extend(named(first, last));
                }
                let end = env.store.next_after(&stream, first).map_or(last, Sequence::previous).min(last);
                let end = fetchable.map_or(end, |(after, _)| end.min(after));
                let inbound = env.broadcast.streams().get(&stream);
                let barred = inbound.and_then(|inbound| inbound.barred_through(first));
                let had = env.broadcast.streams().position_of(env.cx, &stream);
                let end = match barred {
                    Some(through) => {
                        let end = end.min(through);
                        answer.barred.extend(named(first, end));
                        end
                    }
                    // This node has yet to receive the message itself.
                    None if first > had && env.broadcast.streams().follows(env.cx, &stream) => {
                        return answer.later.extend(named(first, last));
                    }
                    None => {
                        answer.gone.extend(named(first, end));
                        end
                    }
                };
                // The maximum sequence has no successor.
                if end >= last {
                    return;
                }
                first = end.next();
                continue;
            };
            let (batch, hops) = (retained.batch.clone(), retained.hops);
            *budget = budget.saturating_sub(batch.encoded().len());
            env.cx.stats.served += batch.count() as u64;
            let withheld = batch.messages().filter(|(_, body)| matches!(body, Body::Withheld(_)));
            let withheld = withheld.map(|(sequence, _)| (sequence, sequence)).collect();
            let mut withheld = united(withheld);
            if let (true, Some(end)) = (withheld.len() > REFUSED_RANGES_MAX, withheld.last().copied()) {
                // Merge the excess ranges. The payloads between them are still sent.
                withheld.truncate(REFUSED_RANGES_MAX);
                withheld[REFUSED_RANGES_MAX - 1].1 = end.1;
            }
            for (from, to) in withheld {
                if from <= last && to >= first {
                    answer.barred.extend(named(from.max(first), to.min(last)));
                }
            }
            let end = batch.last();
            if batch.fits_frame() {
                let flood = Flood { stream: stream.clone(), hops, route: Route::History, batch };
                env.cx.push_output(Output::Data { link: to, frame: DataFrame::Flood(flood) });
            } else if !env.broadcast.send_large_history(
                &mut broadcast_env!(env),
                now,
                to,
                &(stream.clone(), first),
                hops,
            ) {
                answer.gone.extend(named(first, end));
            }
            if end >= last {
                return;
            }
            first = end.next();
        }
    }
}
