//! Sends the queued messages of the outbox once there is a neighbor.
//!
//! Each is marked on disk with the number that it is about to get, and only then given to the core. After a
//! crash, a marked message is sent again only if neither the neighbors nor an archive know that number.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use peerchannel_mesh::PublishError as Rejection;
use peerchannel_store::OutboxEntry;
use peerchannel_wire::{ChannelName, Channels, NodeId, ReplayQuery, Sequence, StreamId, Tier};
use tokio::time::{sleep, timeout};

use super::outbox::Outbox;
use super::receipts::REFRESH;
use super::release::{Fate, Outcome, Trace};
use crate::driver::host::Host;
use crate::driver::replay::Survey;
use crate::types::Left;

/// How often a busy core or a store that cannot be read is tried again without a signal.
const RETRY: Duration = Duration::from_millis(250);

/// The id of an entry, the entry, and its stamp if it is a value.
type Queued = (u64, OutboxEntry, Option<u64>);

pub(super) async fn run(host: Arc<Host>, outbox: Arc<Outbox>) {
    let inherited = outbox.queue().end;
    let _ = Pump { host, outbox, inherited, known: HashMap::new() }.run().await;
}

struct Pump {
    host: Arc<Host>,
    outbox: Arc<Outbox>,
    /// Lower ids are from earlier runs.
    inherited: u64,
    /// What the mesh has of this store's earlier identities.
    known: HashMap<(NodeId, Channels), Known>,
}

struct Known {
    survey: Survey,
    /// Where this node's core stands.
    positions: HashMap<StreamId, Sequence>,
}

impl Pump {
    async fn run(mut self) -> Result<(), Left> {
        loop {
            if self.outbox.queue().is_empty() {
                self.known = HashMap::new();
                self.outbox.pump_woken().await;
                continue;
            }
            self.host.readiness.clone().wait_for(|readiness| readiness.online).await.map_err(|_| Left)?;
            let (queue, void) = self.outbox.written_queue().await;
            let Ok(mut page) =
                self.outbox.writer().read(move |store| store.outbox_stamped(queue.start)).await
            else {
                sleep(RETRY).await;
                continue;
            };
            page.retain(|(id, ..)| *id < queue.end);
            let next = page.last().map_or(queue.end, |(id, ..)| id + 1);
            let mut unsent = VecDeque::new();
            for (id, entry, stamp_ms) in page {
                let was_published_directly = entry.sent_as.is_some() && id >= self.inherited;
                if was_published_directly || void.iter().any(|void| void.contains(&id)) {
                    continue;
                }
                match self.fate_of(&entry).await? {
                    Some(fate) => self.outbox.finish(id, entry.cost(), fate),
                    None => unsent.push_back((id, entry, stamp_ms)),
                }
            }
            self.send(unsent).await?;
            self.outbox.advance(next);
        }
    }

    /// What becomes of a message that an earlier run got to the mesh; `None` if it has to be sent.
    async fn fate_of(&mut self, entry: &OutboxEntry) -> Result<Option<Fate>, Left> {
        let Some((origin, epoch, sequence)) = entry.sent_as else { return Ok(None) };
        let stream = StreamId { origin, epoch, channel: entry.channel.clone() };
        let mut peers = self.host.peers.clone();
        loop {
            peers.mark_unchanged();
            let outcome = self.trace(&stream, sequence).await?.outcome();
            self.outbox.set_stalled(outcome == Outcome::AwaitArchive);
            match outcome {
                Outcome::Done(fate) => {
                    self.outbox.lineage().note_inherited(&stream, sequence);
                    return Ok(Some(fate));
                }
                Outcome::Resend => return Ok(None),
                Outcome::AwaitArchive => self.known.clear(),
            }
            let _ = timeout(REFRESH, peers.changed()).await;
            sleep(RETRY).await;
        }
    }

