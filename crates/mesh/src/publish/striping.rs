//! The logic that decides when this node stripes the batches of a channel. A striping publisher sends each
//! batch to one neighbor, which forwards it to the others. Striping uses the members' uplinks when the
//! publisher's uplink is the bottleneck.
//!
//! ```text
//!             window full, and the rate has stopped growing
//!  Direct ───────────────────────────────────────────────────────► Striped
//!     ▲◄──────────── the load fell, or 60 s have passed ──────────────┤
//!     └◄── no faster, or stalled: exponential backoff until the next ─┘
//! ```
//! The publisher cannot reroute data that QUIC has already buffered. It therefore limits its bytes in flight
//! to a window. The window holds as much data as is delivered in a few rounds of rate measurement. The uplink
//! counts as saturated when the window is full and the rate stops growing, as in the startup of BBR (Cardwell
//! et al., 2016).
//!
//! Without striping, the publisher measures the rate of the fastest custodian, so that one slow member does
//! not trigger striping. With striping, it measures the rate of the second fastest neighbor. The fastest
//! neighbor may be withholding the batches that it should forward, and would then be the only one to receive
//! all batches.
//!
//! `broadcast::stripes` sends and forwards the striped batches (docs/protocol.md section 4.17).

use std::collections::VecDeque;
use std::time::Duration;

use peerchannel_wire::limits::BATCH_BYTES_MAX;
use peerchannel_wire::{Batch, ChannelName, Features, Sequence};

use super::{Env, Publisher};
use crate::broadcast::{STRIPE_TIMEOUT, is_sent_in_chunks};
use crate::context::Leaving;
use crate::input::LinkId;
use crate::links::{Link, Links};
use crate::time::Time;

/// Base duration of one round of measuring the delivery rate. Each round lasts this long plus two round-trip
/// times. A home uplink sends several batches in this time.
const ROUND_MIN: Duration = Duration::from_millis(200);

/// Minimum size of a channel's limit on bytes in flight. The value is far above QUIC's initial congestion
/// window, so the limit does not delay slow start.
const WINDOW_MIN: u64 = 4 * BATCH_BYTES_MAX as u64;

/// Number of measurement rounds that are combined to decide whether striping is faster. One round is too
/// short, because a single lost packet can stall all stripes for most of a round.
const EVALUATION_ROUNDS: u32 = 5;

/// Maximum time that a channel stays striped under full load (a guess). Striping then stops, so that the rate
/// without it can be measured again.
const STRIPED_MAX: Duration = Duration::from_secs(60);

/// Initial and maximum delay before striping is tried again after it failed to raise the rate (a guess).
const BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(256));

/// The measured delivery rate of one local channel, and whether its batches are striped.
#[derive(Debug, Default)]
pub(crate) struct Striping {
    mode: Mode,
    /// The batches in flight, each as its last sequence number and its size in bytes. Bounded by the publish
    /// window.
    in_flight: VecDeque<(Sequence, u64)>,
    in_flight_bytes: u64,
    /// Number of batches in flight that were sent before striping was last switched on or off. Rate
    /// measurement resumes once they are all acknowledged.
    draining: usize,
    /// When a batch was last acknowledged. Also reset when a batch is sent while no other is in flight.
    progress: Time,
    round: Round,
    /// Estimate of the bytes delivered in one measurement round, based on the recent delivery rate. The limit
    /// on bytes in flight is derived from this estimate.
    round_bytes: u64,
    /// Number of consecutive striping attempts that failed. `not_before` is the earliest time of the next
    /// attempt.
    failures: u32,
    not_before: Time,
}

/// How a channel's batches are sent: directly to each neighbor, or striped. Rates are in bytes per second.
#[derive(Debug, Clone, Copy)]
enum Mode {
    /// The channel is not striped. Holds the delivery rate of the last measurement round, or `None` if the
    /// publisher did not reach its limit on bytes in flight in that round.
    Direct(Option<u64>),
    Striped(Striped),
}

#[derive(Debug, Default, Clone, Copy)]
struct Striped {
    since: Time,
    direct_rate: u64,
    batches: usize,
    /// The bytes delivered so far in the current period of `EVALUATION_ROUNDS` rate measurements. At the end
    /// of the period, this node compares the delivery rate with `direct_rate`, the rate without striping. It
    /// stops striping if striping is not faster.
    period: Round,
}

