//! Fills the holes of this node's archive from other archives and from the memory of members.
//!
//! Each archive pulls for itself: it lists a source's streams, subtracts what it has, and reads the rest.
//! Batches are immutable and signed, so there is nothing to agree on.

use std::collections::{HashMap, HashSet, VecDeque};
use std::num::NonZeroU64;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use peerchannel_wire::limits::REPLAY_RANGES_MAX;
use peerchannel_wire::{
    Channels, Listed, LoggedBatch, NodeId, ReplayEnd, ReplayQuery, ReplayReply, ReplayRequest, Sequence,
    StreamRange, Tier,
};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::Instrument as _;

use super::writer::Writer;
use crate::driver::archives::FEW_ARCHIVES;
use crate::driver::host::Host;
use crate::driver::replay::{Checked, Reading, SessionError, Source, Verifier};
use crate::types::{Left, PublishError};

/// How often other archives are asked what has changed (a guess). It matters only for what live delivery
/// has missed without noticing.
const INTERVAL: Duration = Duration::from_secs(15);

/// The least pause between two rounds, whatever triggers them.
const PAUSE: Duration = Duration::from_millis(100);

/// The pause before a source that failed is asked again.
const RETRY: Duration = Duration::from_secs(2);

/// For so long after messages were missed, each neighbor is asked once.
const NEIGHBORS_FOR: Duration = Duration::from_secs(30);

/// How often one of them is asked if it fails.
const ATTEMPTS_MAX: u32 = 3;

/// Most ranges per listing; more take another one (8 MiB).
const MISSING_MAX: usize = 1 << 16;

/// Streams that are compared with the store in one blocking call.
const COMPARED_AT_ONCE: usize = 1024;

/// Bytes that are submitted before their commit is awaited.
const UNSYNCED_BYTES_MAX: usize = 4 << 20;

/// Most publishers that wait to be pulled from. The others ask again.
const PULLS_MAX: usize = 1024;

/// Most publishers that are pulled from at once, so that a silent one holds up no other.
const FETCHES_MAX: usize = 8;

/// How long one source may take before the next has its turn. What it has sent stays.
const FETCH_MAX: Duration = Duration::from_secs(120);

/// Why an archive should look for messages now.
#[derive(Default)]
pub(super) struct Demands {
    missed: watch::Sender<()>,
    pulls: Mutex<VecDeque<NodeId>>,
    pulled: Notify,
}

impl Demands {
    /// Messages have passed that the store did not get.
    pub(super) fn note_missed(&self) {
        self.missed.send_replace(());
    }

    /// A publisher waits for messages that this archive lacks.
    pub(super) fn pull_from(&self, publisher: NodeId) {
        let mut pulls = self.pulls.lock().unwrap_or_else(PoisonError::into_inner);
        if pulls.len() < PULLS_MAX && !pulls.contains(&publisher) {
            pulls.push_back(publisher);
        }
        self.pulled.notify_one();
    }

    fn take_pull(&self) -> Option<NodeId> {
        self.pulls.lock().unwrap_or_else(PoisonError::into_inner).pop_front()
    }
}

/// Keeps up with the other archives.
pub(super) async fn from_archives(host: Arc<Host>, writer: Arc<Writer>, demands: Arc<Demands>) {
    let (mut peers, mut missed) = (host.peers.clone(), demands.missed.subscribe());
    // By archive and rule: the store and the revision up to which everything is here.
    let mut revisions: HashMap<(NodeId, Channels), (NonZeroU64, u64)> = HashMap::new();
    while host.settled().await.is_ok() {
        let (archives, mut failed) = (host.archives(), false);
        revisions
            .retain(|(known, _), _| archives.live(&Channels::All).any(|archive| archive.node() == *known));
        for (index, archive) in archives.live(&Channels::All).enumerate() {
            let (node, rules) = (archive.node(), writer.store().rules().channels());
            for channels in rules.filter(|channels| index < FEW_ARCHIVES || archive.may_keep(channels)) {
                let (key, source) =
                    ((node, channels.clone()), Source { member: Some(node), tier: Tier::Archive });
                let known = revisions.remove(&key);
                let query = ReplayQuery {
                    changed_after: known.map_or(0, |known| known.1),
                    ..ReplayQuery::new(key.1.clone())
                };
                let Some(end) = Fetch { host: &host, writer: &writer, source }.everything(query).await else {
                    revisions.extend(known.map(|known| (key, known)));
                    failed = true;
                    break;
                };
                // Another store, or one restored from a backup, counts its revisions anew.
                let is_same = known
                    .is_none_or(|(store, revision)| end.store == Some(store) && end.revision >= revision);
                revisions.extend(end.store.filter(|_| is_same).map(|store| (key, (store, end.revision))));
                failed |= !is_same;
            }
        }
        sleep(PAUSE).await;
        tokio::select! {
            _ = peers.changed() => {}
            _ = missed.changed() => {}
            () = sleep(if failed { RETRY } else { INTERVAL }) => {}
        }
    }
}

