//! The oracle of the month: what was committed, where its copies are, and what each reader must therefore have got.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use peerchannel::{Epoch, Incoming, NodeId, Sequence};

use crate::lifecycle::oracle::Verdict;
use crate::site::describe;

pub(super) const ORDERS: &str = "site/orders";
pub(super) const VALVES: &str = "site/valves";

/// Where a copy of a message can be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Place {
    /// The memory of the servers and the kiosk, which restore each other's copies.
    Site,
    /// The laptop's memory.
    Laptop,
    /// The archives' disks, which do likewise.
    Disks,
}

struct Committed {
    channel: &'static str,
    key: Option<&'static str>,
    text: String,
    copies: BTreeSet<Place>,
}

#[derive(Default)]
pub(super) struct Ledger {
    /// Oldest first.
    committed: Vec<Committed>,
    /// The texts that the script has published.
    calls: BTreeSet<String>,
    transcript: DefaultHasher,
    verdict: Verdict,
}

impl Ledger {
    pub(super) const fn len(&self) -> usize {
        self.committed.len()
    }

    /// Returns the channel and text of a new message that reaches `places`. It sets a value if it has a `key`.
    pub(super) fn add(&mut self, key: Option<&'static str>, places: &[Place]) -> (&'static str, String) {
        let channel = if key.is_some() { VALVES } else { ORDERS };
        let text = format!("{:03}", self.committed.len());
        self.committed.push(Committed {
            channel,
            key,
            text: text.clone(),
            copies: places.iter().copied().collect(),
        });
        (channel, text)
    }

    pub(super) fn note_call(&mut self, text: String) {
        self.calls.insert(text);
    }

    /// Records that `places` have been connected for long enough to copy each other.
    pub(super) fn note_connected(&mut self, places: &[Place]) {
        for message in &mut self.committed {
            if places.iter().any(|place| message.copies.contains(place)) {
                message.copies.extend(places);
            }
        }
    }

    pub(super) fn note_wiped(&mut self, place: Place) {
        for message in &mut self.committed {
            message.copies.remove(&place);
        }
    }

    /// Checks that `items` are the messages of `channels` from the one numbered `first` on, once and in order. A message
    /// may be missing only if it has no copy, and a loss may be reported only then. The start of a subscription is not
    /// exact, so earlier messages may be among the items.
    pub(super) fn check_messages(
        &mut self,
        reader: &str,
        items: &[Incoming],
        channels: &[&str],
        first: usize,
    ) {
        let mut missing: BTreeMap<_, _> = self.committed[first..]
            .iter()
            .filter(|message| channels.contains(&message.channel))
            .map(|message| (message.text.clone(), !message.copies.is_empty()))
            .collect();
        let due = missing.len();
        let mut positions = BTreeMap::<(NodeId, Epoch, &str), Sequence>::new();
        let mut last_calls = BTreeMap::<&str, String>::new();
        let mut reports = Vec::new();
        for item in items {
            describe(item).hash(&mut self.transcript);
            let Incoming::Message(message) = item else {
                reports.push(item.to_string());
                continue;
            };
            let stream = (message.from, message.epoch, message.channel.as_str());
            if positions.insert(stream, message.sequence) >= Some(message.sequence) {
                self.fail(format!("{reader} has {} twice or out of order", message.text()));
            }
            // Each call of the script is a run of its own, and the texts are numbered.
            let text = message.text().into_owned();
            let is_due = missing.remove(&text).is_some();
            if is_due
                && self.calls.contains(&text)
                && let Some(later) = last_calls.insert(message.channel.as_str(), text.clone())
                && later >= text
            {
                self.fail(format!("{reader} has the script's {text} after {later}"));
            }
        }
        self.verdict.delivered += due - missing.len();
        let kept: Vec<_> = missing.iter().filter(|(_, has_copy)| **has_copy).map(|(text, _)| text).collect();
        if !kept.is_empty() {
            self.fail(format!("{reader} lacks {kept:?}, and reports {reports:?}"));
        } else if reports.len() > missing.len() {
            self.fail(format!("{reader} lacks only {} messages, but reports {reports:?}", missing.len()));
        }
    }

    /// Checks that `texts` are the newest value of each key among those that have a copy.
    pub(super) fn check_values(&mut self, texts: &[String]) {
        texts.hash(&mut self.transcript);
        let kept = self.committed.iter().filter(|message| !message.copies.is_empty());
        let latest: BTreeMap<_, _> = kept.filter_map(|message| Some((message.key?, &message.text))).collect();
        let due: BTreeSet<_> = latest.into_values().collect();
        if !texts.iter().eq(due.iter().copied()) {
            self.fail(format!("the latest values are {texts:?} instead of {due:?}"));
        }
    }

    pub(super) fn fail(&mut self, violation: String) {
        tracing::error!(violation);
        self.verdict.violations.push(violation);
    }

    pub(super) const fn has_failed(&self) -> bool {
        !self.verdict.violations.is_empty()
    }

    pub(super) fn verdict(self) -> Verdict {
        Verdict { transcript: self.transcript.finish(), ..self.verdict }
    }
}