#[derive(Debug, Default, Clone, Copy)]
struct Round {
    since: Time,
    bytes: u64,
    /// Whether the network limited the send rate during this measurement round. Set if a batch had to wait
    /// because too many bytes were in flight. While striping, also set if backpressure blocked a publish.
    limited: bool,
}

impl Default for Mode {
    fn default() -> Self {
        Self::Direct(None)
    }
}

impl Round {
    const fn new(now: Time) -> Self {
        Self { since: now, bytes: 0, limited: false }
    }

    /// Returns the bytes that would be delivered in `span` at the rate measured so far in this round.
    fn bytes_in(self, span: Duration, now: Time) -> u64 {
        let bytes = u128::from(self.bytes) * span.as_micros() / now.since(self.since).as_micros().max(1);
        u64::try_from(bytes).unwrap_or(u64::MAX)
    }
}

impl Striping {
    /// Returns whether the next batch must wait for an acknowledgement because too many bytes are in flight.
    /// The limit does not apply once delivery has stalled.
    fn is_window_full(&mut self, now: Time, round: Duration) -> bool {
        self.end_if_stalled(now, round);
        let window = WINDOW_MIN.max(2 * self.round_bytes.max(self.round.bytes));
        // Stripes take two hops, and every forwarder needs work.
        let window = if self.is_striped() { 2 * window } else { window };
        self.in_flight_bytes >= window && now < self.stalled_at(round)
    }

    /// Records that a batch must wait because too many bytes are in flight. Returns when the wait times out.
    fn wait(&mut self, round: Duration) -> Time {
        self.round.limited = true;
        self.stalled_at(round)
    }

    const fn is_striped(&self) -> bool {
        matches!(self.mode, Mode::Striped(_))
    }

    fn stalled_at(&self, round: Duration) -> Time {
        self.progress + STRIPE_TIMEOUT + round
    }

    /// Records a sent batch. If the channel is striped, returns a running batch number, which the caller uses
    /// to pick the forwarder.
    fn note_sent(&mut self, now: Time, round: Duration, last: Sequence, bytes: u64) -> Option<usize> {
        self.end_if_stalled(now, round);
        if self.in_flight.is_empty() {
            if now.since(self.progress) >= round {
                (self.mode, self.round) = (Mode::Direct(None), Round::new(now));
            }
            self.progress = now;
        }
        self.in_flight.push_back((last, bytes));
        self.in_flight_bytes += bytes;
        let Mode::Striped(striped) = &mut self.mode else { return None };
        striped.batches = striped.batches.wrapping_add(1);
        Some(striped.batches)
    }

    /// Records the delivery of messages up to `through`. `busy` is `true` if backpressure is blocking the
    /// application's publishes.
    fn note_arrived(&mut self, now: Time, round: Duration, through: Sequence, busy: bool) {
        self.round.limited |= busy && self.is_striped();
        while let Some((_, bytes)) = self.in_flight.pop_front_if(|(last, _)| *last <= through) {
            self.progress = now;
            self.in_flight_bytes -= bytes;
            self.round.bytes += bytes;
            if self.draining > 0 {
                self.draining -= 1;
                self.round = Round::new(now);
                if let Mode::Striped(striped) = &mut self.mode {
                    striped.period = self.round;
                }
            }
        }
        if now.since(self.round.since) >= round {
            self.end_round(now, round);
        }
    }

