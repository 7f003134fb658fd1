//! Sending and handling of pings and pongs, which measure a link's RTT and confirm that the link is alive. A
//! pong also carries the peer's network coordinate and its *balance*, the number of links that it can spare.
//!
//! An RTT ping shares a packet with a digest. It is sent every few seconds on a new link, and every minute or
//! two from each end of an old one. The link's RTT is the minimum of the recent samples.

use std::time::Duration;

use peerchannel_wire::{Balance, ControlFrame, Coordinate, Features, Pong};

use super::Links;
use crate::context::Context;
use crate::input::LinkId;
use crate::time::Time;

/// Timeout for an RTT ping.
const PING_TIMEOUT: Duration = Duration::from_secs(10);

/// Minimum interval between RTT pings on a link that already has enough RTT samples.
///
/// Pings are sent together with digests, but this interval holds even if digests are more frequent. With an
/// interval of 10 s, pings would make up a seventh of an idle mesh's traffic.
const STEADY_PING_INTERVAL: Duration = Duration::from_secs(60);

impl Links {
    /// Sends an RTT ping, unless one was sent recently.
    pub(crate) fn measure(&mut self, cx: &mut Context, now: Time, id: LinkId) {
        let nonce = cx.rng.number();
        let Some(link) = self.get_mut(id).filter(|link| link.carries_floods()) else { return };
        let recently = link.measuring.is_some_and(|(_, sent)| now.since(sent) < PING_TIMEOUT)
            || (link.round_trips.is_full() && now.since(link.measured) < STEADY_PING_INTERVAL);
        if recently {
            return;
        }
        link.measuring = Some((nonce, now));
        link.measured = now;
        cx.send_control(id, ControlFrame::Ping(nonce));
    }

    /// Pings a neighbor immediately to learn how many links it can spare.
    pub(crate) fn request_balance(&mut self, cx: &mut Context, now: Time, id: LinkId) {
        let nonce = cx.rng.number();
        let Some(link) = self.get_mut(id).filter(|link| link.carries_floods()) else { return };
        // The pong to an outstanding ping carries the balance too.
        if link.measuring.is_none_or(|(_, sent)| now.since(sent) >= PING_TIMEOUT) {
            link.measuring = Some((nonce, now));
            link.measured = now;
            cx.send_control(id, ControlFrame::Ping(nonce));
        }
    }

    pub(crate) fn on_ping(&self, cx: &mut Context, now: Time, id: LinkId, nonce: u64, balance: Balance) {
        self.refresh_idle_timeout(cx, now, id);
        let pong = if self.supports(id, Features::NEIGHBORHOOD) {
            Pong { nonce, coordinate: Some(self.vivaldi.coordinate()), balance: Some(balance) }
        } else {
            Pong::plain(nonce)
        };
        cx.send_control(id, ControlFrame::Pong(pong));
    }

    /// Records the network coordinate and the number of spare links that a pong reports. If the pong answers
    /// the pending RTT ping, also records the RTT sample and returns `true`.
    pub(crate) fn on_measured(&mut self, cx: &mut Context, now: Time, id: LinkId, pong: &Pong) -> bool {
        let Some(link) = self.get_mut(id) else { return false };
        link.coordinate = pong.coordinate.or(link.coordinate);
        link.balance = pong.balance.or(link.balance);
        let Some((_, sent)) = link.measuring.filter(|(nonce, _)| *nonce == pong.nonce) else { return false };
        link.measuring = None;
        link.round_trips.add(now.since(sent));
        link.rtt = link.round_trips.least().unwrap_or(link.rtt);
        let measured = self.flooding().filter(|link| link.round_trips.count() > 0);
        let springs: Vec<(Coordinate, Duration)> =
            measured.filter_map(|link| Some((link.coordinate?, link.rtt))).collect();
        self.vivaldi.settle(&springs, &mut cx.rng);
        true
    }

    /// Returns the coordinate to advertise in a handshake, if the peer supports coordinates.
    pub(crate) fn coordinate_for(&self, id: LinkId) -> Option<Coordinate> {
        self.supports(id, Features::NEIGHBORHOOD).then(|| self.vivaldi.coordinate())
    }

    /// Sends a liveness ping. The link is closed later unless the peer answers it.
    pub(crate) fn confirm_link(&mut self, cx: &mut Context, id: LinkId) {
        let nonce = cx.rng.number();
        if let Some(link) = self.get_mut(id) {
            link.confirming = Some(nonce);
        }
        cx.send_control(id, ControlFrame::Ping(nonce));
    }

    /// Clears the pending liveness ping or duplicate-link ping that a pong answers. Returns `true` only for a
    /// duplicate-link ping, which tests an older link after a second link to the same peer has appeared.
    pub(crate) fn note_pong(&mut self, now: Time, id: LinkId, nonce: u64) -> bool {
        let Some(link) = self.get_mut(id) else { return false };
        if link.confirming.take_if(|expected| *expected == nonce).is_some() {
            return false;
        }
        let Some((_, sent)) = link.ping.take_if(|(expected, _)| *expected == nonce) else { return false };
        link.rtt = now.since(sent);
        true
    }
}
