//! The incoming requests of one channel, between their streams and the application.
//!
//! # Invariants
//! * A request is either taken by the application or withdrawn, never both. A requester that is notified of
//!   a withdrawal can therefore send the request elsewhere without running it twice.
//! * The application is not given a request while it has as many unanswered ones as its concurrency limit.
//! * Reservations alternate with the queued requests that name this member, so neither starves the other.

mod claims;
mod permits;

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use peerchannel_runtime::time::{Instant, sleep_until};
use peerchannel_wire::NodeId;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;

use self::claims::Claims;
pub(crate) use self::permits::Permit;
use self::permits::Permits;
pub(crate) use self::permits::REQUESTS_PER_MEMBER_MAX;

/// Maximum size of a request or a reply, in bytes. Use a [byte stream](crate::Channel::open_stream) for
/// larger data.
pub const REQUEST_MAX: usize = 1 << 20;

/// How long an offer waits for an application that is not waiting for a request. It covers the moment in
/// which a loop that spawns its handlers is between two requests (a guess).
const PICKUP_BRIEF: Duration = Duration::from_millis(5);

/// How long an offer waits for an application that is waiting for a request. It covers scheduling delays on a
/// loaded machine (a guess).
const PICKUP_EXPECTED: Duration = Duration::from_millis(250);

/// The queue of one request listener. Its length is bounded by the permits that it issues.
#[derive(Default)]
pub(crate) struct RequestQueue {
    state: Mutex<State>,
    permits: Arc<Permits>,
    // Notified when the application has become free, or the queue has closed.
    changed: Notify,
}

#[derive(Default)]
struct State {
    queued: VecDeque<Queued>,
    next_id: u64,
    // The number of live `Slot`s.
    unanswered: usize,
    concurrency: Option<usize>,
    attention: Attention,
    // Whether an offer has lapsed, unnoticed by the application, since it last took a request.
    has_missed_offer: bool,
    claims: Claims,
    // Whether a slot was reserved since the application last took a request without a reservation.
    has_overtaken: bool,
    // The task that ends the latest reservation.
    expiry: JoinSet<()>,
    waker: Option<Waker>,
    is_closed: bool,
}

/// What the application's polls show. The queue cannot observe that a call of `next` is dropped.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Attention {
    /// The application has taken a request, or has missed an offer, and has not polled since.
    #[default]
    Away,
    /// The application's last poll found no request to take.
    Waiting,
    /// Like `Waiting`, but the application has missed an offer and then polled again while a member watched.
    /// It may never wait for a round trip, so offers continue although they lapse, and a later poll finds one.
    Sampling,
}

struct Queued {
    id: u64,
    delivery: Delivery,
    from: NodeId,
    payload: Bytes,
    verdict: oneshot::Sender<Verdict>,
}

/// What the application answers.
pub(crate) enum Answer {
    Reply(Bytes),
    Failure(String),
}

/// How a request ended. If the application drops the request, the channel closes without a verdict.
pub(crate) enum Verdict {
    /// The application answered, and waits for a report that the requester has the answer.
    Answered(Answer, oneshot::Sender<()>),
    /// The listener was dropped before the application took the request.
    Untaken,
}

impl RequestQueue {
    /// Returns a queue that yields no requests.
    pub(crate) fn closed() -> Arc<Self> {
        let queue = Arc::<Self>::default();
        queue.close();
        queue
    }

    /// Limits the number of unanswered requests that the application holds.
    pub(crate) fn set_concurrency(&self, concurrency: usize) {
        self.update(|state| state.concurrency = Some(concurrency));
    }

    /// Takes the next request for the application; `None` once the queue is closed and empty.
    pub(crate) fn poll_take(self: &Arc<Self>, context: &Context<'_>) -> Poll<Option<Taken>> {
        let mut state = self.lock();
        let now = Instant::now();
        let is_sampling = state.has_missed_offer && state.claims.has_watcher();
        state.attention = if is_sampling { Attention::Sampling } else { Attention::Waiting };
        state.update_reservation(now);
        let taken = state.take(now);
        let is_pending = taken.is_none() && !state.has_ended();
        state.waker = is_pending.then(|| context.waker().clone());
        let has_news = state.has_news();
        drop(state);
        if has_news {
            self.changed.notify_waiters();
        }
        if is_pending {
            return Poll::Pending;
        }
        Poll::Ready(taken.map(|Queued { from, payload, verdict, .. }| Taken {
            from,
            payload,
            responder: Responder { slot: Slot(self.clone()), verdict },
        }))
    }

