//! The publisher's side of roll calls, which it uses for flow control and for delivery queries.
//!
//! Flow control limits the publisher to the speed of the members, not counting slow ones. A delivery query
//! counts the members that have a message (docs/protocol.md section 4.6).

use std::time::Duration;

use peerchannel_wire::{ChannelName, Features, RollCall, Route, Sequence, StreamRange};
use thiserror::Error;

use super::aggregation::Call;
use crate::broadcast::broadcast_env;
use crate::context::{Context, Timer, TokenBucket};
use crate::links::Link;
use crate::output::Event;
use crate::publish::channels::SEPARATE_CALLS_MAX;
use crate::publish::outgoing::Outgoing;
use crate::publish::window::Priority;
use crate::publish::{Env, Publisher};
use crate::time::Time;

/// Number of roll calls made while one publish window's worth of bytes is sent. With several calls, the
/// window reopens in small steps.
const CALLS_PER_WINDOW: usize = 16;

/// Minimum bytes published between roll calls: each call costs every member about 90 bytes.
const CALL_INTERVAL_MIN: usize = 64 * 1024;

/// Maximum number of pending delivery queries.
const QUERIES_MAX: usize = 4096;

/// Maximum number of open roll calls for delivery queries. Further queries share the next call.
const CALLS_AT_ONCE: usize = 16;

/// Initial delay before a query is retried because some members lacked the message. Doubles with each retry.
const BACKOFF_MIN: Duration = Duration::from_millis(250);

/// Maximum delay before a delivery query is retried.
///
/// The value is also the timeout for a query's roll call, which may be stuck waiting for a departed member.
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// Maximum number of roll calls that this node starts per second, for each `Purpose`. The first limit is for
/// calls that count the members that have a message. The second is for calls that free space in a full flow
/// control window.
///
/// The limits apply only when this node publishes in many channels. Their sum stays below the 1024 calls per
/// second that a neighbor forwards.
const CALLS_PER_SECOND: [usize; 2] = [384, 128];

/// Number of pending delivery queries above which they are checked only periodically (a guess). With more
/// queries, checking all of them on every event costs too much.
const MANY_QUERIES: usize = 64;

/// Minimum interval between scans of the pending delivery queries. Applies only when there are many channels
/// and many queries. A rate-limited roll call is also retried after this interval.
const SCAN_INTERVAL: Duration = Duration::from_millis(10);

/// The error returned when too many delivery queries are pending. A delivery query counts the members that
/// have a message. The field holds the maximum number of pending queries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("{0} delivery queries are pending, which is the limit: query only the last message")]
pub struct TooManyCounts(pub usize);

/// Maximum time for which a change of rights waits until all members have the last messages of the old epoch, and the
/// maximum number of channels that it asks about.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);
const FLUSHED_CHANNELS_MAX: usize = 256;

/// A query for the number of members that have a message.
#[derive(Debug)]
struct DeliveryQuery {
    /// The application's token, or `None` for a query of a flush.
    token: Option<u64>,
    channel: ChannelName,
    sequence: Sequence,
    until: Time,
    /// Number of members expected to receive the message, once the membership is known.
    of: Option<usize>,
    /// The highest number of other members that the mesh has had while this query was pending. It caps the
    /// reported count.
    most: usize,
    /// The highest number of members that had the message, according to any one roll call.
    have: usize,
    /// The highest number of members that had the queried message, according to the roll calls made since the
    /// number of members last changed.
    confirmed: usize,
    /// The number of other members when the query was last checked. `churned` records whether that number has
    /// changed during the query.
    members: Option<usize>,
    churned: bool,
    /// Nonce of the query's latest roll call.
    call: Option<u64>,
    /// Whether a roll call for the query has completed.
    answered: bool,
    /// When this query's next roll call is due. The field `pause` holds the delay between that call and the
    /// following one.
    again: Time,
    pause: Duration,
}

impl DeliveryQuery {
    fn note(&mut self, have: usize) {
        self.have = self.have.max(have);
        self.confirmed = self.confirmed.max(have);
    }
}

