//! Fetching of the latest value of each key from several sources. All sources send their values sorted by
//! channel and key, so the replies can be merged as they arrive.

use std::collections::HashMap;
use std::num::NonZeroU64;
use std::sync::Arc;

use bytes::Bytes;
use peerchannel_mesh::{History, IncompleteReason};
use peerchannel_runtime::time::Instant;
use peerchannel_store::{ValueKey, ValueStamp};
use peerchannel_wire::{
    Channels, LoggedBatch, ReplayEnd, ReplayQuery, ReplayReply, ReplayRequest, Sequence, StreamId, Tier,
    Window,
};

use super::inquiry::store_of;
use super::output::Output;
use super::plan::Cut;
use super::session::SessionError;
use super::source::{Reading, Source};
use super::staleness::Staleness;
use super::survey::Survey;
use super::verify::{Checked, Verifier};
use crate::dispatch::Yielded;
use crate::host::{Host, key_of};
use crate::types::{Baseline, Incoming, Left, Message};

/// Maximum number of neighbors that are asked for latest values in addition to the archives. Each may send 8
/// MiB.
const NEIGHBORS_MAX: usize = 2;

/// Fetches the latest value of each key for a subscription, including deletions. The subscription discards
/// values that it already has.
pub(super) struct Latest {
    query: ReplayQuery,
    /// `listed` holds the sources from which the latest values were last fetched. `steps` holds the result of
    /// `Output::steps` after that fetch, which shows whether catch-up has delivered messages since.
    listed: Vec<Source>,
    steps: u64,
    staleness: Staleness,
    /// The most recently fetched value. It is held back so that the last value of a fetch can be sent
    /// together with the subscription's starting cursor.
    last: Vec<Incoming>,
    /// Per stream, the last value that the most recent fetch left to ordinary delivery.
    deferred: Cut,
    resumed: Option<Resumed>,
}

/// The state of a latest-value subscription that resumes from a cursor.
///
/// Such a subscription first fetches the latest values without delivering them. This fetch only classifies
/// each value as read or unread (a [`Baseline`]). The unread values then arrive as ordinary messages, which
/// advance the cursor.
struct Resumed {
    /// The time from which the cursor counts values as unread.
    since_ms: u64,
    has_baseline: bool,
    /// The earliest publish time of the values that the resumed subscription has not read, in ms since 1970.
    /// `list_unread` fetches the values from this time on, and resets the field.
    unread_ms: Option<u64>,
    yielded: Yielded,
    /// The store ids of the archives that the resumed cursor has watermarks for, that is, the archives that
    /// it was read from before.
    stores: Vec<NonZeroU64>,
}

impl Resumed {
    /// Returns whether a fetched value may be older than a value of the same key that the application
    /// received before it saved its cursor. That can happen if the application then read from an archive that
    /// is not in `sources`.
    fn may_be_outdated(
        &self,
        host: &Host,
        sources: &[Source],
        (channel, key): &ValueKey,
        published_ms: u64,
    ) -> bool {
        self.yielded.may_supersede(channel, key, published_ms) && {
            let archives = host.members().archives();
            let listing = sources.iter().filter(|source| source.tier == Tier::Archive);
            let listing: Vec<_> =
                listing.filter_map(|source| store_of(host, &archives, source.member)).collect();
            self.stores.iter().any(|store| !listing.contains(store))
        }
    }

    fn baseline(
        &mut self,
        host: &Host,
        (_, key): &ValueKey,
        logged: &LoggedBatch,
        comes_later: Option<bool>,
    ) -> Baseline {
        let published_ms = logged.batch.published_ms();
        // Fall back to the arrival time, because a value may outlive every record of its stream.
        let arrived_ms = if logged.stored_ms > 0 { logged.stored_ms } else { published_ms };
        // An earlier run may have skipped the message, and stopped before an archive listed its value.
        let was_missed = logged.stream.origin != host.info().node()
            && self.yielded.lacks(&logged.stream.channel, key, published_ms);
        if !was_missed && !comes_later.unwrap_or(arrived_ms >= self.since_ms) {
            return Baseline::Read;
        }
        self.unread_ms = Some(self.unread_ms.map_or(published_ms, |earliest| earliest.min(published_ms)));
        Baseline::Unread
    }
}

/// A callback that returns whether the value in a given message will reach the subscription through ordinary
/// delivery. It returns `None` if the message's stream is unknown. A fetch of the latest values skips a value
/// if the callback returns `Some(true)`.
pub(super) type ComesLater<'a> = &'a (dyn Fn(&StreamId, Sequence) -> Option<bool> + Sync);

