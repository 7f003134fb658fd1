//! The search for the key of a message that this member's own secrets do not open.
//!
//! That happens while a generation is still on its way, and for messages that were sealed to a wider pattern before
//! this member was invited. A lookup asks the other readers, and wakes its subscription when anything has changed.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Waker;
use std::time::Duration;

use peerchannel_runtime::time::{sleep, timeout};
use peerchannel_security::{Candidates, Keyring};
use peerchannel_wire::{Envelope, NodeId};
use rand::seq::SliceRandom as _;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;
use tracing::Instrument as _;
use zeroize::Zeroizing;

use super::keys::{Keys, lock};
use super::replicas::Replicas;
use super::session::{self, Wanted};
use crate::host::Host;

/// Maximum number of lookups that await their start.
const QUEUED_MAX: usize = 4096;

/// Maximum number of requests in progress, and of members that one round asks.
const REQUESTS_MAX: usize = 4;

/// How long a lookup waits for a generation that this node lacks before it asks. Its neighbors usually send it.
const GENERATION_WAIT: Duration = Duration::from_millis(250);

/// The bounds of the interval between rounds, which doubles.
const INTERVAL_MIN: Duration = Duration::from_millis(500);
const INTERVAL_MAX: Duration = Duration::from_secs(10);

/// How long a lookup has lasted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Age {
    #[default]
    New,
    /// 3 s: the subscription reports that it waits.
    Slow,
    /// 10 s: a subscription that may lose messages gives up.
    Overdue,
    /// 60 s: any subscription gives up if there is no hope.
    Stale,
}

/// The wider readers online that the last round has asked for a key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum WiderReaders {
    /// No round has ended, or this member may be granted the key itself.
    #[default]
    None,
    /// Another one may have it.
    Some,
    /// None of them has it.
    All,
}

/// The state of a lookup.
#[derive(Default)]
pub(super) struct LookupState {
    /// The candidates that a member has sent.
    pub(super) keys: Vec<Zeroizing<[u8; 32]>>,
    pub(super) age: Age,
    /// Whether a member with all rights gave a final answer in the last round, so that no other would know better.
    pub(super) is_authoritative: bool,
    /// How many wider readers have been asked, if only they can open the message.
    pub(super) asked: WiderReaders,
    /// Whether the lookup has stopped, because this node has left the mesh.
    pub(super) has_ended: bool,
}

type Shared = Arc<Mutex<(LookupState, Option<Waker>)>>;

/// A subscription's handle of a lookup, which ends when this is dropped.
pub(super) struct Lookup {
    shared: Shared,
    _wanted: oneshot::Receiver<()>,
}

impl Lookup {
    /// Registers a waker for the next change. Call it before trying the keyring, so that no change is missed.
    pub(super) fn register(&self, waker: &Waker) {
        lock(&self.shared).1 = Some(waker.clone());
    }

    /// Returns the state, and takes the keys out of it.
    pub(super) fn take(&self) -> LookupState {
        let progress = &mut lock(&self.shared).0;
        LookupState { keys: std::mem::take(&mut progress.keys), ..*progress }
    }
}

/// The task's side of a lookup.
struct Search {
    wanted: Wanted,
    is_generation_known: bool,
    is_for_wider_readers: bool,
    shared: Shared,
}