/// Why a roll call is made.
#[derive(Debug, Clone, Copy)]
enum Purpose {
    Query,
    Window,
}

/// All pending delivery queries.
#[derive(Debug, Default)]
pub(crate) struct DeliveryQueries {
    next: u64,
    waiting: Vec<DeliveryQuery>,
    /// Whether a flush is requested, and its queries have yet to be started.
    is_flush_due: bool,
    /// Earliest time of the next scan, when there are many channels and many queries.
    next_scan: Time,
    /// Rate limiters for this node's roll calls, indexed by `Purpose`. They apply only when this node
    /// publishes in many channels.
    calls: [TokenBucket; 2],
}

impl DeliveryQueries {
    /// Updates the sequence numbers of pending delivery queries for a new epoch, in which uncommitted
    /// messages are renumbered from 1. A query about a committed message ends with its current count.
    pub(in crate::publish) fn renumber(
        &mut self,
        now: Time,
        committed: impl Fn(&ChannelName) -> Option<Sequence>,
    ) {
        self.is_flush_due = false;
        self.waiting.retain(|count| count.token.is_some());
        for count in &mut self.waiting {
            let Some(committed) = committed(&count.channel) else { continue };
            count.sequence =
                Sequence::new(count.sequence.get().saturating_sub(committed.get())).unwrap_or_default();
            if count.sequence == Sequence::ZERO {
                count.until = now;
            }
        }
    }
}

/// Returns the bytes that an origin publishes between two roll calls.
pub(in crate::publish) fn call_interval(cx: &Context) -> u64 {
    let window = cx.config.publish_window_bytes;
    (window / CALLS_PER_WINDOW).max(CALL_INTERVAL_MIN).min(window / 4) as u64
}

impl Publisher {
    // ---- delivery queries --------------------------------------------------

    /// Implements `Node::count_members_with`.
    pub(crate) fn count_members_with(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        channel: &ChannelName,
        sequence: Sequence,
        within: Duration,
    ) -> Result<u64, TooManyCounts> {
        if self.queries.waiting.len() >= QUERIES_MAX {
            return Err(TooManyCounts(QUERIES_MAX));
        }
        let token = self.queries.next;
        self.queries.next += 1;
        self.add_query(now, Some(token), channel, sequence, within);
        self.poll_queries(env, now);
        Ok(token)
    }

    /// Makes the next rejoin wait until all members have the messages of this epoch. A member that has refused the last
    /// ones along with the old certificate would otherwise get them after those of the next epoch.
    pub(crate) const fn request_flush(&mut self) {
        self.queries.is_flush_due = true;
    }

    /// Starts a requested flush, and returns whether it is still under way. Call it once all sent messages are committed.
    pub(crate) fn poll_flush(&mut self, env: &mut Env<'_>, now: Time) -> bool {
        if self.queries.is_flush_due {
            let sent: Vec<_> = self
                .publishing
                .channels
                .iter()
                .filter(|(channel, own)| own.flooded > Sequence::ZERO && env.policy.may_publish(channel))
                .map(|(channel, own)| (channel.clone(), own.flooded))
                .take(FLUSHED_CHANNELS_MAX)
                .collect();
            if !sent.is_empty() && !env.links.has_neighbors() {
                return true;
            }
            self.queries.is_flush_due = false;
            for (channel, last) in sent {
                self.add_query(now, None, &channel, last, FLUSH_TIMEOUT);
            }
            self.poll_queries(env, now);
        }
        self.queries.waiting.iter().any(|count| count.token.is_none())
    }

    fn add_query(
        &mut self,
        now: Time,
        token: Option<u64>,
        channel: &ChannelName,
        sequence: Sequence,
        within: Duration,
    ) {
        // A message that the filter kept local reaches no member.
        let until = if sequence == Sequence::ZERO { now } else { now + within };
        self.queries.waiting.push(DeliveryQuery {
            token,
            channel: channel.clone(),
            sequence,
            until,
            of: None,
            most: 0,
            have: 0,
            confirmed: 0,
            members: None,
            churned: false,
            call: None,
            answered: false,
            again: now,
            pause: BACKOFF_MIN,
        });
    }

