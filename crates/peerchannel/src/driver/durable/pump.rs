//! Sends the queued messages of the outbox once there is a neighbor.
//!
//! Each is marked on disk with the number that it is about to get, and only then given to the core. After a
//! crash, a marked message is sent again only if neither the neighbors nor an archive know that number.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use peerchannel_mesh::PublishError as Rejection;
use peerchannel_store::OutboxEntry;
use peerchannel_wire::{ChannelName, Channels, NodeId, ReplayQuery, Sequence, StreamId};
use tokio::time::{sleep, timeout};

use super::outbox::Outbox;
use crate::driver::host::Host;
use crate::driver::replay::Survey;
use crate::types::{Left, MeshEvent};

/// How often a busy core or a store that cannot be read is tried again without a signal.
const RETRY: Duration = Duration::from_millis(250);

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
    known: HashMap<NodeId, (Survey, HashMap<StreamId, Sequence>)>,
}

impl Pump {
    async fn run(mut self) -> Result<(), Left> {
        loop {
            let (queue, write) = self.outbox.queue_and_write();
            if queue.is_empty() {
                self.known = HashMap::new();
                self.outbox.pump_woken().await;
                continue;
            }
            if let Some(write) = write {
                // Its publisher is told of a failure.
                let _ = write.synced().await;
            }
            self.host.readiness.clone().wait_for(|readiness| readiness.online).await.map_err(|_| Left)?;
            let Ok(mut page) = self.outbox.writer().read(move |store| store.outbox(queue.start)).await else {
                sleep(RETRY).await;
                continue;
            };
            page.retain(|(id, _)| *id < queue.end);
            let next = page.last().map_or(queue.end, |(id, _)| id + 1);
            let mut unsent = VecDeque::new();
            for (id, entry) in page {
                if entry.sent_as.is_some() && id >= self.inherited {
                    // It was published directly in this run.
                } else if self.has_arrived(&entry).await? {
                    self.outbox.discard(id, entry.cost());
                } else {
                    unsent.push_back((id, entry));
                }
            }
            self.send(unsent).await?;
            self.outbox.advance(next);
        }
    }

    /// Whether an earlier run got a message to the mesh.
    async fn has_arrived(&mut self, entry: &OutboxEntry) -> Result<bool, Left> {
        let Some((origin, epoch, sequence)) = entry.sent_as else { return Ok(false) };
        if !self.known.contains_key(&origin) {
            self.host.settled().await?;
            let query = ReplayQuery { publisher: Some(origin), ..ReplayQuery::new(Channels::All) };
            let survey = Survey::take(&self.host, &query, |_| true).await;
            let positions = self.host.with(|core, _| {
                let own = core.positions(&Channels::All).filter(|position| position.stream.origin == origin);
                own.map(|position| (position.stream, position.contiguous)).collect()
            })?;
            self.known.insert(origin, (survey, positions));
        }
        let stream = StreamId { origin, epoch, channel: entry.channel.clone() };
        Ok(self.known.get(&origin).is_some_and(|(survey, positions)| {
            survey.has(&stream, sequence) || positions.get(&stream).is_some_and(|at| sequence <= *at)
        }))
    }

    async fn send(&self, mut entries: VecDeque<(u64, OutboxEntry)>) -> Result<(), Left> {
        let _numbering = self.outbox.lock_numbering().await;
        while !entries.is_empty() {
            self.mark(&mut entries).await?;
            // A filter or a rejoin can upset the marks, and the rest is marked again.
            while let Some((id, entry)) = entries.front()
                && let Some(result) = self.host.core().map(|core| core.publish_entry(entry))?
            {
                match result {
                    Ok(accepted) => self.outbox.note_sent(*id, entry.cost(), &accepted),
                    Err(Rejection::Busy | Rejection::HeldFull { .. }) => {
                        let _ = timeout(RETRY, self.outbox.pump_woken()).await;
                        continue;
                    }
                    Err(Rejection::Leaving) => return Err(Left),
                    Err(error) => self.postpone(*id, entry.clone(), &error).await,
                }
                entries.pop_front();
                tokio::task::coop::consume_budget().await;
            }
        }
        Ok(())
    }

    /// Keeps a message that this run cannot publish, for one with other limits.
    async fn postpone(&self, id: u64, entry: OutboxEntry, error: &Rejection) {
        let error = format!("a message for {:?} stays in the outbox: {error}", entry.channel);
        self.host.registry.event(MeshEvent::StoreFailed { error });
        self.outbox.postpone(id, entry.cost());
        // Another message is about to get its number.
        let unmarked = OutboxEntry { sent_as: None, ..entry };
        let _ = self.outbox.writer().submit(|changes| changes.put_outbox(id, unmarked)).synced().await;
    }

    /// Writes the numbers that the entries will get.
    async fn mark(&self, entries: &mut VecDeque<(u64, OutboxEntry)>) -> Result<(), Left> {
        self.host.with(|core, _| {
            let mut last: HashMap<ChannelName, Sequence> = HashMap::new();
            for (_, entry) in &mut *entries {
                let last =
                    last.entry(entry.channel.clone()).or_insert_with(|| core.last_accepted(&entry.channel));
                *last = last.next();
                entry.sent_as = Some((self.host.info.node, core.epoch(), *last));
            }
        })?;
        let write = self.outbox.writer().submit(|changes| {
            entries.iter().for_each(|(id, entry)| changes.put_outbox(*id, entry.clone()));
        });
        // A full disk must not keep the outbox from draining. Only a crash on top of it repeats messages.
        let _ = write.synced().await;
        Ok(())
    }
}
