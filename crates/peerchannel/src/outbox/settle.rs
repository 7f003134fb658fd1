//! The task that removes sent batches from the outbox, makes them available to archives, or resends them, as
//! decided by the [`Settlement`].

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerchannel_catchup::Source;
use peerchannel_runtime::time::{Instant, sleep, sleep_until};
use peerchannel_store::SealedBatch;
use peerchannel_wire::{ChannelName, Channels};

use super::inquiry::{Inquiry, Surveys};
use super::settlement::{Action, Disposition, Sent, Settlement};
use super::{Outbox, pump};
use crate::archive::{REFRESH, Receipts};
use crate::host::{Archive, Host};
use crate::replay::Verifier;
use crate::types::{Left, StoreId};

/// Delay between two checks of which sent batches can leave the outbox. The delay lets several removals share
/// one disk sync.
const RELEASE_DELAY: Duration = Duration::from_millis(5);

/// Interval at which sent batches are checked again while any remain in the outbox.
const TICK: Duration = Duration::from_secs(1);

/// Follows up on the sent batches of one outbox. It removes those that the mesh has, lets archives fetch
/// those that they lack, and resends those that were lost.
pub(crate) struct Settler {
    host: Arc<Host>,
    outbox: Arc<Outbox>,
    receipts: Arc<Receipts>,
    settlement: Mutex<Settlement>,
}

impl Settler {
    pub(crate) fn new(host: Arc<Host>, outbox: Arc<Outbox>, receipts: Arc<Receipts>) -> Self {
        // Offers leave most of retention to live messages.
        let settlement = Mutex::new(Settlement::new(host.config().retention_bytes as u64 / 4));
        Self { host, outbox, receipts, settlement }
    }

    pub(super) async fn run(&self) -> Result<(), Left> {
        let mut reports = self.receipts.reports();
        let mut peers = self.host.watches().peers();
        let mut surveys = Surveys::default();
        let mut stale_at = Instant::now();
        let is_own_archive = self.outbox.is_archived_locally(&self.host).await;
        loop {
            // Until the member table is loaded, the mesh appears to have no archive.
            if is_own_archive {
                self.host.can_replay().await?;
            } else {
                self.host.settled().await?;
            }
            let mut actions = self.decide(Some(&mut surveys));
            if Instant::now() >= stale_at && surveys.expire() {
                stale_at = Instant::now() + REFRESH;
            }
            let mut reported = false;
            actions.retain(|action| {
                !matches!(action, Action::Report(_)) || !std::mem::replace(&mut reported, true)
            });
            for action in actions {
                match action {
                    Action::Offer(channel, id) => self.offer(&channel, id).await?,
                    Action::Resend(sent) => self.resend(&sent).await?,
                    action => self.record(action),
                }
            }
            let is_waiting = self.lock().channels().next().is_some();
            if !is_waiting {
                surveys = Surveys::default();
            }
            tokio::select! {
                biased;
                () = self.outbox.arrived.notified() => {}
                () = surveys.progress() => {}
                _ = reports.changed(), if is_waiting => {}
                _ = peers.changed(), if is_waiting => stale_at = Instant::now(),
                () = sleep_until(Instant::now() + TICK), if is_waiting => {}
            }
            sleep(RELEASE_DELAY).await;
        }
    }

    /// Removes from the outbox the batches that have been confirmed so far. Called when the node leaves the
    /// mesh.
    pub(crate) fn finish(&self) {
        for action in self.decide(None) {
            self.record(action);
        }
    }

    /// Returns the archives that the outbox is waiting for. These are the archives of every channel that
    /// still has sent batches in the outbox.
    pub(crate) fn awaited(&self) -> Vec<StoreId> {
        let channels: Vec<_> = self.lock().channels().cloned().collect();
        self.archives_of(&channels)
    }

    fn decide(&self, surveys: Option<&mut Surveys>) -> Vec<Action> {
        let mut settlement = self.lock();
        let now = Instant::now();
        for sent in self.outbox.take_arrivals() {
            settlement.add(now, sent);
        }
        // Without a neighbor, a survey would find nothing and cause everything to be resent.
        let surveys = if self.host.is_online() { surveys } else { None };
        settlement.decide(now, &mut Inquiry::new(&self.host, &self.receipts, &self.outbox.lineage, surveys))
    }