    /// Completes finished delivery queries, and starts roll calls for the others.
    pub(in crate::publish) fn poll_queries(&mut self, env: &mut Env<'_>, now: Time) {
        if self.queries.waiting.is_empty() {
            return;
        }
        if self.publishing.used() > SEPARATE_CALLS_MAX && self.queries.waiting.len() > MANY_QUERIES {
            if now < self.queries.next_scan {
                return env.cx.timers.set_by(Timer::RollCalls, self.queries.next_scan);
            }
            self.queries.next_scan = now + SCAN_INTERVAL;
        }
        self.complete_queries(env, now);
        while self.open_query_calls() < CALLS_AT_ONCE {
            let Some(channel) = self.next_due_channel(now) else { break };
            if !self.may_call(env, now, Purpose::Query) {
                break;
            }
            self.start_query_call(env, now, &channel);
        }
        let next = self.queries.waiting.iter().map(|count| count.until).min();
        if let Some(next) = next {
            env.cx.timers.set_by(Timer::RollCalls, next.min(now + BACKOFF_MIN));
        }
    }

    /// Completes the queries that have an answer or have timed out.
    fn complete_queries(&mut self, env: &mut Env<'_>, now: Time) {
        let informed = env.membership.is_synced() && env.links.has_neighbors();
        let complete = env.membership.members().is_complete();
        let others = env.membership.size_estimate(env.cx).saturating_sub(1);
        let mut waiting = std::mem::take(&mut self.queries.waiting);
        waiting.retain_mut(|count| {
            if count.members.is_some_and(|before| before != others) && complete {
                // A member that left or joined must not stand in for one that lacks the message.
                (count.confirmed, count.answered, count.churned) = (0, false, true);
                (count.call, count.again) = (None, count.again.min(now + BACKOFF_MIN));
            }
            count.members = informed.then_some(others);
            count.most = count.most.max(others);
            // Members that join later do not receive the message, and those that leave need not.
            let of = if informed { *count.of.insert(count.of.unwrap_or(others).min(others)) } else { others };
            let over = now >= count.until;
            if let Some(call) = count.call.and_then(|nonce| self.roll_calls.get(nonce)) {
                count.note(self.members_with(env, call));
            }
            // With a sampled member table the total is an estimate, so one completed call ends the query.
            let everybody = count.confirmed >= of.max(1) && (count.answered || !count.churned);
            let committed =
                self.publishing.position(&count.channel, |own| own.committed) >= Some(count.sequence);

            let done = committed && informed && (everybody || (!complete && count.answered));
            if (over || done)
                && let Some(token) = count.token
            {
                // Earlier answers may include members that are gone, so they never prove that all have it.
                let have = count.confirmed.max(count.have.min(of.checked_sub(1).unwrap_or(usize::MAX)));
                let members = if !committed {
                    0
                } else if complete {
                    have.min(count.most)
                } else {
                    have
                };
                env.cx.emit(Event::Reached { token, members, of: of.max(members) });
            }
            !over && !done
        });
        self.queries.waiting = waiting;
    }

    /// Returns a channel with a query that is due for a roll call.
    fn next_due_channel(&self, now: Time) -> Option<ChannelName> {
        let due = self.queries.waiting.iter().filter(|count| self.is_due(now, count));
        due.map(|count| count.channel.clone()).next()
    }

    fn is_due(&self, now: Time, count: &DeliveryQuery) -> bool {
        count.again <= now
            && self.publishing.position(&count.channel, |own| own.flooded) >= Some(count.sequence)
    }

    fn open_query_calls(&self) -> usize {
        self.roll_calls.iter().filter(|call| call.upstream.is_none() && call.count).count()
    }

