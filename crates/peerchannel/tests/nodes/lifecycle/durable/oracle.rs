//! The test oracle for durable channels, which checks their guarantees against what the public API reported.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Mutex;

use peerchannel::channel::DUE_HEADER;
use peerchannel::channel::MESSAGE_ID_WINDOW;
use peerchannel::{Incoming, Message};

use super::OUTBOXES;
use super::values::{Write, Writes};
use crate::lifecycle::oracle::Verdict;

/// The name of the header that every message of a log has. Its value is the payload without padding.
pub(super) const NUMBER_HEADER: &str = "number";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reader {
    Plain,
    /// A reader without history that starts while faults are being injected.
    LatePlain,
    History,
    /// Successive readers that share a cursor.
    Cursor,
    Latest,
    /// A reader of latest values that starts after the last write.
    LateLatest,
    /// Successive readers of latest values that share a cursor.
    ResumedLatest,
    /// A reader of the full history of keyed writes, with their republished copies.
    ValueLog,
}

#[derive(Default)]
pub(super) struct Oracle(Mutex<Records>);

#[derive(Default)]
struct Records {
    payloads: u64,
    stored: Vec<String>,
    queued: Vec<String>,
    /// The state when [`Reader::LatePlain`] subscribed: the number of the last published payload, and the
    /// payloads that had been delivered well before then.
    late_start: Option<(u64, Vec<String>)>,
    /// Whether the clock of the outbox's machine was stepped.
    outbox_dates_jump: bool,
    writes: Writes,
    items: Vec<(Reader, Incoming)>,
    transcript: DefaultHasher,
}

impl Oracle {
    pub(super) fn unique(&self) -> String {
        let records = &mut *self.0.lock().unwrap();
        records.payloads += 1;
        records.payloads.to_string()
    }

    pub(super) fn stored(&self, payload: String) {
        self.0.lock().unwrap().stored.push(payload);
    }

    /// Returns the stored payloads that have reached the readers' machine, except those that may be retried.
    pub(super) fn arrived_so_far(&self) -> Vec<String> {
        let records = self.0.lock().unwrap();
        let read = records.messages(Reader::Plain).filter(|message| message.id().is_none());
        let read = read.map(|message| message.text().trim_end().to_owned());
        read.filter(|payload| records.stored.contains(payload)).collect()
    }

    /// Returns the numbers of the messages that every reader of the whole log must get.
    pub(super) fn due(&self) -> Vec<u64> {
        let records = self.0.lock().unwrap();
        records.stored.iter().chain(&records.queued).map(|payload| payload.parse().unwrap()).collect()
    }

    pub(super) fn late_reader_started(&self, old: Vec<String>) {
        let records = &mut *self.0.lock().unwrap();
        records.late_start = Some((records.payloads, old));
    }

    pub(super) fn queued(&self, payload: String) {
        self.0.lock().unwrap().queued.push(payload);
    }

    /// Records that an archive's store was lost, and stops expecting the payloads that were sent through an
    /// outbox. An outbox discards a message once a single archive has it, so the lost store may have held the
    /// only copy.
    pub(super) fn store_lost(&self) {
        self.0.lock().unwrap().queued.clear();
    }

    pub(super) fn wrote(&self, write: Write) {
        self.0.lock().unwrap().writes.all.push(write);
    }

    pub(super) fn clock_stepped(&self, machine: u16) {
        let records = &mut *self.0.lock().unwrap();
        records.writes.clocks_differ = true;
        records.outbox_dates_jump |= machine == OUTBOXES;
    }

    pub(super) fn forget(&self, reader: Reader) {
        self.0.lock().unwrap().items.retain(|(other, _)| *other != reader);
    }

    pub(super) fn read(&self, reader: Reader, item: Incoming) {
        let records = &mut *self.0.lock().unwrap();
        let event = match &item {
            Incoming::Message(message) => {
                let text = message.text();
                let payload = text.split(' ').next().unwrap();
                format!(
                    "{payload} {} {} {} {:?}",
                    message.channel,
                    message.from.short(),
                    message.sequence,
                    message.published
                )
            }
            report => report.to_string(),
        };
        tracing::info!(?reader, event);
        (reader as u8, event).hash(&mut records.transcript);
        records.items.push((reader, item));
    }