    fn end_round(&mut self, now: Time, round: Duration) {
        const SECOND: Duration = Duration::from_secs(1);
        let ended = std::mem::replace(&mut self.round, Round::new(now));
        self.round_bytes = ended.bytes_in(round, now).max(self.round_bytes / 2);
        match &mut self.mode {
            Mode::Direct(before) => {
                let rate = ended.limited.then(|| ended.bytes_in(SECOND, now));
                let Some((before, rate)) = std::mem::replace(before, rate).zip(rate) else { return };
                if rate < before + before / 4 && now >= self.not_before {
                    let direct_rate = before.midpoint(rate);
                    self.switch(Mode::Striped(Striped {
                        since: now,
                        direct_rate,
                        batches: 0,
                        period: self.round,
                    }));
                }
            }
            Mode::Striped(striped) => {
                striped.period.bytes += ended.bytes;
                striped.period.limited |= ended.limited;
                if now.since(striped.period.since) < round * EVALUATION_ROUNDS {
                    return;
                }
                let period = std::mem::replace(&mut striped.period, self.round);
                let (rate, direct_rate) = (period.bytes_in(SECOND, now), striped.direct_rate);
                if period.limited && rate < direct_rate + direct_rate / 4 {
                    return self.back_off(now);
                }
                self.failures = 0;
                if rate < direct_rate / 2 || (period.limited && now.since(striped.since) >= STRIPED_MAX) {
                    self.end_striping();
                }
            }
        }
    }

    fn end_if_stalled(&mut self, now: Time, round: Duration) {
        if self.is_striped() && !self.in_flight.is_empty() && now >= self.stalled_at(round) {
            self.back_off(now);
            // The receivers are pulling the stripes that a forwarder has not sent.
            self.progress = now;
        }
    }

    fn back_off(&mut self, now: Time) {
        let (first, longest) = BACKOFF;
        self.not_before = now + first.saturating_mul(4_u32.saturating_pow(self.failures)).min(longest);
        self.failures = self.failures.saturating_add(1);
        self.end_striping();
    }

    fn end_striping(&mut self) {
        (self.round_bytes, self.round.bytes) = (0, 0);
        self.switch(Mode::Direct(None));
    }

    fn switch(&mut self, mode: Mode) {
        (self.mode, self.draining) = (mode, self.in_flight.len());
    }
}

/// Returns the duration of one rate measurement round.
fn round_time(links: &Links) -> Duration {
    ROUND_MIN + 2 * links.flooding().map(|link| link.rtt).max().unwrap_or_default()
}

impl Publisher {
    /// Checks whether a channel's next batch must wait because too many bytes are in flight. If so, returns
    /// when the wait times out.
    pub(super) fn waits_for_window(
        &mut self,
        env: &Env<'_>,
        now: Time,
        channel: &ChannelName,
    ) -> Option<Time> {
        let outgoing = self.publishing.channels.get_mut(channel)?;
        if outgoing.striping.in_flight_bytes < WINDOW_MIN
            || outgoing.next_size().is_none_or(is_sent_in_chunks)
        {
            return None;
        }
        let round = round_time(env.links);
        if !outgoing.striping.is_window_full(now, round) || self.forwarders(env).is_empty() {
            return None;
        }
        Some(self.publishing.channels.get_mut(channel)?.striping.wait(round))
    }

    /// Updates a channel's delivery rate after an acknowledgement. Returns whether the bytes in flight
    /// decreased.
    pub(super) fn measure_delivery(&mut self, env: &Env<'_>, now: Time, channel: &ChannelName) -> bool {
        let busy = self.publishing.rejected.any();
        let Some(outgoing) = self.publishing.channels.get_mut(channel) else { return false };
        let mut through = outgoing.committed;
        if outgoing.striping.is_striped() {
            let able = env.links.flooding().filter(|link| link.features.contains(Features::STRIPES));
            let mut acked: Vec<Sequence> =
                able.map(|link| env.broadcast.acked_by(link.id, channel)).collect();
            acked.sort_unstable();
            through = acked.into_iter().nth_back(1).unwrap_or(through);
        }
        let opens = outgoing.striping.in_flight.front().is_some_and(|(last, _)| *last <= through);
        if opens {
            outgoing.striping.note_arrived(now, round_time(env.links), through, busy);
        }
        opens
    }

    /// Records a batch that is about to be sent. If the channel is striped, returns the neighbor that should
    /// forward the batch to the other members.
    pub(super) fn choose_forwarder(
        &mut self,
        env: &Env<'_>,
        now: Time,
        channel: &ChannelName,
        batch: &Batch,
    ) -> Option<LinkId> {
        // Chunked messages spread from member to member already.
        if is_sent_in_chunks(batch.payload_bytes()) {
            return None;
        }
        let striping = &mut self.publishing.channels.get_mut(channel)?.striping;
        let bytes = batch.encoded().len() as u64;
        let number = striping.note_sent(now, round_time(env.links), batch.last(), bytes)?;
        let forwarders = self.forwarders(env);
        forwarders.get(number.checked_rem(forwarders.len())?).copied()
    }

