//! The keep-alive and idle timeout rules of one connection, as a sans-IO state machine (docs/protocol.md
//! sections 1.1 and 1.4).
//!
//! QUIC's own timers are fixed at the handshake and run at a phase of their own on each connection. These
//! rules replace them, so that all connections of an endpoint send at the same tick, and so that either end
//! can switch a connection to the low-power interval.
//!
//! One end, the *leader*, sends the keep-alives. The other only acknowledges them, unless one is overdue.

use std::time::Duration;

use peerchannel_runtime::time::Instant;

use crate::config::EndpointConfig;
use crate::ticks::Ticks;

/// Keep-alive interval of a low-power connection: the longest multiple of the default interval that keeps a
/// NAT mapping with a 30 s timeout alive.
pub(crate) const LOW_POWER_INTERVAL: Duration = Duration::from_secs(27);

/// Number of keep-alive intervals in which a low-power endpoint repeats its request, even on a connection
/// that needs no keep-alive. A peer that answers none of them probably runs an earlier release.
const REQUESTS_MAX: u8 = 5;

/// The leader's keep-alive may be late by the default interval divided by this number (300 ms) before the
/// other end sends its own.
const GRACE_DIVISOR: u32 = 10;

/// A keep-alive moves forward to a tick only if the connection has by then been silent for the interval
/// divided by this number. A busy connection therefore sends none.
const SILENCE_DIVISOR: u32 = 6;

/// Minimum idle timeout in round trips, in place of QUIC's three probe timeouts (RFC 9000 section 10.1).
const TIMEOUT_ROUND_TRIPS: u32 = 6;

/// Silence, in addition to two round trips, after which a peer whose host refuses datagrams counts as dead. It is four
/// times the delay of an acknowledgement.
const REFUSED_TIMEOUT: Duration = Duration::from_millis(100);

/// A QUIC datagram that belongs to the connection instead of a link. Its content is never a link number,
/// which is the id of a bidirectional stream, so earlier releases acknowledge and drop it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Signal {
    KeepAlive,
    /// A keep-alive that also asks for the low-power interval.
    Request,
    /// The answer to a request: the sender now uses the low-power interval.
    Grant,
}

impl Signal {
    pub(crate) const fn encode(self) -> &'static [u8] {
        match self {
            Self::KeepAlive => &[2],
            Self::Request => &[3],
            Self::Grant => &[6],
        }
    }

    pub(crate) fn decode(datagram: &[u8]) -> Option<Self> {
        [Self::KeepAlive, Self::Request, Self::Grant].into_iter().find(|signal| signal.encode() == datagram)
    }
}

/// A connection's totals. Only changes of the counts matter.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Activity {
    /// Authenticated frames received.
    pub(crate) received: u64,
    /// Frames sent that the peer must acknowledge.
    pub(crate) sent: u64,
    pub(crate) rtt: Duration,
}

/// What the connection must do now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// Poll again at `until`, or when something is sent or received.
    Wait {
        until: Instant,
    },
    Send(Signal),
    /// Close the connection: the peer is dead or unreachable.
    TimeOut,
}

/// The state of this end's request for the low-power interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Request {
    NotWanted,
    /// Not answered yet. The request is repeated at `next`, and `left` more times after that.
    Repeating {
        next: Instant,
        left: u8,
    },
    /// Not answered. It is still sent in place of each keep-alive.
    Ignored,
    Granted,
}

#[derive(Debug)]
pub(crate) struct Liveness {
    /// The endpoint's ticks, whose period is the normal keep-alive interval.
    ticks: Ticks,
    idle_timeout: Duration,
    is_dialer: bool,
    request: Request,
    peer_requested: bool,
    activity: Activity,
    received_at: Instant,
    /// When the first frame that needs an acknowledgement was sent after `received_at`.
    unanswered_since: Option<Instant>,
    /// When the last keep-alive was sent after `received_at`.
    signaled_at: Option<Instant>,
}

impl Liveness {
    pub(crate) fn new(now: Instant, config: &EndpointConfig, ticks: Ticks, side: quinn::Side) -> Self {
        let repeating = Request::Repeating { next: now, left: REQUESTS_MAX - 1 };
        Self {
            ticks,
            idle_timeout: config.idle_timeout,
            is_dialer: side.is_client(),
            request: if config.low_power { repeating } else { Request::NotWanted },
            peer_requested: false,
            activity: Activity::default(),
            received_at: now,
            unanswered_since: None,
            signaled_at: None,
        }
    }

    /// Records the connection's activity since the last call, and returns the action that is due.
    pub(crate) fn poll(&mut self, now: Instant, activity: Activity) -> Action {
        let before = std::mem::replace(&mut self.activity, activity);
        if activity.received != before.received {
            (self.received_at, self.unanswered_since, self.signaled_at) = (now, None, None);
        }
        if activity.sent != before.sent {
            self.unanswered_since.get_or_insert(now);
        }
        let (timeout_at, signal_at) = (self.timeout_at(), self.signal_at());
        if now >= timeout_at {
            return Action::TimeOut;
        }
        if now < signal_at {
            return Action::Wait { until: signal_at.min(timeout_at) };
        }
        self.signaled_at = Some(now);
        if let Request::Repeating { left, .. } = self.request {
            let repeat = |left| Request::Repeating { next: now + self.ticks.period(), left };
            self.request = left.checked_sub(1).map_or(Request::Ignored, repeat);
        }
        Action::Send(if self.awaits_grant() { Signal::Request } else { Signal::KeepAlive })
    }

