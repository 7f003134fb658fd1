//! [`Unsealer`]: the decryption of a subscription's messages as the application reads them.
//!
//! A message whose key is missing is *held*, and everything behind it stays in the subscription's queue. Order and
//! cursor therefore need no special cases.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use data_encoding::BASE64;
use lru::LruCache;
use peerchannel_mesh::GapReason;
use peerchannel_runtime::time::Instant;
use peerchannel_security::MessageKey;
use peerchannel_wire::{Attributes, Envelope, MemberName, NodeId, SealedMessage};
use zeroize::Zeroizing;

use super::Sealing;
use super::keys::lock;
use super::lookup::{Age, Lookup, LookupState, WiderReaders};
use super::sealers::{CHANNELS_MAX, DELETION_HEADER};
use super::session::Wanted;
use crate::dispatch::Queued as _;
use crate::types::{Gap, Incoming, Incomplete, Lane, Message};

/// Maximum number of lookups that a subscription keeps for messages that it has skipped, and of the publishers whose
/// messages it has given up on.
const LOOKUPS_MAX: usize = 8;
const ABANDONED_MAX: usize = 64;

/// How long a subscription does not wait again for the keys of a publisher that it has given up on.
const ABANDONED_FOR: Duration = Duration::from_secs(600);

type Found = (Wanted, Arc<MessageKey>);

/// The keys that have opened a message, for all subscriptions of a mesh.
pub(super) struct MessageKeys {
    /// By publisher and the end of the envelope, which is random. A lookup thus needs no allocation.
    cache: Mutex<LruCache<(NodeId, [u8; 32]), Found>>,
    failures: AtomicU64,
}

impl Default for MessageKeys {
    fn default() -> Self {
        let mut cache = LruCache::unbounded();
        cache.resize(CHANNELS_MAX);
        Self { cache: Mutex::new(cache), failures: AtomicU64::new(0) }
    }
}

impl MessageKeys {
    fn get(&self, message: &Message, envelope: &[u8]) -> Option<Found> {
        let mut cache = lock(&self.cache);
        cache
            .get(&(message.from, *envelope.last_chunk()?))
            .filter(|it| applies(it, message, envelope))
            .cloned()
    }

    fn put(&self, found: &Found) {
        if let Some(end) = found.0.envelope.last_chunk() {
            lock(&self.cache).put((found.0.publisher, *end), found.clone());
        }
    }

    pub(super) fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }
}

fn applies((wanted, _): &Found, message: &Message, envelope: &[u8]) -> bool {
    wanted.envelope == envelope && wanted.publisher == message.from && wanted.channel == message.channel
}

pub(crate) struct Unsealer {
    sealing: Arc<Sealing>,
    /// Size in bytes of the largest plaintext that the reader accepts.
    largest: usize,
    patience: Patience,
    is_closed: bool,
    held: Option<Held>,
    last: Option<Found>,
    buffer: BytesMut,
    lookups: VecDeque<(Wanted, Lookup)>,
    abandoned: VecDeque<(MemberName, Instant)>,
}

/// How long a subscription waits for a missing key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Patience {
    /// For 10 s.
    Brief,
    /// For as long as this member may be granted it. A key for wider readers is only requested from those online.
    UntilGranted,
    /// For as long as any member may have it.
    Unlimited,
}

struct Held {
    message: Message,
    is_reported: bool,
}

enum Outcome {
    Opened,
    Invalid,
    Missing(LookupState),
}

impl Unsealer {
    pub(crate) fn new(sealing: Arc<Sealing>, largest: usize) -> Self {
        Self {
            sealing,
            largest,
            patience: Patience::Brief,
            is_closed: false,
            held: Default::default(),
            last: Default::default(),
            buffer: Default::default(),
            lookups: Default::default(),
            abandoned: Default::default(),
        }
    }

    pub(crate) fn wait_for_grants(&mut self) {
        self.patience = self.patience.max(Patience::UntilGranted);
    }

    pub(crate) const fn wait_for_keys(&mut self) {
        self.patience = Patience::Unlimited;
    }

    /// Makes the subscription end at the next message whose key is missing.
    pub(crate) const fn close(&mut self) {
        self.is_closed = true;
    }

    /// Forgets the held message, because the subscription starts over with history. It then has a cursor, which must
    /// not pass what may yet be read.
    pub(crate) fn restart(&mut self) {
        self.held = None;
        self.wait_for_grants();
    }