    pub(super) fn verdict(&self) -> Verdict {
        let (records, mut verdict) = (self.0.lock().unwrap(), Verdict::default());
        for reader in [Reader::Plain, Reader::LatePlain, Reader::History, Reader::Cursor] {
            records.check_log(reader, &mut verdict);
        }
        records.check_values(&mut verdict);
        Verdict { transcript: records.transcript.finish(), ..verdict }
    }
}

impl Records {
    /// Checks that a reader got every message that it should have, once and in order. A loss report does not
    /// excuse a missing message, because every archive eventually returns.
    fn check_log(&self, reader: Reader, verdict: &mut Verdict) {
        let (first, old) = match (reader, &self.late_start) {
            (Reader::LatePlain, Some((last, old))) => (last + 1, &old[..]),
            _ => (0, &[][..]),
        };
        let is_due = |payload: &String| payload.parse::<u64>().unwrap() >= first;
        // While no archive responds, a new reader can order an outbox's runs only by their timestamps.
        let orders_runs = reader != Reader::LatePlain || !self.outbox_dates_jump;
        let (mut positions, mut payloads, mut last_queued) = (BTreeMap::new(), BTreeSet::new(), None);
        let mut dates_of_ids = BTreeMap::new();
        for message in self.messages(reader) {
            let payload = message.text().split(' ').next().unwrap().to_owned();
            let before = positions.insert((message.from, message.epoch, &message.channel), message.sequence);
            if before >= Some(message.sequence) {
                verdict.violations.push(format!("{reader:?} read {payload} out of order"));
            }
            if !message
                .headers
                .iter()
                .filter(|(name, _)| *name != DUE_HEADER)
                .eq([(NUMBER_HEADER, &*payload)])
            {
                verdict.violations.push(format!("{reader:?} read {payload} with {:?}", message.headers));
            }
            // A clock step can date a retry outside the window of the copy that was read before it.
            let earlier = message.id().and_then(|id| dates_of_ids.insert(id, message.published));
            let is_outside_window = earlier.is_some_and(|earlier| {
                message.published.duration_since(earlier).unwrap_or_else(|error| error.duration())
                    > MESSAGE_ID_WINDOW
            });
            if payloads.contains(&payload) && !is_outside_window {
                verdict.violations.push(format!("{reader:?} read {payload} twice"));
            } else if let Some(place) = self.queued.iter().position(|queued| *queued == payload)
                && orders_runs
                && is_due(&payload)
                && last_queued.replace(place) > Some(place)
            {
                verdict
                    .violations
                    .push(format!("{reader:?} read {payload} after a later message of its outbox"));
            }
            payloads.insert(payload);
        }
        // With skewed clocks, a message that may be new is delivered rather than lost.
        if let Some(old) = old.iter().find(|old| payloads.contains(*old) && !self.writes.clocks_differ) {
            verdict.violations.push(format!("{reader:?} got {old}, which is history"));
        }
        for (kind, due) in [("stored", &self.stored), ("queued", &self.queued)] {
            let due: Vec<_> = due.iter().filter(|payload| is_due(payload)).collect();
            let missing: Vec<_> = due.iter().filter(|payload| !payloads.contains(**payload)).collect();
            verdict.delivered += due.len() - missing.len();
            if !missing.is_empty() {
                let reports = self.items(reader).filter(|item| !matches!(item, Incoming::Message(_)));
                let reports: BTreeSet<_> = reports.map(ToString::to_string).collect();
                verdict
                    .violations
                    .push(format!("{reader:?} lacks {kind} {missing:?}, and was told {reports:?}"));
            }
        }
    }

    fn check_values(&self, verdict: &mut Verdict) {
        let readers = [Reader::LateLatest, Reader::Latest, Reader::ResumedLatest];
        let readers = readers.map(|reader| (reader, self.messages(reader).collect()));
        let log: Vec<_> = self.messages(Reader::ValueLog).collect();
        verdict.violations.extend(self.writes.check(&readers, &log));
    }

    fn items(&self, reader: Reader) -> impl Iterator<Item = &Incoming> {
        self.items.iter().filter(move |(other, _)| *other == reader).map(|(_, item)| item)
    }

    fn messages(&self, reader: Reader) -> impl Iterator<Item = &Message> {
        self.items(reader)
            .filter_map(|item| if let Incoming::Message(message) = item { Some(message) } else { None })
    }
}