impl Latest {
    /// Creates the state for fetching latest values, or returns `None` if the subscription did not request
    /// them.
    pub(super) fn of(channels: &Channels, history: &mut History, resumes_latest: bool) -> Option<Self> {
        let resumed = match history {
            History::Latest => None,
            History::From(cursor) if resumes_latest => {
                // Streams up to the horizon were dropped from the cursor, so they count as read.
                let since_ms = cursor.since_ms.max(cursor.coverage().horizon_ms.saturating_add(1));
                let stores =
                    cursor.coverage().archives.iter().map(|(watermark, _)| watermark.store).collect();
                let yielded = Yielded::new(cursor.take_value_dates(), u64::MAX);
                Some(Resumed { since_ms, has_baseline: false, unread_ms: None, yielded, stores })
            }
            _ => return None,
        };
        let query = ReplayQuery::new(channels.clone());
        Some(Self {
            query,
            listed: Vec::new(),
            steps: 0,
            staleness: Staleness::default(),
            last: Vec::new(),
            deferred: Cut::new(),
            resumed,
        })
    }

    pub(super) const fn staleness(&mut self) -> &mut Staleness {
        &mut self.staleness
    }

    pub(super) const fn is_resumed(&self) -> bool {
        self.resumed.is_some()
    }

    /// Returns, per stream, the last value that the most recent fetch left to ordinary delivery.
    pub(super) fn take_deferred(&mut self) -> Cut {
        std::mem::take(&mut self.deferred)
    }

    /// Returns the sources to fetch values from: the archives that answered, this node's memory, and the
    /// neighbors with the most streams.
    pub(super) fn sources(survey: &Survey) -> Vec<Source> {
        let mut listed = vec![0_usize; survey.sources.len()];
        survey.streams.values().flatten().for_each(|offer| listed[offer.source] += 1);
        let answered = survey.sources.iter().zip(listed).filter(|((_, end), _)| end.is_some());
        let (mut neighbors, others): (Vec<_>, Vec<_>) =
            answered.partition(|((source, _), _)| source.is_neighbor());
        neighbors.sort_by_key(|(_, streams)| std::cmp::Reverse(*streams));
        neighbors.truncate(NEIGHBORS_MAX);
        others.into_iter().chain(neighbors).map(|((source, _), _)| *source).collect()
    }

    /// Returns whether latest values may be missing because the sources have evicted some. Always returns
    /// `false` for a subscription that resumes a cursor, because such a subscription learns of lost values
    /// through gaps.
    pub(super) fn is_truncated(&self, survey: &Survey) -> bool {
        if self.is_resumed() {
            return false;
        }
        let mut ends = survey.sources.iter().filter_map(|(_, end)| *end);
        if survey.is_archived() {
            ends.filter(|end| end.archived).all(|end| end.truncated)
        } else {
            ends.any(|end| end.truncated)
        }
    }

    /// Fetches the latest values again if they may have changed. That is the case if a new archive has
    /// answered, if the subscription has missed messages, or if the previous fetch is [stale](Staleness).
    pub(super) async fn refresh(
        &mut self,
        host: &Arc<Host>,
        output: &mut Output,
        survey: &Survey,
        comes_later: ComesLater<'_>,
    ) -> Result<(), Left> {
        let mut sources = Self::sources(survey);
        sources.retain(|source| source.tier == Tier::Archive);
        let is_stale = !sources.is_empty() && self.staleness.take();
        if is_stale
            || self.steps != output.steps()
            || sources.iter().any(|source| !self.listed.contains(source))
        {
            let last = self.list(host, output, sources, comes_later).await?;
            output.send_values(last).await;
        }
        Ok(())
    }

    /// For a subscription that resumes a cursor, fetches and delivers the unread values whose messages have
    /// expired. All other unread values arrive as ordinary messages. Does nothing if the initial fetch found
    /// no unread value.
    pub(super) async fn list_unread(
        &mut self,
        host: &Arc<Host>,
        output: &mut Output,
        comes_later: ComesLater<'_>,
    ) -> Result<(), Left> {
        let Some(since_ms) = self.resumed.as_mut().and_then(|resumed| resumed.unread_ms.take()) else {
            return Ok(());
        };
        let window = std::mem::replace(&mut self.query.window, Window::Since(since_ms));
        let last = self.list(host, output, self.listed.clone(), comes_later).await?;
        self.query.window = window;
        output.send_values(last).await;
        Ok(())
    }