    /// Refuses further requests. The application can still take those that are queued.
    pub(crate) fn close(&self) {
        self.update(|state| state.is_closed = true);
    }

    /// Closes the queue, and refuses the queued requests as well.
    pub(crate) fn abandon(&self) {
        self.close();
        let queued = std::mem::take(&mut self.lock().queued);
        for request in queued {
            let _ = request.verdict.send(Verdict::Untaken);
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        !self.lock().is_closed
    }

    /// Reserves memory for a member's request, or returns `None` at a limit.
    pub(crate) fn permit(&self, from: NodeId, bytes: usize) -> Option<Permit> {
        self.permits.take(from, bytes)
    }

    /// Queues a request until the application takes it.
    pub(crate) fn push(&self, from: NodeId, payload: Bytes) -> Pending<'_> {
        self.update(|state| state.push(self, Delivery::Queued, from, payload))
    }

    /// Queues a request unless the application has no slot for it. Also returns the time after which the
    /// request should [lapse](Pending::lapse).
    pub(crate) fn offer(&self, from: NodeId, payload: Bytes) -> Option<(Pending<'_>, Duration)> {
        self.update(|state| {
            let is_free = state.is_free_for(from);
            let pickup = if is_free { PICKUP_EXPECTED } else { PICKUP_BRIEF };
            (is_free || state.has_unreserved_capacity(state.queued.len()))
                .then(|| (state.push(self, Delivery::Offered, from, payload), pickup))
        })
    }

    /// Returns whether the application would take a member's offer now.
    pub(crate) fn is_free_for(&self, member: NodeId) -> bool {
        self.lock().is_free_for(member)
    }

    /// Waits until the application is free for a member or the queue is closed. Meanwhile the member may get
    /// a reservation, whose duration depends on its round-trip time `rtt`. Cancel safe.
    pub(crate) async fn watch(self: &Arc<Self>, member: NodeId, rtt: Duration) {
        let mut watch = None;
        loop {
            let changed = self.changed.notified();
            if self.is_free_for(member) || !self.is_open() {
                return;
            }
            watch.get_or_insert_with(|| Watch::begin(self, member, rtt));
            changed.await;
        }
    }