/// Fetches what only memory has: after downtime or a failure of the store, and when a publisher asks.
pub(super) async fn from_memory(host: Arc<Host>, writer: Arc<Writer>, demands: Arc<Demands>) {
    let (mut peers, mut missed) = (host.peers.clone(), demands.missed.subscribe());
    // Members by `Some`, and this node by `None`.
    let (mut asked, mut running, mut until) = (HashMap::<_, u32>::new(), HashSet::new(), None);
    let mut tasks = JoinSet::new();
    while host.settled().await.is_ok() {
        // One at a time, because they hold much the same.
        let is_due = Instant::now() < *until.get_or_insert_with(|| Instant::now() + NEIGHBORS_FOR)
            && !running.iter().any(|(_, publisher): &(_, Option<NodeId>)| publisher.is_none());
        let members = [None].into_iter().chain(host.neighbors().into_iter().map(Some));
        let attempts = |member: &Option<NodeId>| asked.get(member).copied().unwrap_or(0);
        let next = members.filter(|member| is_due && attempts(member) < ATTEMPTS_MAX).min_by_key(attempts);
        if let Some(member) = next {
            *asked.entry(member).or_default() += 1;
        }
        let room = FETCHES_MAX.saturating_sub(tasks.len());
        let pulls = std::iter::from_fn(|| demands.take_pull())
            .take(room)
            .map(|publisher| (Some(publisher), Some(publisher)));
        for job @ (member, publisher) in
            pulls.chain(next.map(|member| (member, None))).filter(|job| running.insert(*job))
        {
            let (host, writer) = (host.clone(), writer.clone());
            tasks.spawn(
                async move {
                    let fetch =
                        Fetch { host: &host, writer: &writer, source: Source { member, tier: Tier::Memory } };
                    for channels in writer.store().rules().channels() {
                        if fetch
                            .everything(ReplayQuery { publisher, ..ReplayQuery::new(channels.clone()) })
                            .await
                            .is_none()
                        {
                            sleep(RETRY).await;
                            return (job, false);
                        }
                    }
                    sleep(PAUSE).await;
                    (job, true)
                }
                .in_current_span(),
            );
        }
        tokio::select! {
            Some(Ok((job, is_done))) = tasks.join_next() => {
                running.remove(&job);
                if let ((member, None), true) = (job, is_done) {
                    asked.entry(member).and_modify(|attempts| *attempts = ATTEMPTS_MAX);
                }
            }
            _ = peers.changed() => {}
            () = demands.pulled.notified() => {}
            _ = missed.changed() => (asked, until) = (HashMap::new(), None),
        }
    }
}

/// Copies from one source to the store.
struct Fetch<'a> {
    host: &'a Arc<Host>,
    writer: &'a Writer,
    source: Source,
}

