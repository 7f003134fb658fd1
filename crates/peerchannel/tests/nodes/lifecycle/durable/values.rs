//! The writers and readers of keyed values in the randomized test of durable channels, and the consistency
//! checks for their results.

use std::collections::{BTreeMap, BTreeSet};

use peerchannel::{Cursor, History, Identity, Mesh, Message, Role, SimulatedDisk, Subscription};
use tokio::time::{Instant, timeout};

use super::clients::with_outbox;
use super::oracle::Reader;
use super::{READERS, Site, ms};

/// One call of `publish_keyed`. An empty value is a deletion, and every non-empty value is unique.
#[derive(Debug)]
pub(super) struct Write {
    key: String,
    value: String,
    began: Instant,
    ended: Instant,
    outcome: Outcome,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Confirmed,
    /// The write was accepted into an outbox, and the writer did not wait for confirmation.
    Queued,
    TimedOut,
}

#[derive(Default)]
pub(super) struct Writes {
    pub(super) all: Vec<Write>,
    pub(super) clocks_differ: bool,
}

/// Sets or deletes a random key, and waits for two archives to store the write.
pub(super) async fn write(site: &Site, mesh: &Mesh) {
    write_with(site, mesh, true).await;
}

async fn write_with(site: &Site, mesh: &Mesh, waits: bool) {
    let (key, began) = (format!("key {}", site.below(3)), Instant::now());
    let value = if site.below(3) == 0 { String::new() } else { site.oracle.unique() };
    let published = mesh.channel("values").publish_keyed(key.clone(), value.clone()).await.unwrap();
    let outcome = match waits {
        false => Outcome::Queued,
        true if published.stored_within(2, ms(4000)).await.is_ok() => Outcome::Confirmed,
        true => Outcome::TimedOut,
    };
    tracing::info!(key, value, ?outcome, node = %mesh.node_id().short(), "wrote");
    site.oracle.wrote(Write { key, value, began, ended: Instant::now(), outcome });
}

/// Runs successive nodes with one identity that each write a few keys.
pub(super) async fn identity_runs(site: &Site) {
    let identity = Identity::generate();
    while site.pause(8000).await {
        let mesh = site.join(3).role(Role::Transient).identity_key(identity.clone()).await.unwrap();
        for _ in 0..=site.below(3) {
            write(site, &mesh).await;
            site.pause(3000).await;
        }
        mesh.leave().await;
    }
}

/// Runs successive nodes that write a key through a shared outbox and then crash. Returns the outbox's disk.
pub(super) async fn outbox_runs(site: &Site) -> SimulatedDisk {
    let mut disk = SimulatedDisk::default();
    while site.pause(10_000).await {
        let mesh = with_outbox(site, &disk).await;
        let is_offline = site.below(2) == 0;
        if is_offline {
            site.world.network.silence(mesh.local_address());
        }
        write_with(site, &mesh, !is_offline && site.below(2) == 0).await;
        site.pause(2000).await;
        site.world.kill(mesh);
        disk = disk.crash(|| false);
    }
    disk
}

/// Runs a series of short-lived readers, each of which resumes from the previous reader's cursor. The last
/// reader stays until the end.
pub(super) async fn resuming_reader(site: &Site) {
    let mut cursor = None;
    while site.pause(10_000).await {
        let (mesh, mut subscription) = resume(site, cursor.clone()).await;
        let reading = async {
            while let Some(item) = subscription.next().await {
                site.oracle.read(Reader::ResumedLatest, item);
            }
        };
        let _ = timeout(ms(site.below(8000).into()), reading).await;
        cursor = subscription.cursor().or(cursor);
        site.world.kill(mesh);
    }
    let ((_, mut subscription), oracle) = (resume(site, cursor).await, site.oracle.clone());
    tokio::spawn(async move {
        while let Some(item) = subscription.next().await {
            oracle.read(Reader::ResumedLatest, item);
        }
    });
}