    /// Changes the state, and wakes the application and the watching sessions if the change concerns them.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.lock();
        let result = change(&mut state);
        state.update_reservation(Instant::now());
        let is_ready = state.next_index().is_some() || state.has_ended();
        let waker = state.waker.take_if(|_| is_ready);
        let has_news = state.has_news();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        if has_news {
            self.changed.notify_waiters();
        }
        result
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn push<'a>(
        &mut self,
        queue: &'a RequestQueue,
        delivery: Delivery,
        from: NodeId,
        payload: Bytes,
    ) -> Pending<'a> {
        let id = self.next_id;
        let (sender, verdict) = oneshot::channel();
        self.next_id += 1;
        if self.is_closed {
            let _ = sender.send(Verdict::Untaken);
        } else {
            self.queued.push_back(Queued { id, delivery, from, payload, verdict: sender });
        }
        Pending { queue, id, verdict }
    }

    /// Removes the next request for the application, and counts it as unanswered.
    fn take(&mut self, now: Instant) -> Option<Queued> {
        let request = self.queued.remove(self.next_index()?)?;
        self.unanswered += 1;
        self.attention = Attention::Away;
        self.has_missed_offer = false;
        self.has_overtaken &= self.reserved_for().is_some();
        if request.delivery == Delivery::Offered {
            self.claims.offer_taken(request.from, now);
        }
        Some(request)
    }

    /// Ends an expired reservation, and reserves a free slot for a watcher unless it is the queue's turn.
    fn update_reservation(&mut self, now: Instant) {
        self.claims.expire(now);
        let is_queue_next =
            self.has_overtaken && self.queued.iter().any(|queued| queued.delivery == Delivery::Queued);
        if self.is_waiting() && self.has_capacity(0) && !self.is_closed && !is_queue_next {
            self.has_overtaken |= self.claims.reserve(now);
        }
    }

    /// Returns the position of the request that the application may take now.
    fn next_index(&self) -> Option<usize> {
        let reserved = self.reserved_for().and_then(|member| self.offer_index(member));
        let first = (!self.queued.is_empty() && self.has_unreserved_capacity(0)).then_some(0);
        if reserved.is_some() && self.has_capacity(0) { reserved } else { first }
    }

    fn offer_index(&self, member: NodeId) -> Option<usize> {
        self.queued.iter().position(|queued| queued.delivery == Delivery::Offered && queued.from == member)
    }

    fn reserved_for(&self) -> Option<NodeId> {
        self.claims.reservation().map(|reservation| reservation.member)
    }

    /// Returns whether the concurrency limit allows another request after `ahead` queued ones.
    fn has_capacity(&self, ahead: usize) -> bool {
        self.concurrency.is_none_or(|limit| self.unanswered + ahead < limit)
    }

    /// Like `has_capacity`, but excludes a reserved slot. An application without a limit may have no other.
    fn has_unreserved_capacity(&self, ahead: usize) -> bool {
        match self.reserved_for() {
            Some(_) => self.concurrency.is_some() && self.has_capacity(ahead + 1),
            None => self.has_capacity(ahead),
        }
    }

    fn is_waiting(&self) -> bool {
        self.attention != Attention::Away
    }

    fn is_free(&self) -> bool {
        self.is_waiting() && self.queued.is_empty() && self.has_unreserved_capacity(0)
    }

    fn is_free_for(&self, member: NodeId) -> bool {
        self.is_free() || (self.reserved_for() == Some(member) && self.offer_index(member).is_none())
    }

    /// Returns whether a watch may have ended.
    fn has_news(&self) -> bool {
        self.is_free() || self.reserved_for().is_some() || self.is_closed
    }

    fn has_ended(&self) -> bool {
        self.is_closed && self.queued.is_empty()
    }
}

/// A member's watch of a busy application. Dropping it starts the timer of the member's reservation, if any.
struct Watch<'a> {
    queue: &'a Arc<RequestQueue>,
    member: NodeId,
}

impl<'a> Watch<'a> {
    fn begin(queue: &'a Arc<RequestQueue>, member: NodeId, rtt: Duration) -> Self {
        queue.update(|state| state.claims.watch_began(member, rtt, Instant::now()));
        Self { queue, member }
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        let mut state = self.queue.lock();
        state.claims.watch_ended(self.member);
        let reservation = state.claims.reservation().filter(|reservation| reservation.member == self.member);
        let Some((reservation, runtime)) = reservation.zip(Handle::try_current().ok()) else { return };
        let queue = Arc::downgrade(self.queue);
        let expire = async move {
            sleep_until(reservation.until).await;
            if let Some(queue) = queue.upgrade() {
                queue.update(|state| state.claims.expire(reservation.until));
            }
        };
        state.expiry = JoinSet::new();
        state.expiry.spawn_on(expire, &runtime);
    }
}

/// The stream's side of a request. Dropping it cancels the request.
pub(crate) struct Pending<'a> {
    queue: &'a RequestQueue,
    id: u64,
    pub(crate) verdict: oneshot::Receiver<Verdict>,
}

impl Pending<'_> {
    /// Withdraws an offer whose pickup time is over. Returns `false` if it is no longer queued.
    pub(crate) fn lapse(&self) -> bool {
        self.queue.update(|state| {
            let is_withdrawn = self.withdraw(state);
            // An application that was woken and has not polled has stopped waiting.
            if is_withdrawn && state.attention == Attention::Waiting && state.waker.is_none() {
                state.attention = Attention::Away;
                state.has_missed_offer = true;
            }
            is_withdrawn
        })
    }

    fn withdraw(&self, state: &mut State) -> bool {
        let index = state.queued.iter().position(|queued| queued.id == self.id);
        index.and_then(|index| state.queued.remove(index)).is_some()
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.queue.update(|state| self.withdraw(state));
    }
}

/// A request that the application has taken.
pub(crate) struct Taken {
    pub(crate) from: NodeId,
    pub(crate) payload: Bytes,
    pub(crate) responder: Responder,
}

