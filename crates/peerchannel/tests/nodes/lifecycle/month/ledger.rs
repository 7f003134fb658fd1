//! The oracle of the month: what was committed, and what each reader must therefore have got.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use peerchannel::{Epoch, Incoming, NodeId, Sequence};

use crate::lifecycle::oracle::Verdict;
use crate::site::describe;

pub(super) const ORDERS: &str = "site/orders";
pub(super) const VALVES: &str = "site/valves";

#[derive(Default)]
pub(super) struct Ledger {
    /// The channel and text of each committed message, oldest first.
    committed: Vec<(&'static str, String)>,
    values: BTreeMap<&'static str, String>,
    transcript: DefaultHasher,
    verdict: Verdict,
}

impl Ledger {
    pub(super) const fn len(&self) -> usize {
        self.committed.len()
    }

    /// Returns the channel and text of a new message, which sets a value if it has a `key`.
    pub(super) fn add(&mut self, key: Option<&'static str>) -> (&'static str, String) {
        let channel = if key.is_some() { VALVES } else { ORDERS };
        let text = format!("{:03}", self.committed.len());
        self.values.extend(key.map(|key| (key, text.clone())));
        self.committed.push((channel, text.clone()));
        (channel, text)
    }

    /// Checks that `items` are the messages of `channels` from the one numbered `first` on: once, in order, and without
    /// any report. The start of a subscription is not exact, so earlier messages may be among them.
    pub(super) fn check_messages(
        &mut self,
        reader: &str,
        items: &[Incoming],
        channels: &[&str],
        first: usize,
    ) {
        let due = self.committed[first..].iter().filter(|(channel, _)| channels.contains(channel));
        let due = due.map(|(_, text)| text.clone()).collect();
        let mut positions = BTreeMap::<(NodeId, Epoch, &str), Sequence>::new();
        let mut texts = Vec::new();
        for item in items {
            if let Incoming::Message(message) = item {
                if !channels.contains(&message.channel.as_str()) {
                    continue;
                }
                let stream = (message.from, message.epoch, message.channel.as_str());
                if positions.insert(stream, message.sequence) >= Some(message.sequence) {
                    self.fail(format!("{reader} has {} twice or out of order", message.text()));
                }
                if self.committed[..first].iter().any(|(_, text)| *text == message.text()) {
                    continue;
                }
            }
            texts.push(describe(item));
        }
        self.check(reader, &texts, &due);
    }

    pub(super) fn check_values(&mut self, texts: &[String]) {
        let due = self.values.values().cloned().collect();
        self.check("a reader of the latest values", texts, &due);
    }

    fn check(&mut self, reader: &str, texts: &[String], due: &BTreeSet<String>) {
        texts.hash(&mut self.transcript);
        let mut missing = due.clone();
        let surplus: Vec<_> = texts.iter().filter(|text| !missing.remove(*text)).collect();
        self.verdict.delivered += due.len() - missing.len();
        if !missing.is_empty() || !surplus.is_empty() {
            self.fail(format!("{reader} lacks {missing:?}, and should not have {surplus:?}"));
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