    /// Handles a signal from the peer, and returns the answer.
    pub(crate) fn handle(&mut self, signal: Signal) -> Option<Signal> {
        match signal {
            Signal::Request => {
                self.peer_requested = true;
                return Some(Signal::Grant);
            }
            Signal::Grant if self.awaits_grant() => self.request = Request::Granted,
            Signal::Grant | Signal::KeepAlive => {}
        }
        None
    }

    /// Returns when to call [`poll`](Self::poll) again, if nothing is sent or received before.
    pub(crate) fn deadline(&self) -> Instant {
        self.signal_at().min(self.timeout_at())
    }

    /// Returns since when the peer owes an answer, and when it counts as dead if its host has refused a datagram since.
    pub(crate) fn silence(&self) -> Option<(Instant, Instant)> {
        self.unanswered_since.map(|since| (since, since + REFUSED_TIMEOUT + 2 * self.activity.rtt))
    }

    pub(crate) fn is_low_power(&self) -> bool {
        self.peer_requested || self.request == Request::Granted
    }

    pub(crate) const fn peer_requested(&self) -> bool {
        self.peer_requested
    }

    /// Returns by how much the keep-alive interval exceeds the normal one.
    pub(crate) fn extra_silence(&self) -> Duration {
        self.interval().saturating_sub(self.ticks.period())
    }

    const fn awaits_grant(&self) -> bool {
        matches!(self.request, Request::Repeating { .. } | Request::Ignored)
    }

    fn interval(&self) -> Duration {
        if self.is_low_power() { LOW_POWER_INTERVAL.max(self.ticks.period()) } else { self.ticks.period() }
    }

    /// Returns whether this end sends the keep-alives. A low-power end does, so that all its connections use
    /// its radio at the same time. Between equal ends, the dialer does.
    fn is_leader(&self) -> bool {
        let is_granted = self.request == Request::Granted;
        if is_granted == self.peer_requested { self.is_dialer } else { is_granted }
    }

    fn signal_at(&self) -> Instant {
        let (interval, normal) = (self.interval(), self.ticks.period());
        let due = self.received_at + interval;
        let due = if self.is_leader() {
            self.ticks.every(interval).between(self.received_at + interval / SILENCE_DIVISOR, due)
        } else {
            due + normal / GRACE_DIVISOR
        };
        let due = match (self.signaled_at, self.unanswered_since) {
            (Some(signaled), _) => signaled + normal,
            (None, Some(sent)) => due.min(sent + normal),
            (None, None) => due,
        };
        match self.request {
            Request::Repeating { next, .. } => due.min(next),
            _ => due,
        }
    }

    /// Returns when the peer counts as dead. The timeout runs from the first unanswered frame, so a low-power
    /// connection that carries data detects a dead peer as soon as any other.
    fn timeout_at(&self) -> Instant {
        let expected = self.received_at + self.interval();
        let start = self.unanswered_since.map_or(expected, |sent| sent.min(expected));
        start + self.idle_timeout.max(self.activity.rtt * TIMEOUT_ROUND_TRIPS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn liveness(now: Instant, low_power: bool) -> Liveness {
        let config = EndpointConfig { low_power, ..EndpointConfig::default() };
        Liveness::new(now, &config, Ticks::starting_now(config.keep_alive), quinn::Side::Server)
    }

    #[test]
    fn grant_without_a_request_is_ignored() {
        let mut liveness = liveness(Instant::now(), false);
        assert_eq!(liveness.handle(Signal::Grant), None);
        assert!(!liveness.is_low_power());
    }

    #[test]
    fn repeated_requests_do_not_extend_the_timeout() {
        let now = Instant::now();
        let mut liveness = liveness(now, false);
        for _ in 0..100 {
            assert_eq!(liveness.handle(Signal::Request), Some(Signal::Grant));
        }
        assert_eq!(liveness.timeout_at(), now + Duration::from_millis(33_300));
    }

    #[test]
    fn request_is_repeated_five_times_on_a_busy_connection() {
        let start = Instant::now();
        let mut liveness = liveness(start, true);
        let actions: Vec<_> = (0..60)
            .map(|second| {
                let activity = Activity { received: second + 1, ..Activity::default() };
                (second, liveness.poll(start + Duration::from_secs(second), activity))
            })
            .filter(|(_, action)| !matches!(action, Action::Wait { .. }))
            .collect();
        assert_eq!(actions, [0, 3, 6, 9, 12].map(|second| (second, Action::Send(Signal::Request))));
    }
}
