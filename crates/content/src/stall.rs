//! Detection of stalled transfers, and of the cause to report to the application.

use std::collections::BTreeMap;
use std::time::Duration;

use peerchannel::NodeId;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::info::{Info, Key};

/// Time without progress after which a transfer counts as stalled. Even a link of only 0.3 Mbit/s delivers a
/// piece within this time.
pub(crate) const STALLED_AFTER: Duration = Duration::from_secs(8);

/// Maximum number of other members' downloads that this node monitors for stalls (a guess). Further downloads
/// are not monitored.
const EXPECTED_MAX: usize = 256;

/// Returns the message that explains a stall while the dial to `member` is still pending.
pub(crate) fn no_answer(member: NodeId) -> String {
    format!("no answer from {}, directly or through a relay", member.short())
}

/// The stall detector of one transfer.
pub(crate) struct Stall {
    moved: Instant,
    is_reported: bool,
    /// The most recent error in reaching a source.
    cause: watch::Sender<Option<String>>,
}

impl Stall {
    pub(crate) fn new(now: Instant) -> Self {
        Self { moved: now, is_reported: false, cause: watch::Sender::default() }
    }

    /// Returns the sender through which the download records dial errors.
    pub(crate) fn cause(&self) -> watch::Sender<Option<String>> {
        self.cause.clone()
    }

    pub(crate) fn note_progress(&mut self, now: Instant) {
        (self.moved, self.is_reported) = (now, false);
        self.cause.send_replace(None);
    }

    /// Returns whether a stall was reported, and no progress has followed.
    pub(crate) const fn is_reported(&self) -> bool {
        self.is_reported
    }

    /// Returns the cause if the transfer has stalled. Each stall is reported only once.
    pub(crate) fn check(&mut self, now: Instant) -> Option<String> {
        let is_news = now - self.moved >= STALLED_AFTER && !std::mem::replace(&mut self.is_reported, true);
        let silence = || "the members that have it are busy, very slow or gone".to_owned();
        is_news.then(|| self.cause.borrow().clone().unwrap_or_else(silence))
    }
}

/// Stall detectors for the members that have announced a download of one of this node's offers. Keyed by the
/// content key and the downloading member.
#[derive(Default)]
pub(crate) struct Expected(BTreeMap<(Key, NodeId), (Info, Stall)>);

impl Expected {
    pub(crate) fn add(&mut self, info: Info, member: NodeId, now: Instant) {
        if self.0.len() < EXPECTED_MAX {
            self.0.entry((info.key(), member)).or_insert_with(|| (info, Stall::new(now)));
        }
    }

    pub(crate) fn remove(&mut self, key: Key, member: NodeId) {
        self.0.remove(&(key, member));
    }

    /// Removes and returns the announced downloads that have stalled.
    ///
    /// No download of an object counts as stalled while this node serves that object to some member. The
    /// other members may be fetching the pieces from that member.
    pub(crate) fn take_stalled(
        &mut self,
        now: Instant,
        is_served: impl Fn(&Key) -> bool,
    ) -> Vec<(Info, NodeId)> {
        let mut stalled = Vec::new();
        self.0.retain(|(key, member), (info, stall)| {
            if is_served(key) {
                stall.note_progress(now);
            } else if stall.check(now).is_some() {
                stalled.push((info.clone(), *member));
                return false;
            }
            true
        });
        stalled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_stall_is_reported_once_with_its_cause() {
        let start = Instant::now();
        let mut stall = Stall::new(start);
        stall.cause().send_replace(Some("no route".into()));
        assert_eq!(stall.check(start + STALLED_AFTER / 2), None);
        assert_eq!(stall.check(start + STALLED_AFTER).as_deref(), Some("no route"));
        assert_eq!(stall.check(start + STALLED_AFTER * 2), None);
        stall.note_progress(start + STALLED_AFTER * 2);
        assert!(stall.check(start + STALLED_AFTER * 3).is_some_and(|why| why.contains("busy")));
    }
}
