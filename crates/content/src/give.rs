//! Delivery of a direct offer, which is addressed to a single member. The offer is retried on a new stream
//! until that member confirms it.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use peerchannel::{Channel, NodeId};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, timeout};

use crate::event::ContentEvent;
use crate::frames::{self, FrameBody};
use crate::info::{Key, Kind};
use crate::object::Object;
use crate::offer::{Offer, Receipt};
use crate::refusal::Refusal;
use crate::serve::serve;
use crate::stall::{STALLED_AFTER, no_answer};

/// Maximum number of concurrent offers to one member. It must stay below 8, because a receiver runs at most 8
/// downloads and drops further offers.
const CONCURRENT_MAX: usize = 6;

/// Timeout for sending the offer frame.
const OFFER_TIMEOUT: Duration = Duration::from_secs(10);

/// Initial backoff before repeating an unconfirmed offer. It doubles with each attempt, up to `BACKOFF_MAX`.
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(15);

/// Grace period at the start of a direct offer. During this period, failed attempts are not reported to the
/// application, because the receiver may still be starting.
const GRACE: Duration = Duration::from_secs(3);

/// Semaphores that keep the number of concurrent direct offers within a receiver's limits.
///
/// The semaphore under the key `(member, None)` counts all offers to that member. The one under
/// `(member, Some(key))` counts only the offers of the content with that key.
#[derive(Default)]
pub(crate) struct Queues(BTreeMap<(NodeId, Option<Key>), Weak<Semaphore>>);

/// The recipient of a direct offer, and the semaphores that each attempt must acquire.
pub(crate) struct Recipient {
    member: NodeId,
    // A receiver downloads files with equal content one at a time.
    content: Arc<Semaphore>,
    streams: Arc<Semaphore>,
}

impl Queues {
    pub(crate) fn recipient(&mut self, member: NodeId, key: Key) -> Recipient {
        self.0.retain(|_, queue| queue.strong_count() > 0);
        let mut queue = |key, permits| {
            let entry = self.0.entry((member, key)).or_default();
            let queue = entry.upgrade().unwrap_or_else(|| Arc::new(Semaphore::new(permits)));
            *entry = Arc::downgrade(&queue);
            queue
        };
        Recipient { member, content: queue(Some(key), 1), streams: queue(None, CONCURRENT_MAX) }
    }
}

/// Offers an object until the member confirms it. Dropping the future withdraws the offer.
pub(crate) async fn give(
    channel: &Channel,
    Recipient { member, content, streams }: Recipient,
    (offer, object): (&Offer, &Arc<Object>),
    events: &mpsc::Sender<ContentEvent>,
) -> Receipt {
    let (mut backoff, mut reported, mut started, mut is_declined) = (BACKOFF_MIN, None, None, false);
    let mut report = |why: String| {
        let stalled = ContentEvent::Stalled { info: offer.info.clone(), why: why.clone() };
        if reported.as_ref() != Some(&why) && events.try_send(stalled).is_ok() {
            reported = Some(why);
        }
    };
    loop {
        let permits = (content.acquire().await, streams.acquire().await);
        let started = *started.get_or_insert_with(Instant::now);
        let mut opening = pin!(channel.open_stream(member));
        // A dial with introductions may be slow, so report a stall while it continues.
        let (opened, was_slow) = match timeout(STALLED_AFTER, &mut opening).await {
            Ok(opened) => (opened, false),
            Err(_) => {
                report(no_answer(member));
                (opening.await, true)
            }
        };
        match opened {
            Ok(mut stream) => {
                let sent = frames::write(&mut stream, FrameBody::offer(offer));
                let verdict = match timeout(OFFER_TIMEOUT, sent).await {
                    Ok(Ok(())) => serve(object.clone(), stream).await.ok().flatten(),
                    _ => None,
                };
                let is_ignored = object.uploaded() == 0 && started.elapsed() >= GRACE;
                match verdict {
                    Some(Ok(receipt)) if receipt.covers(offer.id) => return receipt,
                    // Keep offering: the member may restart with different limits.
                    Some(Err(refusal)) if !is_declined => {
                        let (info, why) = (offer.info.clone(), refusal.to_string());
                        if refusal == Refusal::Superseded {
                            let _ = events.try_send(ContentEvent::Outdated { info: info.clone(), member });
                        }
                        is_declined = events.try_send(ContentEvent::Declined { info, member, why }).is_ok();
                    }
                    None if is_ignored && offer.info.kind == Kind::Folder => report(format!(
                        "{} does not accept the folder: it is busy, or runs version 0.1.0, which accepts \
                         only files",
                        member.short()
                    )),
                    _ => {}
                }
            }
            Err(error) if started.elapsed() >= GRACE && !was_slow => {
                report(format!("{}: {error}", member.short()));
            }
            Err(error) => tracing::debug!(member = %member.short(), %error, "not taken yet"),
        }
        drop(permits);
        tokio::time::sleep(backoff).await;
        backoff = (backoff * 2).min(BACKOFF_MAX);
    }
}