    /// Starts one roll call for all due queries of a channel.
    fn start_query_call(&mut self, env: &mut Env<'_>, now: Time, channel: &ChannelName) {
        let nonce = env.cx.rng.number();
        let mut waiting = std::mem::take(&mut self.queries.waiting);
        let about = waiting.iter_mut().filter(|count| count.channel == *channel && self.is_due(now, count));
        let mut range: Option<(Sequence, Sequence)> = None;
        let mut again = false;
        for count in about {
            let (first, last) = range.unwrap_or((count.sequence, count.sequence));
            range = Some((first.min(count.sequence), last.max(count.sequence)));
            // Trees may be broken, so retries use all links.
            again |= count.call.is_some();
            count.call = Some(nonce);
            count.again = now + BACKOFF_MAX;
        }
        self.queries.waiting = waiting;
        let route =
            if again { Route::AllLinks } else { env.broadcast.own_route(&mut broadcast_env!(env), now) };
        if let Some((first, last)) = range
            && let Some(messages) = StreamRange::new(env.cx.own_stream(channel), first, last)
        {
            self.start_local_call(env, now, RollCall { nonce, messages, route, count: true });
        }
    }

    // ---- flow control ------------------------------------------------------

    /// Starts a roll call once a channel has published another `call_interval` bytes.
    pub(in crate::publish) fn call_after_batch(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        channel: &ChannelName,
    ) {
        let is_due = |Outgoing { spread, .. }: &Outgoing| {
            (spread.flooded - spread.called).max(spread.own_uncalled) >= call_interval(env.cx)
        };
        if self.publishing.channels.get(channel).is_some_and(is_due) {
            self.call_for_window(env, now, channel);
        }
        self.call_if_blocked(env, now);
    }

    /// Starts roll calls immediately if flow control is blocking the application's publishes. Skips channels
    /// that still have unsent messages.
    pub(in crate::publish) fn call_if_blocked(&mut self, env: &mut Env<'_>, now: Time) {
        if !self.publishing.rejected.any() {
            return;
        }
        let due = self.publishing.uncalled().filter(|(_, outgoing)| outgoing.flooded == outgoing.accepted);
        let due: Vec<(&ChannelName, &Outgoing)> = due.collect();
        // A call for each message of a quiet channel would triple its packets, and free almost nothing. But a large
        // background message waits until no other is in flight.
        let uncalled: u64 = due.iter().map(|(_, own)| own.spread.flooded - own.spread.called).sum();
        let has_background = due.iter().any(|(_, own)| own.priority == Priority::Background);
        if uncalled < call_interval(env.cx) / 8 && !has_background {
            return;
        }
        for channel in due.into_iter().map(|(channel, _)| channel.clone()).collect::<Vec<_>>() {
            if !self.may_call(env, now, Purpose::Window) {
                return;
            }
            self.call_for_window(env, now, &channel);
        }
    }

    /// Starts a flow control roll call for a channel's last sent message.
    fn call_for_window(&mut self, env: &mut Env<'_>, now: Time, channel: &ChannelName) {
        let last = self.publishing.position(channel, |own| own.flooded).unwrap_or_default();
        let (nonce, route) = (env.cx.rng.number(), env.broadcast.own_route(&mut broadcast_env!(env), now));
        if let Some(messages) = StreamRange::new(env.cx.own_stream(channel), last, last) {
            self.start_local_call(env, now, RollCall { nonce, messages, route, count: false });
        }
    }

    /// Returns whether the rate limit allows another roll call. If not, sets a timer to retry.
    fn may_call(&mut self, env: &mut Env<'_>, now: Time, purpose: Purpose) -> bool {
        let (bucket, rate) = (&mut self.queries.calls[purpose as usize], CALLS_PER_SECOND[purpose as usize]);
        let may =
            self.publishing.used() <= SEPARATE_CALLS_MAX || bucket.take(now, rate, Duration::from_secs(1));
        if !may {
            env.cx.timers.set_by(Timer::RollCalls, now + SCAN_INTERVAL);
        }
        may
    }

    /// Starts the roll calls that the rate limit deferred.
    pub(super) fn resume_calls(&mut self, env: &mut Env<'_>, now: Time) {
        if self.publishing.used() > SEPARATE_CALLS_MAX {
            self.call_if_blocked(env, now);
        }
    }

