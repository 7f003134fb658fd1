//! [`Sealers`]: the keys with which this node encrypts its messages, one for each channel.

use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::{Bytes, BytesMut};
use data_encoding::BASE64;
use futures_util::future::BoxFuture;
use lru::LruCache;
use peerchannel_mesh::Unsent;
use peerchannel_runtime::time::{Instant, timeout, timeout_at};
use peerchannel_security::Sealer;
use peerchannel_store::StoreError;
use peerchannel_wire::{Attributes, ChannelName};
use tokio::sync::watch;

use super::keys::{Keys, lock};
use super::replicas::{EXCHANGE_WAIT, Replicas};
use crate::host::Host;
use crate::types::{Left, PublishError};

/// The header that carries the sealed attributes of a deletion, whose payload must remain empty.
pub(super) const DELETION_HEADER: &str = "$sealed";

/// Maximum number of channels with a key at hand. Each takes about 1 KiB, and 0.2 ms to replace.
pub(super) const CHANNELS_MAX: NonZeroUsize = NonZeroUsize::new(16_384).expect("not zero");

/// Size of a payload above which it is encrypted without holding the lock.
const SMALL_BYTES: usize = 4096;

/// How often a publish prepares keys before it fails.
const ATTEMPTS_MAX: usize = 16;

pub(crate) struct Sealers {
    host: Arc<Host>,
    keys: Arc<Keys>,
    replicas: Arc<Replicas>,
    cache: Mutex<Cache>,
    /// Held by the one caller that waits for keys. It is fair, so publishers keep their order.
    turn: tokio::sync::Mutex<()>,
    waiting: AtomicUsize,
    /// Whether the first reconciliation is over, or has been waited for in vain.
    is_informed: AtomicBool,
    joined: Instant,
    used_version: AtomicU64,
    /// The channel for which a caller that cannot wait has last missed a key.
    wanted: watch::Sender<Option<ChannelName>>,
    /// The revision of the keyring in which this member could not make a key.
    failed: AtomicU64,
}

struct Cache {
    revision: u64,
    sealers: LruCache<ChannelName, Arc<Sealer>>,
    buffer: BytesMut,
    sealed: u64,
}

/// Counts a caller as waiting until it is dropped.
struct Waiting<'a>(&'a AtomicUsize);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Sealers {
    pub(super) fn new(host: Arc<Host>, keys: Arc<Keys>, replicas: Arc<Replicas>) -> Self {
        let mut sealers = LruCache::unbounded();
        sealers.resize(CHANNELS_MAX);
        let cache = Mutex::new(Cache { revision: 0, sealers, buffer: BytesMut::new(), sealed: 0 });
        Self {
            host,
            keys,
            replicas,
            cache,
            turn: Default::default(),
            waiting: Default::default(),
            is_informed: Default::default(),
            joined: Instant::now(),
            used_version: Default::default(),
            wanted: Default::default(),
            failed: u64::MAX.into(),
        }
    }