async fn resume(site: &Site, cursor: Option<Cursor>) -> (Mesh, Subscription) {
    let mesh = site.join(READERS).await.unwrap();
    let subscription = mesh.channel("values").subscribe().lossless();
    let begun = match cursor {
        Some(cursor) => subscription.resume_latest(cursor).await,
        None => {
            // A reader without a cursor starts from empty state.
            site.oracle.forget(Reader::ResumedLatest);
            subscription.history(History::Latest).await
        }
    };
    (mesh, begun.unwrap())
}

impl Writes {
    /// Returns the consistency violations in the readers' messages. The first reader must have started after
    /// the last write.
    pub(super) fn check(&self, readers: &[(Reader, Vec<&Message>)], log: &[&Message]) -> Vec<String> {
        let (mut violations, late) = (Vec::new(), final_values(&readers[0].1));
        for (reader, messages) in readers {
            let values = final_values(messages);
            if values != late {
                violations.push(format!("{reader:?} has {values:?}, a new reader {late:?}"));
            }
            violations.extend(self.check_order(*reader, messages, log));
        }
        let confirmed = self.all.iter().filter(|write| write.outcome == Outcome::Confirmed);
        for key in confirmed.map(|write| &write.key).collect::<BTreeSet<_>>() {
            let value = late.get(key).map_or("", String::as_str);
            let mut writes = self.all.iter().filter(|write| write.key == *key && write.value == value);
            if writes.all(|write| self.all.iter().any(|other| self.must_win(other, write))) {
                violations.push(format!("{key} is {value:?}, but a later write was confirmed"));
            }
        }
        violations
    }

    /// Returns the cases in which a reader got an older value after a newer one.
    ///
    /// One case is allowed. A writer that does not know of an earlier write may give its new write a lower
    /// timestamp. Readers may then see the earlier value until the writer checks the new write with the
    /// archives. The writer then republishes the new value, unless a concurrent write has superseded both.
    fn check_order(&self, reader: Reader, messages: &[&Message], log: &[&Message]) -> Vec<String> {
        let write_of = |message: &Message| {
            self.all.iter().find(|write| !write.value.is_empty() && write.value == message.text())
        };
        let is_repeated =
            |write: &Write| log.iter().filter(|message| message.text() == write.value).count() > 1;
        let is_concurrent = |write: &Write, message: &Message| {
            let mut writes =
                self.all.iter().filter(|other| other.key == write.key && other.value == message.text());
            message.key_text() == write.key
                && writes.any(|other| other.began <= write.ended && !self.must_win(write, other))
        };
        let mut violations = Vec::new();
        for (index, message) in messages.iter().enumerate() {
            let Some(write) = write_of(message) else { continue };
            let newer = messages[..index].iter().find_map(|first| {
                let newer = write_of(first).filter(|newer| self.must_win(newer, write))?;
                let is_overtaken = first.published <= message.published
                    && log
                        .iter()
                        .any(|other| other.published > message.published && is_concurrent(newer, other));
                (!is_repeated(newer) && !is_overtaken).then_some(newer)
            });
            if let Some(newer) = newer {
                violations
                    .push(format!("{reader:?} got {} after {}, which is newer", write.value, newer.value));
            }
        }
        violations
    }

    fn must_win(&self, later: &Write, earlier: &Write) -> bool {
        let has_place = match earlier.outcome {
            Outcome::Confirmed => true,
            Outcome::Queued => !self.clocks_differ,
            Outcome::TimedOut => false,
        };
        has_place
            && later.outcome == Outcome::Confirmed
            && later.key == earlier.key
            && later.began >= earlier.ended
    }
}

fn final_values(messages: &[&Message]) -> BTreeMap<String, String> {
    let entry = |message: &&Message| (message.key_text().into_owned(), message.text().into_owned());
    let mut values: BTreeMap<_, _> = messages.iter().map(entry).collect();
    values.retain(|_, value| !value.is_empty());
    values
}
