//! The state of the frames `Select` and `Selected` on each link, and their rate limits.

use std::time::Duration;

use peerchannel_wire::{Extension, Features};

use crate::broadcast::stream::OwnSelection;
use crate::context::{ChannelMap, Context, Timer};
use crate::input::LinkId;
use crate::links::{Link, Links, PerLink};
use crate::time::Time;

/// Minimum interval between two selections on a link, and between two answers. A burst of subscriptions then takes
/// few frames.
const PAUSE: Duration = Duration::from_millis(10);

/// Time that each comparison of a stream with a name or pattern adds to the interval between two answers. It limits
/// the share of CPU time that a neighbor can use.
const PAUSE_PER_COMPARISON: Duration = Duration::from_micros(2);

/// Maximum time for which a selection waits for a complete answer, if neighbors stay silent. It equals the timeout
/// for a baseline.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The selections that this node and its neighbors have yet to send or answer.
#[derive(Debug, Default)]
pub(crate) struct Exchange {
    peers: PerLink<Neighbor>,
}

#[derive(Debug, Default)]
struct Neighbor {
    /// The serial of the last selection that was sent.
    sent: Option<u64>,
    next_select: Time,
    /// The highest serial that the neighbor has answered, and the highest that it has answered completely.
    answered: u64,
    completed: u64,
    /// Since when the neighbor owes an answer.
    asked: Option<Time>,
    /// The serial of the neighbor's own selection, until it is answered.
    unanswered: Option<u64>,
    /// The channels whose timelines the neighbor has been sent, and that it has followed since. `None` before the
    /// first answer.
    dated: Option<ChannelMap<()>>,
    next_answer: Time,
}

/// A neighbor's selection that is due for its answer.
#[derive(Debug)]
pub(crate) struct Unanswered {
    pub(crate) serial: u64,
    /// The channels that need no timelines, or `None` if this is the first answer on the link.
    pub(crate) dated: Option<ChannelMap<()>>,
}

impl Unanswered {
    /// Returns whether the selection of `link` may include channels that it did not before.
    pub(crate) fn widens(&self, link: &Link) -> bool {
        let (Some(dated), Some(selected)) = (&self.dated, &link.selection) else { return true };
        selected.entries.keys().any(|key| dated.covering(key).next().is_none())
    }
}

impl Exchange {
    /// Sends this node's selection to the neighbors that do not have it.
    pub(crate) fn announce(&mut self, cx: &mut Context, links: &Links, now: Time, own: &OwnSelection) {
        for link in able(links) {
            let neighbor = self.peers.of_mut(link);
            if neighbor.sent == Some(own.serial()) {
                continue;
            }
            if now < neighbor.next_select {
                cx.timers.set_by(Timer::Selection, neighbor.next_select);
                continue;
            }
            neighbor.sent = Some(own.serial());
            neighbor.next_select = now + PAUSE;
            neighbor.asked.get_or_insert(now);
            links.send_extension(
                cx,
                link.id,
                &Extension::Select { serial: own.serial(), channels: own.announced() },
            );
        }
    }

    pub(crate) fn on_answer(&mut self, now: Time, link: &Link, serial: u64, complete: bool) {
        let neighbor = self.peers.of_mut(link);
        let Some(sent) = neighbor.sent.filter(|sent| serial <= *sent) else { return };
        neighbor.answered = serial;
        if complete {
            neighbor.completed = serial;
        }
        neighbor.asked = (serial < sent).then_some(now);
    }

    /// Returns the latest of this node's selections for which no further timelines are expected: one neighbor has
    /// answered it completely, or all have answered. `latest` is the current one.
    pub(crate) fn answered(&self, cx: &mut Context, links: &Links, now: Time, latest: u64) -> u64 {
        if links.flooding().next().is_none() {
            return 0;
        }
        let mut by_all = latest;
        for neighbor in able(links).map(|link| self.peers.of(link)) {
            match neighbor.asked.map(|since| since + ANSWER_TIMEOUT) {
                Some(deadline) if deadline <= now => continue,
                Some(deadline) => cx.timers.set_by(Timer::Selection, deadline),
                None => {}
            }
            by_all = by_all.min(neighbor.answered);
        }
        by_all.max(self.completed(links, 0))
    }

    /// Returns the latest of this node's selections that a neighbor has answered completely. A neighbor of an earlier
    /// release sends no answer, and counts as having answered `latest`.
    pub(crate) fn completed(&self, links: &Links, latest: u64) -> u64 {
        let of = |link: &Link| {
            if link.features.contains(Features::SELECTION) { self.peers.of(link).completed } else { latest }
        };
        links.flooding().map(of).max().unwrap_or(0)
    }

    /// Records a neighbor's new selection, which `link` already holds.
    pub(crate) fn on_select(&mut self, link: &Link, serial: u64) {
        let neighbor = self.peers.of_mut(link);
        neighbor.unanswered = Some(serial);
        let (Some(dated), Some(selected)) = (&mut neighbor.dated, &link.selection) else { return };
        if dated.has_all() {
            dated.clone_from(selected);
        } else if !selected.has_all() {
            dated.entries.retain(|key, ()| selected.entries.contains_key(key));
        }
    }

    /// Returns a neighbor's selection if it must be answered now. This node has `streams` streams.
    pub(crate) fn take_due(
        &mut self,
        cx: &mut Context,
        now: Time,
        link: &Link,
        streams: usize,
    ) -> Option<Unanswered> {
        let selected = link.selection.as_ref()?;
        let neighbor = self.peers.of_mut(link);
        let serial = neighbor.unanswered?;
        if now < neighbor.next_answer {
            cx.timers.set_by(Timer::Selection, neighbor.next_answer);
            return None;
        }
        let comparisons = u32::try_from(streams * (1 + selected.wildcards().count())).unwrap_or(u32::MAX);
        neighbor.next_answer = now + (PAUSE + PAUSE_PER_COMPARISON * comparisons).min(ANSWER_TIMEOUT / 2);
        neighbor.unanswered = None;
        Some(Unanswered { serial, dated: neighbor.dated.replace(selected.clone()) })
    }

    pub(crate) fn remove_link(&mut self, id: LinkId) {
        self.peers.remove(id);
    }

    /// Panics in a debug build if a selection has outlived its link.
    pub(crate) fn check(&self, links: &Links) {
        self.peers.check(links);
    }
}

fn able(links: &Links) -> impl Iterator<Item = &Link> {
    links.flooding().filter(|link| link.features.contains(Features::SELECTION))
}