    async fn trace(&mut self, stream: &StreamId, sequence: Sequence) -> Result<Trace, Left> {
        let known = self.known(stream.origin, Channels::All).await?;
        let has_passed = known.positions.get(stream).is_some_and(|at| sequence <= *at);
        let mut trace = Trace {
            is_stored: known.survey.has(Tier::Archive, stream, sequence),
            is_delivered: has_passed || known.survey.has(Tier::Memory, stream, sequence),
            custodian_answered: known.survey.has_custodian(),
            archive_answered: false,
            expects_archive: self.outbox.lineage().expects_archive(&self.host.archives(), &stream.channel),
        };
        let channels = Channels::One(stream.channel.clone());
        if !trace.is_stored && self.host.knows_archive(&channels) {
            let survey = &self.known(stream.origin, channels).await?.survey;
            trace.is_stored = survey.has(Tier::Archive, stream, sequence);
            trace.archive_answered = survey.is_archived();
            trace.expects_archive |= survey.may_be_archived();
        }
        Ok(trace)
    }

    async fn known(&mut self, origin: NodeId, channels: Channels) -> Result<&Known, Left> {
        match self.known.entry((origin, channels.clone())) {
            Entry::Occupied(known) => Ok(known.into_mut()),
            Entry::Vacant(place) => {
                self.host.settled().await?;
                let query = ReplayQuery { publisher: Some(origin), ..ReplayQuery::new(channels) };
                let survey = Survey::take(&self.host, &query, |_| true).await;
                let positions = self.host.with(|core, _| {
                    let own =
                        core.positions(&query.channels).filter(|position| position.stream.origin == origin);
                    own.map(|position| (position.stream, position.contiguous)).collect()
                })?;
                Ok(place.insert(Known { survey, positions }))
            }
        }
    }

    async fn send(&self, mut entries: VecDeque<Queued>) -> Result<(), Left> {
        let _numbering = self.outbox.lock_numbering().await;
        while !entries.is_empty() {
            self.mark(&mut entries).await?;
            // A filter or a rejoin can upset the marks, and the rest is marked again.
            while let Some((id, entry, stamp_ms)) = entries.front()
                && let Some(result) = self.host.core().map(|core| core.publish_entry(entry, *stamp_ms))?
            {
                match result {
                    Ok(accepted) => self.outbox.note_sent(*id, entry.cost(), &accepted),
                    Err(Rejection::Busy | Rejection::HeldFull { .. } | Rejection::TooManyChannels(_)) => {
                        let _ = timeout(RETRY, self.outbox.pump_woken()).await;
                        continue;
                    }
                    Err(Rejection::Leaving) => return Err(Left),
                    Err(error) => self.postpone(*id, entry, &error).await,
                }
                entries.pop_front();
                tokio::task::coop::consume_budget().await;
            }
        }
        Ok(())
    }

    /// Keeps a message that this run cannot publish, for one with other limits.
    async fn postpone(&self, id: u64, entry: &OutboxEntry, error: &Rejection) {
        tracing::warn!(channel = %entry.channel, %error, "a message exceeds the current limits and stays in the outbox");
        self.outbox.finish(id, entry.cost(), Fate::Postponed);
        // Another message is about to get its number.
        let _ = self.outbox.writer().submit(|changes| changes.mark_outbox(id, None)).synced().await;
    }

    /// Writes the numbers that the entries will get.
    async fn mark(&self, entries: &mut VecDeque<Queued>) -> Result<(), Left> {
        self.host.with(|core, _| {
            let mut last: HashMap<ChannelName, Sequence> = HashMap::new();
            for (_, entry, _) in &mut *entries {
                let last =
                    last.entry(entry.channel.clone()).or_insert_with(|| core.last_accepted(&entry.channel));
                *last = last.next();
                entry.sent_as = Some((self.host.info.node, core.epoch(), *last));
            }
        })?;
        let write = self.outbox.writer().submit(|changes| {
            entries.iter().for_each(|(id, entry, _)| changes.mark_outbox(*id, entry.sent_as));
        });
        // A full disk must not keep the outbox from draining. Only a crash on top of it repeats messages.
        let _ = write.synced().await;
        Ok(())
    }
}