    /// Executes an `Action` that needs no disk read. Ignores `Offer` and `Resend`, which do need one.
    fn record(&self, action: Action) {
        match action {
            Action::Release(sent, disposition) => {
                self.withdraw(&sent);
                self.outbox.finish(&sent.entries, disposition);
            }
            Action::Follow(range) => self.outbox.lineage.note_inherited(range.stream(), range.last()),
            Action::SetTail(range) => self.outbox.lineage.note_released(range.stream(), range.last()),
            Action::Resume(channel) => self.outbox.resume(&channel),
            Action::Report(channel) => {
                let archives = self.archives_of(std::slice::from_ref(&channel));
                if archives.is_empty() {
                    return tracing::warn!(%channel, "the outbox waits for a first archive of this channel");
                }
                let archives = archives.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
                tracing::warn!(
                    %channel,
                    archives,
                    "the outbox waits for an archive; if it is retired, restart with --forget-archive ID \
                     (StoreOptions::forget_archive)"
                );
            }
            Action::Offer(..) | Action::Resend(_) => {}
        }
    }

    async fn offer(&self, channel: &ChannelName, id: u64) -> Result<(), Left> {
        // If the store cannot be read, a later round repeats the offer.
        let Ok(signed) = self.outbox.writer.read(move |store| store.outbox_batch(id)).await else {
            return Ok(());
        };
        let Some(SealedBatch { logged, publisher, .. }) = signed.filter(|signed| self.is_admitted(signed))
        else {
            self.lock().note_unusable(channel, id);
            return Ok(());
        };
        if self.host.keeps(&Channels::One(channel.clone())) {
            self.outbox.writer.submit(|changes| {
                if let Some(publisher) = &publisher {
                    changes.describe(publisher.clone());
                }
                changes.append(logged.clone());
            });
        }
        self.host.memory()?.offer(&logged, publisher);
        Ok(())
    }

    /// Returns whether an archive would accept a batch. The publisher's certificate may have been revoked
    /// or replaced since the batch was signed.
    fn is_admitted(&self, signed: &SealedBatch) -> bool {
        let info = self.host.info();
        let stream = &signed.logged.stream;
        if !info.rights().may_publish(&stream.channel) {
            return false;
        }
        // With a batch of this node, an archive gets the current record. With another, it gets the stored one.
        let source = Source::memory((stream.origin != info.node()).then_some(info.node()));
        let mut verifier = Verifier::default();
        signed.publisher.clone().is_none_or(|publisher| verifier.learn(&self.host, source, publisher).is_ok())
            && verifier.check(&self.host, source, &signed.logged).is_ok_and(|checked| checked.propagates())
    }

    async fn resend(&self, sent: &Sent) -> Result<(), Left> {
        let entries = loop {
            let ids: Vec<u64> = sent.entries.iter().map(|kept| kept.id).collect();
            match self.outbox.writer.read(move |store| store.outbox_messages(&ids)).await {
                Ok(entries) => break entries,
                Err(_) => sleep(pump::RETRY).await,
            }
        };
        self.withdraw(sent);
        let largest =
            entries.iter().map(|(_, message)| message.entry.payload.len()).max().unwrap_or_default();
        // Under a new number, it would only be reported as another loss.
        if self.host.memory()?.is_refused_by_all(largest) {
            tracing::warn!(
                channel = %sent.range.stream().channel,
                "a message is too large for the other members, and stays in the outbox: raise their max_message and \
                 hold_back_bytes"
            );
            self.outbox.finish(&sent.entries, Disposition::Postponed);
            return Ok(());
        }
        self.outbox.remove_signatures(&sent.entries);
        let mut damaged = sent.entries.clone();
        damaged.retain(|kept| entries.iter().all(|(id, ..)| *id != kept.id));
        self.outbox.discard_damaged(&damaged);
        for (id, message) in entries {
            pump::send(&self.host, &self.outbox, id, &message).await?;
        }
        Ok(())
    }

    fn withdraw(&self, sent: &Sent) {
        if let Ok(memory) = self.host.memory() {
            memory.withdraw_offer(&sent.range);
        }
    }

    fn archives_of(&self, channels: &[ChannelName]) -> Vec<StoreId> {
        let archives = self.outbox.lineage.without_forgotten(self.host.members().archives());
        let mut stores = std::collections::BTreeSet::new();
        for channel in channels {
            stores.extend(self.outbox.lineage.seen_archives(channel));
            stores.extend(archives.live(&Channels::One(channel.clone())).filter_map(Archive::store));
        }
        stores.into_iter().map(StoreId).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Settlement> {
        self.settlement.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