    /// Returns the size of the mesh-wide flow control window: the maximum bytes that this node may send ahead
    /// of the slowest member. Members marked as slow are ignored.
    ///
    /// The size is normally twice that of the publish window, which waits only for neighbors.
    /// Acknowledgements from the whole mesh take longer to arrive.
    ///
    /// The size is capped so that all bytes in flight fit in retention. Three quarters of retention are
    /// divided equally among the active publishers. Each publisher uses only half of its share. The other
    /// half allows for publishers that computed a larger share when fewer were active. The window always fits
    /// two messages of the maximum size.
    pub(in crate::publish) fn mesh_window(&self, cx: &Context) -> u64 {
        self.mesh_window_for(cx, self.publishing.active_publishers.count())
    }

    /// Returns the mesh-wide window per publisher, for a given number of publishers.
    pub(super) fn mesh_window_for(&self, cx: &Context, publishers: usize) -> u64 {
        let share = cx.config.retention_bytes / 8 * 3 / publishers;
        (cx.config.publish_window_bytes * 2).min(share).max(cx.config.max_message * 2) as u64
    }

    /// Returns whether at least an eighth of the mesh-wide window is free.
    pub(in crate::publish) fn has_mesh_window_capacity(&self, cx: &Context) -> bool {
        let window = self.mesh_window(cx);
        self.publishing.unreached_bytes() <= window - window / 8
    }

    fn start_local_call(&mut self, env: &mut Env<'_>, now: Time, call: RollCall) {
        let bytes = self.publishing.update(&call.messages.stream().channel, |outgoing| {
            (outgoing.flooded == call.messages.last()).then(|| {
                (outgoing.spread.called, outgoing.spread.own_uncalled) = (outgoing.spread.flooded, 0);
                // The call still shows whether a live feed is congested, but the windows do not wait for it.
                if outgoing.max_delay.is_some() {
                    outgoing.spread.reached = outgoing.spread.called;
                    outgoing.note_read(call.messages.last());
                }
                outgoing.spread.called
            })
        });
        let bytes = bytes.flatten().unwrap_or(0);
        env.cx.stats.roll_calls += 1;
        self.begin_call(env, now, None, call, bytes);
    }

    /// Handles the end of one of this node's own roll calls. Advances the flow control window and updates the
    /// delivery queries.
    pub(super) fn on_local_call_ended(&mut self, env: &mut Env<'_>, now: Time, call: &Call) {
        let channel = &call.messages.stream().channel;
        if let Some(earlier) = self.roll_calls.earlier_local_mut(call) {
            // While the tree changes, a call can miss a member for which an earlier one still waits.
            earlier.bytes = earlier.bytes.max(call.bytes);
        } else {
            // The byte count restarts if the channel was released meanwhile.
            self.publishing.update(channel, |Outgoing { spread, .. }| {
                spread.reached = spread.reached.max(call.bytes.min(spread.called));
            });
        }
        let all_answer = env.links.flooding().all(|link| link.features.contains(Features::RECEIPTS));
        if all_answer && !call.count && env.cx.is_own(call.messages.stream()) {
            self.publishing.update(channel, |outgoing| outgoing.note_read(call.messages.last()));
        }
        let have = self.members_with(env, call);
        for count in self.queries.waiting.iter_mut().filter(|count| count.call == Some(call.nonce)) {
            count.note(have);
            count.answered = true;
            count.again = count.again.min(now + count.pause);
            count.pause = (count.pause * 2).min(BACKOFF_MAX);
        }
        self.poll_queries(env, now);
        self.notify_if_ready(env);
    }

    /// Returns the number of members known to have the messages of one of this node's own roll calls.
    /// Neighbors on earlier releases get no roll calls, so their acknowledgements are counted instead.
    fn members_with(&self, env: &Env<'_>, call: &Call) -> usize {
        let channel = &call.messages.stream().channel;
        let older = |link: &&Link| !link.features.contains(Features::RECEIPTS);
        let acked = |link: &&Link| env.broadcast.acked_by(link.id, channel) >= call.messages.last();
        let acknowledged = env.links.flooding().filter(older).filter(acked).count();
        usize::try_from(call.downstream_members(|_| true)).unwrap_or(usize::MAX).saturating_add(acknowledged)
    }
}