    pub(crate) fn held(&self) -> Option<&Message> {
        self.held.as_ref().map(|held| &held.message)
    }

    /// Polls for the next item: the held message once it can be opened, or else one from `source`.
    pub(crate) fn poll_next(
        &mut self,
        waker: Option<&Waker>,
        mut source: impl FnMut() -> Poll<Option<Incoming>>,
    ) -> Poll<Option<Incoming>> {
        loop {
            let Held { mut message, is_reported } = match self.held.take() {
                Some(held) => held,
                None => match source() {
                    Poll::Ready(Some(Incoming::Message(message))) => Held { message, is_reported: false },
                    other => return other,
                },
            };
            let item = match self.open(&mut message, waker) {
                Outcome::Opened => Incoming::Message(message).within(self.largest),
                Outcome::Missing(progress) if self.is_worth_waiting(&message, &progress) => {
                    let is_final = self.is_closed || progress.has_ended;
                    let reports = !is_reported && (is_final || progress.age >= Age::Slow);
                    let report = reports.then(|| Incoming::Incomplete(Incomplete::key_missing(&message)));
                    self.held = Some(Held { message, is_reported: is_reported || reports });
                    return if reports || is_final { Poll::Ready(report) } else { Poll::Pending };
                }
                Outcome::Missing(_) | Outcome::Invalid => self.give_up(message),
            };
            if item.is_some() {
                return Poll::Ready(item);
            }
        }
    }

    /// A run of messages whose keys nobody has causes one delay, and not one for each key.
    fn is_worth_waiting(&mut self, message: &Message, progress: &LookupState) -> bool {
        self.abandoned.retain(|(_, since)| since.elapsed() < ABANDONED_FOR);
        let was_abandoned = self.abandoned.iter().any(|(name, _)| *name == message.name);
        let is_denied = progress.is_authoritative && (progress.age == Age::Stale || was_abandoned);
        if self.patience != Patience::Unlimited && progress.asked == WiderReaders::All {
            return false;
        }
        let is_overdue = was_abandoned || progress.age >= Age::Overdue;
        let gives_up = match self.patience {
            Patience::Brief => is_overdue,
            Patience::UntilGranted => is_denied || (progress.asked == WiderReaders::Some && is_overdue),
            Patience::Unlimited => is_denied,
        };
        if gives_up && !was_abandoned {
            self.abandoned.push_front((message.name.clone(), Instant::now()));
            self.abandoned.truncate(ABANDONED_MAX);
        }
        !gives_up && message.lane == Lane::Reliable
    }

    fn give_up(&self, message: Message) -> Option<Incoming> {
        self.sealing.message_keys.failures.fetch_add(1, Ordering::Relaxed);
        let is_reliable = message.lane == Lane::Reliable;
        let hearsay = message.listed;
        let gap = Gap { undecryptable: true, hearsay, ..Gap::of(message, GapReason::Filtered) };
        is_reliable.then_some(Incoming::Gap(gap))
    }

    /// Replaces the payload and the attributes of a sealed message by their plaintext.
    fn open(&mut self, message: &mut Message, waker: Option<&Waker>) -> Outcome {
        let is_last = self.last.as_ref().is_some_and(|(wanted, _)| wanted.channel == message.channel);
        // A baseline has no payload, and is not yielded.
        if message.baseline.is_some()
            || !(is_last || self.sealing.host.info().sealed().contains(&message.channel))
        {
            return Outcome::Opened;
        }
        let is_deletion = !message.key.is_empty() && message.payload.is_empty();
        if is_deletion && message.headers.is_empty() && message.id.is_none() {
            return Outcome::Opened;
        }
        let header = if is_deletion { message.headers.get(DELETION_HEADER) } else { None };
        let header = header.and_then(|text| BASE64.decode(text.as_bytes()).ok());
        let Some(sealed) = SealedMessage::split(header.as_deref().unwrap_or(&message.payload)) else {
            return Outcome::Invalid;
        };
        let opened = match self.last.as_ref().filter(|last| applies(last, message, sealed.envelope)) {
            Some((_, key)) => key.open(&message.key, &sealed, &mut self.buffer).ok_or(Outcome::Invalid),
            None => self.open_with_new_key(message, &sealed, waker),
        };
        match opened {
            // Other members keep the message as a deletion exactly if its payload is empty.
            Ok((_, payload)) if !message.key.is_empty() && payload.is_empty() != is_deletion => {
                Outcome::Invalid
            }
            Ok((Attributes { id, headers, .. }, payload)) => {
                message.id = id;
                message.headers = headers;
                message.payload = payload;
                Outcome::Opened
            }
            Err(outcome) => outcome,
        }
    }