    /// Fetches the latest value of each key and sends the values to `output`. The value that would be sent
    /// last is returned instead.
    pub(super) async fn list(
        &mut self,
        host: &Arc<Host>,
        output: &mut Output,
        mut sources: Vec<Source>,
        comes_later: ComesLater<'_>,
    ) -> Result<Vec<Incoming>, Left> {
        // At least one main source must answer completely, or the listing is reported as incomplete.
        let has_archive = sources.iter().any(|source| source.tier == Tier::Archive);
        let is_main = |source: &Source| {
            if has_archive { source.tier == Tier::Archive } else { source.member.is_some() }
        };
        let mut failures = HashMap::<Source, u32>::new();
        self.query.after = None;
        self.deferred.clear();
        loop {
            output.room().await;
            let before = self.query.after.clone();
            let (source, error) = match self.take_turn(host, output, &sources, comes_later).await {
                Ok(true) => {
                    (self.listed, self.steps) = (sources, output.steps());
                    if let Some(resumed) = &mut self.resumed {
                        resumed.has_baseline = true;
                    }
                    return Ok(std::mem::take(&mut self.last));
                }
                Ok(false) => continue,
                Err((_, SessionError::Left(left))) => return Err(left),
                Err(failure) => failure,
            };
            tracing::debug!(?source, %error, "a source of latest values failed");
            let failures = failures.entry(source).or_default();
            *failures += u32::from(self.query.after == before);
            if *failures >= 2 || source.member.is_some_and(|member| !host.members().is_alive(member)) {
                sources.retain(|other| *other != source);
                if is_main(&source) && !sources.iter().any(is_main) {
                    output.report(&self.query.channels, IncompleteReason::HistoryUnanswered).await;
                }
            }
        }
    }

    /// Sends values to `output` until the replay must release its permit to open sessions. Returns `true` if
    /// all values were sent.
    async fn take_turn(
        &mut self,
        host: &Arc<Host>,
        output: &mut Output,
        sources: &[Source],
        comes_later: ComesLater<'_>,
    ) -> Result<bool, (Source, SessionError)> {
        let _turn = output.turn().await;
        let (began, mut values) = (Instant::now(), Values::ask(host, sources, self.query.clone()).await?);
        while let Some((Value { key, sequence, logged, .. }, checked)) = values.next().await? {
            if !host.info().rights().may_read(&logged.stream.channel) {
                self.query.after = Some(key);
                continue;
            }
            let is_deletion = logged.batch.payload_of(sequence).is_some_and(|payload| payload.is_empty());
            let comes_later = comes_later(&logged.stream, sequence);
            if comes_later == Some(true) {
                let last = self.deferred.entry(logged.stream.clone()).or_default();
                *last = sequence.max(*last);
            }
            if let Some(resumed) = self.resumed.as_mut().filter(|resumed| !resumed.has_baseline) {
                let baseline = Some(resumed.baseline(host, &key, &logged, comes_later));
                if baseline == Some(Baseline::Unread)
                    && resumed.may_be_outdated(host, sources, &key, logged.batch.published_ms())
                {
                    output.report(&self.query.channels, IncompleteReason::HistoryUnanswered).await;
                }
                let mark = |message| Message { payload: Bytes::new(), listed: true, baseline, ..message };
                let messages = output
                    .items(&logged, &checked, sequence, sequence)
                    .into_iter()
                    .filter_map(Incoming::message);
                output.send_values(messages.map(mark).map(Incoming::Message).collect()).await;
            } else if !(comes_later == Some(true) || (is_deletion && checked.uncertified)) {
                let mut items = output.items(&logged, &checked, sequence, sequence);
                for item in &mut items {
                    match item {
                        Incoming::Message(message) => message.listed = true,
                        Incoming::Gap(gap) => gap.hearsay = true,
                        _ => {}
                    }
                }
                if !is_deletion && !items.is_empty() {
                    std::mem::swap(&mut items, &mut self.last);
                }
                output.send_values(items).await;
            }
            self.query.after = Some(key);
            if !output.keeps_turn(began).await {
                return Ok(false);
            }
        }
        // Check for truncation again: an archive may have found damage during the listing.
        values.ends.retain(|end| end.archived);
        if !self.is_resumed() && !values.ends.is_empty() && values.ends.iter().all(|end| end.truncated) {
            output.report(&self.query.channels, IncompleteReason::HistoryTruncated).await;
        }
        Ok(true)
    }
}

/// Fetches one source's values in key order, and passes those that `select` accepts to the core. Stops at the
/// key `through`, if given.
pub(crate) async fn learn(
    host: &Arc<Host>,
    source: Source,
    mut query: ReplayQuery,
    through: Option<ValueKey>,
    mut select: impl FnMut(&Value) -> bool,
) -> Result<(), SessionError> {
    let mut reading = source.ask(host, |tier| ReplayRequest::Values(tier, query.clone())).await?;
    let mut verifier = Verifier::default();
    while through.is_none() || query.after < through {
        let Next::Value(value) = read(host, &query, &mut verifier, &mut reading).await? else { break };
        if select(&value) {
            let checked = verifier.check(host, source, &value.logged)?;
            if !may_be_forged(host, source, &checked) {
                keep(host, &value, &checked)?;
            }
        }
        query.after = Some(value.key);
    }
    Ok(())
}