impl Search {
    fn update(&self, change: impl FnOnce(&mut LookupState)) {
        let mut shared = lock(&self.shared);
        change(&mut shared.0);
        let waker = shared.1.take();
        drop(shared);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl Drop for Search {
    fn drop(&mut self) {
        self.update(|progress| progress.has_ended = true);
    }
}

type Queued = (Search, oneshot::Sender<()>);

/// The lookups of one mesh.
pub(super) struct Lookups {
    host: Arc<Host>,
    keys: Arc<Keys>,
    replicas: Arc<Replicas>,
    queue: mpsc::Sender<Queued>,
    /// Taken by [`run`](Self::run).
    queued: Mutex<Option<mpsc::Receiver<Queued>>>,
    turns: Semaphore,
    /// The member that last had a key, and probably has the next one.
    holder: Mutex<Option<NodeId>>,
    requests: AtomicU64,
}

impl Lookups {
    pub(super) fn new(host: Arc<Host>, keys: Arc<Keys>, replicas: Arc<Replicas>) -> Self {
        let (queue, queued) = mpsc::channel(QUEUED_MAX);
        let (holder, requests) = Default::default();
        let queued = Mutex::new(Some(queued));
        let turns = Semaphore::new(REQUESTS_MAX);
        Self { host, keys, replicas, queue, queued, turns, holder, requests }
    }

    /// Starts to search for the key in an envelope. Returns `None` while too many await their start. Needs no runtime
    /// context.
    pub(super) fn start(&self, wanted: Wanted, own: &Candidates) -> Option<Lookup> {
        let shared = Shared::default();
        let (sender, receiver) = oneshot::channel();
        let search = Search {
            wanted,
            is_generation_known: own.is_known,
            is_for_wider_readers: own.is_for_wider_readers,
            shared: shared.clone(),
        };
        // If the queue is closed, the search is dropped and so reports its end.
        match self.queue.try_send((search, sender)) {
            Err(mpsc::error::TrySendError::Full(_)) => None,
            _ => Some(Lookup { shared, _wanted: receiver }),
        }
    }

    pub(super) fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }

    /// Runs the lookups until the node leaves the mesh.
    pub(super) async fn run(self: Arc<Self>) {
        let (Some(mut queued), mut tasks) = (lock(&self.queued).take(), JoinSet::new()) else { return };
        while let Some((search, mut wanted)) = queued.recv().await {
            while tasks.try_join_next().is_some() {}
            let lookups = self.clone();
            let search = async move {
                let work = async { tokio::join!(lookups.ask(&search), lookups.watch(&search), age(&search)) };
                tokio::select! {
                    () = wanted.closed() => {}
                    _ = work => {}
                }
            };
            tasks.spawn(search.in_current_span());
        }
    }

    async fn watch(&self, search: &Search) {
        let mut revisions = self.keys.revisions();
        // The keyring may have changed since the subscription tried it.
        revisions.mark_changed();
        while revisions.changed().await.is_ok() {
            search.update(|_| {});
        }
    }

    async fn ask(&self, search: &Search) {
        if !search.is_generation_known {
            sleep(GENERATION_WAIT).await;
        }
        let mut peers = self.host.watches().peers();
        let mut interval = INTERVAL_MIN;
        let mut first = *lock(&self.holder);
        loop {
            peers.mark_unchanged();
            let mut is_authoritative = self.is_authority(&search.wanted);
            // An incomplete member table, or a member that did not answer, may hide a wider reader.
            let mut has_asked_all = self.host.knows_members() || self.host.is_standalone();
            let holders = self.holders(search, first.take());
            has_asked_all &= holders.len() <= REQUESTS_MAX;
            for (member, is_unrestricted) in holders.into_iter().take(REQUESTS_MAX) {
                let _turn = self.turns.acquire().await;
                self.requests.fetch_add(1, Ordering::Relaxed);
                let keys = match session::request(&self.host, member, &search.wanted).await {
                    Ok(Some(keys)) => keys,
                    // A publisher that cannot read its own message is granted no key later.
                    Ok(None) if member == search.wanted.publisher => continue,
                    Ok(None) | Err(_) => {
                        has_asked_all = false;
                        continue;
                    }
                };
                is_authoritative |= is_unrestricted;
                if !keys.is_empty() {
                    *lock(&self.holder) = Some(member);
                    search.update(|progress| progress.keys = keys);
                    // The keys may be wrong.
                    has_asked_all = false;
                    break;
                }
            }
            search.update(|progress| {
                progress.is_authoritative = is_authoritative;
                if search.is_for_wider_readers {
                    progress.asked = if has_asked_all { WiderReaders::All } else { WiderReaders::Some };
                }
            });
            sleep(INTERVAL_MIN).await;
            let _ = timeout(interval - INTERVAL_MIN, peers.changed()).await;
            interval = INTERVAL_MAX.min(2 * interval);
        }
    }

    /// Returns whether this node has all rights, and would have the key if any other member did.
    fn is_authority(&self, Wanted { channel, envelope, .. }: &Wanted) -> bool {
        let has_all_grants = |it: Envelope| !self.keys.with(|keyring, _| keyring.awaits_grant(&it));
        !self.host.info().rights().is_restricted()
            && self.host.is_online()
            && self.replicas.has_reconciled()
            && Envelope::decode(envelope, channel).is_some_and(has_all_grants)
    }

    /// Returns the live members that may have the key, and whether each has all rights. `first` and one with all
    /// rights lead.
    fn holders(&self, search: &Search, first: Option<NodeId>) -> Vec<(NodeId, bool)> {
        let Wanted { publisher, channel, envelope } = &search.wanted;
        let envelope = Envelope::decode(envelope, channel);
        let mut holders = self.host.members().select_alive(|record| {
            let node = record.facts().node;
            let is_addressed = envelope.as_ref().is_some_and(|it| Keyring::addresses(it, record.rights()));
            let may_have = node == *publisher || is_addressed;
            let may_answer = node != self.host.info().node() && !record.facts().suspended;
            (may_have && may_answer).then(|| (node, !record.rights().is_restricted()))
        });
        holders.shuffle(&mut rand::rng());
        let authority = holders.iter().find(|(_, is_unrestricted)| *is_unrestricted).map(|(node, _)| *node);
        holders.sort_by_key(|(node, _)| (Some(*node) != first, Some(*node) != authority));
        holders
    }
}

async fn age(search: &Search) {
    for (seconds, age) in [(3, Age::Slow), (7, Age::Overdue), (50, Age::Stale)] {
        sleep(Duration::from_secs(seconds)).await;
        search.update(|progress| progress.age = age);
    }
}