/// The application's side of a request. Dropping it notifies the requester that there is no reply.
pub(crate) struct Responder {
    // Released first, so that the requester's next request finds the slot free.
    slot: Slot,
    verdict: oneshot::Sender<Verdict>,
}

impl Responder {
    /// Sends the answer, and waits until the requester's node has it.
    pub(crate) async fn answer(self, answer: Answer) -> io::Result<()> {
        let Self { slot, verdict } = self;
        drop(slot);
        let (report, delivered) = oneshot::channel();
        // If the stream has ended, this drops `report`.
        let _ = verdict.send(Verdict::Answered(answer, report));
        delivered.await.map_err(|_| io::ErrorKind::ConnectionReset.into())
    }

    /// Waits until the requester has cancelled the request or disconnected. Cancel safe.
    pub(crate) async fn cancelled(&mut self) {
        self.verdict.closed().await;
    }
}

/// One unit of the application's concurrency, released on drop.
struct Slot(Arc<RequestQueue>);

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.update(|state| state.unanswered -= 1);
    }
}

/// What a responder does with a request while its application is busy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// The request waits in the responder's queue.
    Queued,
    /// The request is declined. A member without sessions queues it anyway.
    Offered,
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANN: NodeId = NodeId::from_bytes([1; 32]);

    fn take(queue: &Arc<RequestQueue>) -> Option<Taken> {
        match queue.poll_take(&Context::from_waker(Waker::noop())) {
            Poll::Ready(taken) => taken,
            Poll::Pending => None,
        }
    }

    #[test]
    fn request_is_taken_or_withdrawn_but_not_both() {
        let queue = Arc::<RequestQueue>::default();
        let (first, second) = (queue.push(ANN, "1".into()), queue.push(ANN, "2".into()));
        assert!(first.lapse());
        assert_eq!(take(&queue).unwrap().payload, "2");
        assert!(!second.lapse() && take(&queue).is_none());
    }

    #[test]
    fn application_is_free_only_while_it_waits() {
        let queue = Arc::<RequestQueue>::default();
        assert!(!queue.is_free_for(ANN));
        assert!(take(&queue).is_none() && queue.is_free_for(ANN));
        let (_pending, pickup) = queue.offer(ANN, Bytes::new()).unwrap();
        assert_eq!(pickup, PICKUP_EXPECTED);
        let _working = take(&queue).unwrap();
        assert_eq!(queue.offer(ANN, Bytes::new()).unwrap().1, PICKUP_BRIEF);
        assert!(!queue.is_free_for(ANN));
        assert!(take(&queue).is_none() && queue.is_free_for(ANN));
    }

    #[test]
    fn concurrency_limit_declines_offers_and_holds_requests() {
        let queue = Arc::<RequestQueue>::default();
        queue.set_concurrency(1);
        let _first = queue.offer(ANN, Bytes::new()).unwrap();
        assert!(queue.offer(ANN, Bytes::new()).is_none());
        let (working, _second) = (take(&queue).unwrap(), queue.push(ANN, "2".into()));
        assert!(take(&queue).is_none() && !queue.is_free_for(ANN));
        drop(working);
        assert_eq!(take(&queue).unwrap().payload, "2");
    }

    #[tokio::test(start_paused = true)]
    async fn unused_reservation_delays_the_queue_briefly() {
        let (queue, rtt) = (Arc::<RequestQueue>::default(), Duration::from_millis(100));
        let _queued = queue.push(ANN, Bytes::new());
        let application = async {
            tokio::time::sleep(rtt).await;
            assert!(take(&queue).is_none() && queue.offer(ANN, Bytes::new()).is_none());
            std::future::poll_fn(|context| queue.poll_take(context)).await
        };
        let both = async { tokio::join!(queue.watch(NodeId::from_bytes([2; 32]), rtt), application) };
        let ((), taken) = tokio::time::timeout(4 * rtt, both).await.unwrap();
        assert_eq!(taken.unwrap().from, ANN);
    }

    #[test]
    fn abandoned_queue_reports_requests_as_untaken() {
        let queue = Arc::<RequestQueue>::default();
        let before = queue.push(ANN, Bytes::new());
        queue.abandon();
        for mut pending in [before, queue.push(ANN, Bytes::new())] {
            assert!(matches!(pending.verdict.try_recv(), Ok(Verdict::Untaken)));
        }
    }
}