/// Returns whether a neighbor may have signed a value with a key of its own, to supersede one that it may not write.
fn may_be_forged(host: &Host, source: Source, checked: &Checked) -> bool {
    checked.uncertified && source.is_neighbor() && host.trust().has_restricted()
}

/// Passes a verified value to the core. If the propagation filter or a missing certificate forbids retaining
/// the value, passes only its timestamp.
fn keep(host: &Host, value: &Value, checked: &Checked) -> Result<(), Left> {
    if checked.propagates() {
        host.memory()?.retain_values(&value.logged);
    } else {
        host.memory()?.note_value_date(&value.key, value.logged.batch.published_ms());
    }
    Ok(())
}

/// One source's value of a key.
pub(crate) struct Value {
    pub(crate) key: ValueKey,
    pub(crate) sequence: Sequence,
    pub(crate) stamp: ValueStamp,
    pub(crate) logged: LoggedBatch,
}

/// Merges the latest values that several sources are sending, in the order of channel and key.
struct Values {
    host: Arc<Host>,
    query: ReplayQuery,
    verifier: Verifier,
    // Each open listing, with its next value if already read. Finished listings are removed.
    open: Vec<(Source, Reading, Option<Value>)>,
    ends: Vec<ReplayEnd>,
}

enum Next {
    Value(Value),
    End(ReplayEnd),
}

impl Values {
    /// Requests a listing from each source. An error includes the source that caused it.
    async fn ask(
        host: &Arc<Host>,
        sources: &[Source],
        query: ReplayQuery,
    ) -> Result<Self, (Source, SessionError)> {
        let mut open = Vec::new();
        for source in sources.iter().copied() {
            let reading = source.ask(host, |tier| ReplayRequest::Values(tier, query.clone())).await;
            open.push((source, reading.map_err(|error| (source, error))?, None));
        }
        Ok(Self {
            host: host.clone(),
            verifier: Verifier::for_history(host, &query.channels),
            query,
            open,
            ends: Vec::new(),
        })
    }

    /// Returns the newest value of the next key, and also passes it to the core.
    async fn next(&mut self) -> Result<Option<(Value, Checked)>, (Source, SessionError)> {
        for (source, reading, next) in self.open.iter_mut().filter(|(.., next)| next.is_none()) {
            let read = read(&self.host, &self.query, &mut self.verifier, reading).await;
            match read.map_err(|error| (*source, error))? {
                Next::Value(value) => *next = Some(value),
                Next::End(end) => self.ends.push(end),
            }
        }
        self.open.retain(|(.., next)| next.is_some());
        let keys = self.open.iter().filter_map(|(.., next)| next.as_ref().map(|value| &value.key));
        self.query.after = keys.min().cloned();
        let key = self.query.after.as_ref();
        let rivals = self.open.iter_mut().filter_map(|(source, _, next)| {
            next.take_if(|value| Some(&value.key) == key).map(|value| (*source, value))
        });
        let mut rivals: Vec<_> = rivals.collect();
        loop {
            let newer = |best: usize, other: usize| {
                if rivals[other].1.stamp.supersedes(&rivals[best].1.stamp) { other } else { best }
            };
            let Some(newest) = (0..rivals.len()).reduce(newer) else { return Ok(None) };
            let (source, value) = rivals.remove(newest);
            let checked =
                self.verifier.check(&self.host, source, &value.logged).map_err(|error| (source, error))?;
            if !may_be_forged(&self.host, source, &checked) {
                keep(&self.host, &value, &checked).map_err(|left| (source, left.into()))?;
            } else if !rivals.is_empty() {
                continue;
            }
            return Ok(Some((value, checked)));
        }
    }
}

/// Reads the next value of one source.
async fn read(
    host: &Host,
    query: &ReplayQuery,
    verifier: &mut Verifier,
    reading: &mut Reading,
) -> Result<Next, SessionError> {
    let mut frame = reading.next().await?;
    if let ReplayReply::Publisher(publisher) = frame {
        verifier.learn(host, publisher)?;
        frame = reading.next().await?;
    }
    match frame {
        ReplayReply::End(end) => Ok(Next::End(end)),
        ReplayReply::Batch(logged) if query.contains(&logged.stream) => {
            let in_order = key_of(&logged).filter(|(key, _)| Some(key) > query.after.as_ref());
            let (key, sequence) = in_order.ok_or(SessionError::Violation("a value out of order"))?;
            let stamp = ValueStamp::new(&logged.stream, &logged.batch, sequence);
            Ok(Next::Value(Value { key, sequence, stamp, logged }))
        }
        _ => Err(SessionError::Violation("a frame that was not asked for")),
    }
}