impl Fetch<'_> {
    /// Returns the end of the listing if all that it named is on disk now.
    async fn everything(&self, query: ReplayQuery) -> Option<ReplayEnd> {
        let fetched = async {
            let mut previous = None;
            let end = loop {
                let (missing, end) = self.missing(&query).await?;
                for ranges in missing.chunks(REPLAY_RANGES_MAX) {
                    let reading =
                        self.source.ask(self.host, |tier| ReplayRequest::Read(tier, ranges.to_vec())).await?;
                    self.copy(reading, &query, Kind::Messages).await?;
                }
                match end {
                    Some(end) => break end,
                    None if previous.as_ref() == Some(&missing) => {
                        return Err(SessionError::Violation("no progress"));
                    }
                    None => previous = Some(missing),
                }
            };
            // Values outlive their batches. A publisher that waits cares for the batches only.
            if query.publisher.is_none() {
                let reading =
                    self.source.ask(self.host, |tier| ReplayRequest::Values(tier, query.clone())).await?;
                self.copy(reading, &query, Kind::Values).await?;
            }
            Ok(end)
        };
        let log = |error: &SessionError| tracing::debug!(source = ?self.source, %error, "the archive could not catch up");
        timeout(FETCH_MAX, fetched).await.unwrap_or_else(|elapsed| Err(elapsed.into())).inspect_err(log).ok()
    }

    /// What the source has and the store lacks, and the end of the listing unless there is more.
    async fn missing(
        &self,
        query: &ReplayQuery,
    ) -> Result<(Vec<StreamRange>, Option<ReplayEnd>), SessionError> {
        let mut reading = self.source.ask(self.host, |tier| ReplayRequest::List(tier, query.clone())).await?;
        let (mut missing, mut end) = (Vec::new(), None);
        while end.is_none() && missing.len() < MISSING_MAX {
            let mut offered: Vec<(Listed, bool)> = Vec::new();
            while end.is_none() && offered.len() < COMPARED_AT_ONCE {
                match reading.next().await? {
                    ReplayReply::Listed(listed) if query.contains(&listed.stream) => {
                        let is_filtered = self.host.with(|core, _| core.is_filtered(&listed.stream))?;
                        offered.push((listed, is_filtered));
                    }
                    ReplayReply::End(last) => end = Some(last),
                    _ => return Err(SessionError::Violation("a frame that was not asked for")),
                }
            }
            let compare = self.writer.read(move |store| {
                let mut ranges = Vec::new();
                for (listed, is_filtered) in offered {
                    let (own, stream) = (store.stream(&listed.stream)?, &listed.stream);
                    let mut lacking = listed.held.without(&own.held);
                    // What this node's own filter has withheld would only be withheld again.
                    if !is_filtered {
                        listed
                            .certain()
                            .without(&own.certain())
                            .ranges()
                            .for_each(|(first, last)| lacking.insert(first, last));
                    }
                    lacking.remove(Sequence::ZERO, own.expired);
                    ranges.extend(
                        lacking
                            .ranges()
                            .filter_map(|(first, last)| StreamRange::new(stream.clone(), first, last)),
                    );
                }
                Ok(ranges)
            });
            missing.extend(compare.await?);
        }
        Ok((missing, end))
    }

    async fn copy(&self, mut reading: Reading, query: &ReplayQuery, kind: Kind) -> Result<(), SessionError> {
        let (mut verifier, mut unsynced, mut receipts) = (Verifier::default(), 0, Vec::new());
        loop {
            let frame = reading.next().await?;
            let is_last = matches!(frame, ReplayReply::End(_));
            match frame {
                ReplayReply::Publisher(publisher) => verifier.learn(self.host, publisher)?,
                ReplayReply::Batch(logged) if query.contains(&logged.stream) => {
                    unsynced += logged.batch.memory_bytes();
                    let checked = verifier.check(self.host, &logged)?;
                    receipts.extend(permitted(logged, &checked).map(|logged| {
                        self.writer.submit(|changes| {
                            checked.publisher.into_iter().for_each(|publisher| changes.describe(publisher));
                            match kind {
                                Kind::Messages => changes.append(logged),
                                Kind::Values => changes.append_values(logged),
                            }
                        })
                    }));
                }
                ReplayReply::End(_) => {}
                _ => return Err(SessionError::Violation("a frame that was not asked for")),
            }
            if is_last || unsynced >= UNSYNCED_BYTES_MAX {
                unsynced = 0;
                for receipt in receipts.drain(..) {
                    receipt.synced().await.map_err(|error| match error {
                        PublishError::Store(error) => SessionError::Store(error),
                        _ => Left.into(),
                    })?;
                }
            }
            if is_last {
                return Ok(());
            }
        }
    }
}

#[derive(Clone, Copy)]
enum Kind {
    Messages,
    Values,
}

/// What of a batch this node may keep for others.
fn permitted(logged: LoggedBatch, checked: &Checked) -> Option<LoggedBatch> {
    let Some(verdicts) =
        checked.verdicts.as_ref().filter(|verdicts| verdicts.iter().any(|verdict| !verdict.propagates()))
    else {
        return (!checked.uncertified).then_some(logged);
    };
    let barred: Vec<Sequence> = logged
        .batch
        .messages()
        .zip(verdicts)
        .filter(|(_, verdict)| !verdict.propagates())
        .map(|((at, _), _)| at)
        .collect();
    let batch =
        logged.batch.withhold(|sequence| barred.contains(&sequence)).filter(|_| !checked.uncertified)?;
    Some(LoggedBatch { batch: Arc::new(batch), ..logged })
}