    /// Returns the neighbors that can forward striped batches. The result is empty if striping is impossible:
    /// fewer than two neighbors qualify, some member is not a neighbor, or this node is leaving.
    fn forwarders(&self, env: &Env<'_>) -> Vec<LinkId> {
        let is_able = |link: &&Link| {
            link.features.contains(Features::STRIPES)
                && link.status.is_custodian()
                && self.peers.of(link).is_waited_for(link)
        };
        let forwarders: Vec<LinkId> = env.links.flooding().filter(is_able).map(|link| link.id).collect();
        let usable = forwarders.len() >= 2
            && env.cx.leaving == Leaving::No
            && env.cx.config.trees
            && env.membership.are_all_neighbors(env.links);
        if usable { forwarders } else { Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND: Duration = Duration::from_millis(400);
    const BATCH: u64 = 50_000;

    /// A simulated publisher on a network path whose rate depends on whether batches are striped.
    #[derive(Default)]
    struct Path {
        striping: Striping,
        now: Time,
        sent: Sequence,
        /// Batches in flight, and whether each is striped.
        queue: VecDeque<(Sequence, bool)>,
    }

    impl Path {
        fn send(&mut self) {
            self.sent = self.sent.next();
            let striped = self.striping.note_sent(self.now, ROUND, self.sent, BATCH).is_some();
            self.queue.push_back((self.sent, striped));
        }

        /// Sends as fast as the in-flight limit allows, with at most 8 MB queued. Returns the fraction of
        /// batches that were striped.
        fn saturate(&mut self, seconds: u64, direct_rate: u64, striped_rate: u64) -> f64 {
            let (end, mut counts) = (self.now + Duration::from_secs(seconds), [0.0; 2]);
            while self.now < end {
                while self.queue.len() < 160 {
                    if self.striping.is_window_full(self.now, ROUND) {
                        self.striping.wait(ROUND);
                        break;
                    }
                    self.send();
                }
                let (last, striped) = self.queue.pop_front().unwrap();
                let rate = if striped { striped_rate } else { direct_rate };
                self.now = self.now + Duration::from_micros(BATCH * 1_000_000 / rate);
                self.striping.note_arrived(self.now, ROUND, last, false);
                counts[usize::from(striped)] += 1.0;
            }
            counts[1] / (counts[0] + counts[1])
        }
    }

    #[test]
    fn striping_stays_on_only_while_it_is_faster() {
        assert!(Path::default().saturate(200, 500_000, 2_000_000) > 0.95);
        assert!(Path::default().saturate(200, 500_000, 500_000) < 0.15, "the downlinks are the limit");
        assert!(Path::default().saturate(200, 500_000, 100_000) < 0.1, "a forwarder is slow");
    }

    #[test]
    fn limit_on_bytes_in_flight_does_not_slow_down_a_fast_network_path() {
        let mut path = Path::default();
        assert!(path.saturate(5, 50_000_000, 1) < f64::EPSILON);
        assert_eq!(path.queue.len(), 159, "the publish window is the only limit");
    }

    #[test]
    fn striping_ends_when_the_publish_load_drops() {
        for pause in [Duration::from_millis(300), Duration::from_secs(5)] {
            let mut path = Path::default();
            path.saturate(5, 500_000, 2_000_000);
            for _ in 0..20 {
                path.striping.note_arrived(path.now, ROUND, path.sent, false);
                path.now = path.now + pause;
                path.send();
            }
            assert!(matches!(path.striping.mode, Mode::Direct(None)), "{:?}", path.striping.mode);
        }
    }

    #[test]
    fn blocked_publisher_resumes_after_a_timeout_if_no_acknowledgement_arrives() {
        let mut path = Path::default();
        (0..6).for_each(|_| path.send());
        assert!(path.striping.is_window_full(Time::ZERO, ROUND));
        let until = path.striping.wait(ROUND);
        assert!(!path.striping.is_window_full(until, ROUND));
    }
}