    fn open_with_new_key(
        &mut self,
        message: &Message,
        sealed: &SealedMessage<'_>,
        waker: Option<&Waker>,
    ) -> Result<(Attributes, Bytes), Outcome> {
        if let Some(cached) = self.sealing.message_keys.get(message, sealed.envelope) {
            let (_, key) = self.last.insert(cached);
            return key.open(&message.key, sealed, &mut self.buffer).ok_or(Outcome::Invalid);
        }
        let envelope = Envelope::decode(sealed.envelope, &message.channel).ok_or(Outcome::Invalid)?;
        let wanted = Wanted {
            publisher: message.from,
            channel: message.channel.clone(),
            envelope: Bytes::copy_from_slice(sealed.envelope),
        };
        let mut progress = self.progress(&wanted, waker);
        let own = self.sealing.keys.with(|keyring, now| keyring.candidates(&message.channel, &envelope, now));
        let sent = progress.as_mut().map_or_default(|progress| std::mem::take(&mut progress.keys));
        let mut try_key = |key: &Zeroizing<[u8; 32]>| {
            let key = MessageKey::new(key);
            Some((key.open(&message.key, sealed, &mut self.buffer)?, Arc::new(key)))
        };
        if let Some((opened, key)) = own.keys.iter().chain(&sent).find_map(&mut try_key) {
            self.lookups.retain(|(other, _)| *other != wanted);
            self.abandoned.retain(|(name, _)| *name != message.name);
            self.sealing.message_keys.put(self.last.insert((wanted, key)));
            return Ok(opened);
        }
        if own.is_conclusive {
            return Err(Outcome::Invalid);
        }
        if progress.is_none() {
            let Some(lookup) = self.sealing.lookups.start(wanted.clone(), &own) else {
                // The queue drains as soon as its task runs.
                if let Some(waker) = waker {
                    waker.wake_by_ref();
                }
                return Err(Outcome::Missing(LookupState::default()));
            };
            self.lookups.push_front((wanted.clone(), lookup));
            self.lookups.truncate(LOOKUPS_MAX);
            // The lookup may have made progress before it had a waker.
            return self.open_with_new_key(message, sealed, waker);
        }
        Err(Outcome::Missing(progress.unwrap_or_default()))
    }

    fn progress(&self, wanted: &Wanted, waker: Option<&Waker>) -> Option<LookupState> {
        let (_, lookup) = self.lookups.iter().find(|(other, _)| other == wanted)?;
        if let Some(waker) = waker {
            lookup.register(waker);
        }
        Some(lookup.take())
    }
}

#[cfg(test)]
mod tests {
    use peerchannel_mesh::{Delivery, DeliveryLane};
    use peerchannel_wire::{ChannelName, Epoch, Sequence, StreamId};

    use super::*;

    fn message(publisher: u8, channel: &str) -> Message {
        let (origin, channel) = (NodeId::from_bytes([publisher; 32]), ChannelName::new(channel).unwrap());
        let delivery = Delivery {
            stream: StreamId { origin, epoch: Epoch::new(1).unwrap(), channel },
            sequence: Sequence::new(1).unwrap(),
            lane: DeliveryLane::Reliable,
            hops: 1,
            published_ms: 0,
            key: Bytes::new(),
            payload: Bytes::new(),
            own: false,
        };
        Message::new(delivery, Attributes::NONE, MemberName::default())
    }

    #[test]
    fn cached_key_applies_only_to_its_publisher_channel_and_envelope() {
        let (keys, first, envelope) = (MessageKeys::default(), message(1, "a"), [7; 48]);
        let (publisher, channel) = (first.from, first.channel.clone());
        let wanted = Wanted { publisher, channel, envelope: envelope.to_vec().into() };
        keys.put(&(wanted, Arc::new(MessageKey::new(&[0; 32].into()))));
        assert!(keys.get(&first, &envelope).is_some());
        assert!(keys.get(&message(2, "a"), &envelope).is_none());
        assert!(keys.get(&message(1, "b"), &envelope).is_none());
        assert!(keys.get(&first, &envelope[1..]).is_none());
    }
}