    /// Seals a message that [`seal_now`](Self::seal_now) has refused. Cancel safe.
    pub(crate) fn seal<'a>(
        &'a self,
        channel: &'a ChannelName,
        message: &'a Unsent,
    ) -> BoxFuture<'a, Result<Unsent, PublishError>> {
        Box::pin(async move {
            // An expulsion or a new reader can outdate the keys as soon as they are prepared.
            for _ in 0..ATTEMPTS_MAX {
                let _turn = self.prepare(channel).await;
                if let Some(sealed) = self.try_seal(channel, message) {
                    return sealed;
                }
                if self.has_failed() {
                    break;
                }
            }
            Err(PublishError::NoKey)
        })
    }

    fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Relaxed) == self.keys.revision()
    }

    /// Seals a message, or returns `None` if that would have to wait for keys. They are then prepared in the background,
    /// so that the caller may also just try again.
    pub(crate) fn seal_now(
        &self,
        channel: &ChannelName,
        message: &Unsent,
    ) -> Option<Result<Unsent, PublishError>> {
        if self.waiting.load(Ordering::Relaxed) > 0 {
            return None;
        }
        let sealed = (!self.awaits_reconciliation()).then(|| self.try_seal(channel, message)).flatten();
        sealed.or_else(|| {
            if self.has_failed() {
                return Some(Err(PublishError::NoKey));
            }
            self.wanted.send_replace(Some(channel.clone()));
            self.host.has_left().then(|| Err(Left.into()))
        })
    }

    /// Prepares the keys that [`seal_now`](Self::seal_now) has missed. Never completes.
    pub(super) async fn prepare_wanted(&self) {
        let mut wanted = self.wanted.subscribe();
        loop {
            let channel = wanted.borrow_and_update().clone();
            if let Some(channel) = channel {
                drop(self.prepare(&channel).await);
            }
            let _ = wanted.changed().await;
        }
    }

    /// Waits for a key. After a join, an expulsion or an enrollment, that is up to 2 s for the keys that a member with
    /// all rights shares. Otherwise this member creates its own. Other publishers wait until the result is dropped.
    async fn prepare(&self, channel: &ChannelName) -> (Waiting<'_>, tokio::sync::MutexGuard<'_, ()>) {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let waiting = Waiting(&self.waiting);
        let deadline = Instant::now() + EXCHANGE_WAIT;
        let turn = self.turn.lock().await;
        let mut revisions = self.keys.revisions();
        let is_owner = self.keys.with(|keyring, _| keyring.is_owner());
        loop {
            if self.awaits_reconciliation() {
                let _ = timeout_at(self.joined + EXCHANGE_WAIT, self.replicas.reached(0)).await;
                if self.host.is_online() {
                    let _ = timeout(EXCHANGE_WAIT, self.replicas.reached(0)).await;
                    self.is_informed.store(true, Ordering::Relaxed);
                }
            }
            let settled = deadline.min(*revisions.borrow_and_update() + EXCHANGE_WAIT);
            if self.has_key(channel) {
                return (waiting, turn);
            }
            if is_owner
                || timeout_at(settled, revisions.changed()).await.is_err()
                || Instant::now() >= deadline
            {
                break;
            }
        }
        self.keys.with(|keyring, now| keyring.create_generation(now));
        self.keys.serve().await;
        let revision = self.keys.revision();
        if !self.has_key(channel) {
            self.failed.store(revision, Ordering::Relaxed);
        }
        // A message must not outlive its keys. The background task reports a failure to store them.
        let _ = self.keys.save().await;
        if self.host.is_online() {
            let version = self.keys.with(|keyring, _| keyring.own_version());
            let _ = timeout(EXCHANGE_WAIT, self.replicas.reached(version)).await;
        }
        (waiting, turn)
    }

    fn has_key(&self, channel: &ChannelName) -> bool {
        let revision = self.keys.revision();
        let is_cached = self.cache(revision).sealers.contains(channel);
        is_cached || self.create(channel, revision).is_some()
    }

    /// Locks the cache, without the keys from before `revision`.
    fn cache(&self, revision: u64) -> MutexGuard<'_, Cache> {
        let mut cache = lock(&self.cache);
        if cache.revision < revision {
            cache.revision = revision;
            cache.sealers.clear();
        }
        cache
    }

    /// Stores the keys of the messages so far, unless another member can have them. A message in the outbox would
    /// otherwise outlive its keys in a crash. Cancel safe.
    pub(crate) fn persist(&self) -> BoxFuture<'_, Result<(), PublishError>> {
        Box::pin(async move {
            if self.host.is_online() {
                return Ok(());
            }
            let failure =
                |(path, error): (_, std::io::Error)| StoreError::Io { path, detail: error.to_string() };
            Ok(self.keys.save().await.map_err(failure)?)
        })
    }

    /// Returns the version of the keyring that has the keys of every message so far.
    pub(super) fn used_version(&self) -> u64 {
        self.used_version.load(Ordering::Relaxed)
    }

    pub(super) fn sealed(&self) -> u64 {
        lock(&self.cache).sealed
    }

    /// A node that has just joined or connected may have missed an expulsion, or a new reader.
    fn awaits_reconciliation(&self) -> bool {
        if self.is_informed.load(Ordering::Relaxed) {
            return false;
        }
        let is_over = self.replicas.has_reconciled();
        self.is_informed.fetch_or(is_over, Ordering::Relaxed);
        !is_over && (self.host.is_online() || self.joined.elapsed() < EXCHANGE_WAIT)
    }

    fn try_seal(&self, channel: &ChannelName, message: &Unsent) -> Option<Result<Unsent, PublishError>> {
        let is_deletion = !message.key.is_empty() && message.payload.is_empty();
        if is_deletion && message.attributes.is_empty() {
            return Some(Ok(message.clone()));
        }
        let sealed = self.encrypt(channel, message)?;
        if !is_deletion {
            return Some(Ok(Unsent::new(message.key.clone(), sealed)));
        }
        let mut attributes = Attributes::NONE;
        let appended = attributes.headers.append(DELETION_HEADER, BASE64.encode(&sealed));
        Some(appended.map(|()| message.clone().with_attributes(attributes)).map_err(Into::into))
    }

    fn encrypt(&self, channel: &ChannelName, message: &Unsent) -> Option<Bytes> {
        let Unsent { key, attributes, payload, .. } = message;
        let revision = self.keys.revision();
        let mut guard = self.cache(revision);
        let cache = &mut *guard;
        // A run of messages in one channel hashes no name.
        let cached = match cache.sealers.peek_mru() {
            Some((last, sealer)) if last == channel => Some(sealer),
            _ => cache.sealers.get(channel),
        };
        if payload.len() <= SMALL_BYTES
            && let Some(sealed) = cached.and_then(|it| it.seal(key, attributes, payload, &mut cache.buffer))
        {
            cache.sealed += 1;
            return Some(sealed);
        }
        let cached = cached.cloned();
        drop(guard);
        let seal = |sealer: Arc<Sealer>| sealer.seal(key, attributes, payload, &mut BytesMut::new());
        let sealed = cached.and_then(seal).or_else(|| seal(self.create(channel, revision)?))?;
        lock(&self.cache).sealed += 1;
        Some(sealed)
    }

    fn create(&self, channel: &ChannelName, revision: u64) -> Option<Arc<Sealer>> {
        let (sealer, version) = self.keys.with(|it, now| (it.sealer(channel, now), it.entries().version()));
        let sealer = Arc::new(sealer?);
        let mut cache = lock(&self.cache);
        self.used_version.fetch_max(version, Ordering::Relaxed);
        if cache.revision == revision {
            cache.sealers.put(channel.clone(), sealer.clone());
        }
        Some(sealer)
    }
}
