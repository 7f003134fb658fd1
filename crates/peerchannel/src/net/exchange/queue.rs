//! The incoming requests of one channel, between their streams and the application.
//!
//! # Invariants
//! * A request is either taken by the application or withdrawn, never both. A requester that is notified of
//!   a withdrawal can therefore send the request elsewhere without running it twice.
//! * The application is not given a request while it has as many unanswered ones as its concurrency limit.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use peerchannel_wire::NodeId;
use tokio::sync::{Notify, oneshot};

use super::permits::{Permit, Permits};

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
    // Whether the application's last poll found no request to take.
    is_waiting: bool,
    waker: Option<Waker>,
    is_closed: bool,
}

struct Queued {
    id: u64,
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
pub(super) enum Verdict {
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
        if state.has_capacity(0)
            && let Some(Queued { from, payload, verdict, .. }) = state.queued.pop_front()
        {
            state.unanswered += 1;
            state.is_waiting = false;
            let responder = Responder { slot: Slot(self.clone()), verdict };
            return Poll::Ready(Some(Taken { from, payload, responder }));
        }
        if state.is_closed && state.queued.is_empty() {
            return Poll::Ready(None);
        }
        state.is_waiting = true;
        state.waker = Some(context.waker().clone());
        if state.is_free() {
            self.changed.notify_waiters();
        }
        Poll::Pending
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
    pub(super) fn permit(&self, from: NodeId, bytes: usize) -> Option<Permit> {
        self.permits.take(from, bytes)
    }

    /// Queues a request until the application takes it.
    pub(super) fn push(&self, from: NodeId, payload: Bytes) -> Pending<'_> {
        self.update(|state| state.push(self, from, payload))
    }

    /// Queues a request unless the application is at its concurrency limit. Also returns the time after which
    /// the request should be withdrawn.
    pub(super) fn offer(&self, from: NodeId, payload: Bytes) -> Option<(Pending<'_>, Duration)> {
        self.update(|state| {
            let pickup = if state.is_free() { PICKUP_EXPECTED } else { PICKUP_BRIEF };
            state.has_capacity(state.queued.len()).then(|| (state.push(self, from, payload), pickup))
        })
    }

    /// Returns whether the application would take a request now.
    pub(super) fn is_free(&self) -> bool {
        self.lock().is_free()
    }

    /// Waits until the application is free or the queue is closed. Cancel safe.
    pub(super) async fn free_or_closed(&self) {
        loop {
            let changed = self.changed.notified();
            if self.is_free() || !self.is_open() {
                return;
            }
            changed.await;
        }
    }

    /// Changes the state, and wakes the application and the watching sessions if the change concerns them.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.lock();
        let result = change(&mut state);
        let is_ready = if state.queued.is_empty() { state.is_closed } else { state.has_capacity(0) };
        let waker = state.waker.take_if(|_| is_ready);
        let has_news = state.is_free() || state.is_closed;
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
    fn push<'a>(&mut self, queue: &'a RequestQueue, from: NodeId, payload: Bytes) -> Pending<'a> {
        let (id, (sender, verdict)) = (self.next_id, oneshot::channel());
        self.next_id += 1;
        if self.is_closed {
            let _ = sender.send(Verdict::Untaken);
        } else {
            self.queued.push_back(Queued { id, from, payload, verdict: sender });
        }
        Pending { queue, id, verdict }
    }

    /// Returns whether the concurrency limit allows another request after `ahead` queued ones.
    fn has_capacity(&self, ahead: usize) -> bool {
        self.concurrency.is_none_or(|limit| self.unanswered + ahead < limit)
    }

    fn is_free(&self) -> bool {
        self.is_waiting && self.queued.is_empty() && self.has_capacity(0)
    }
}

/// The stream's side of a request. Dropping it cancels the request.
pub(super) struct Pending<'a> {
    queue: &'a RequestQueue,
    id: u64,
    pub(super) verdict: oneshot::Receiver<Verdict>,
}

impl Pending<'_> {
    /// Removes the request from the queue. Returns `false` if it is no longer queued.
    pub(super) fn withdraw(&self) -> bool {
        let withdrawn = self.queue.update(|state| {
            let index = state.queued.iter().position(|queued| queued.id == self.id)?;
            state.queued.remove(index)
        });
        withdrawn.is_some()
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.withdraw();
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
        assert!(first.withdraw());
        assert_eq!(take(&queue).unwrap().payload, "2");
        assert!(!second.withdraw() && take(&queue).is_none());
    }

    #[test]
    fn application_is_free_only_while_it_waits() {
        let queue = Arc::<RequestQueue>::default();
        assert!(!queue.is_free());
        assert!(take(&queue).is_none() && queue.is_free());
        let (_pending, pickup) = queue.offer(ANN, Bytes::new()).unwrap();
        assert_eq!(pickup, PICKUP_EXPECTED);
        let _working = take(&queue).unwrap();
        assert_eq!(queue.offer(ANN, Bytes::new()).unwrap().1, PICKUP_BRIEF);
        assert!(!queue.is_free());
        assert!(take(&queue).is_none() && queue.is_free());
    }

    #[test]
    fn concurrency_limit_declines_offers_and_holds_requests() {
        let queue = Arc::<RequestQueue>::default();
        queue.set_concurrency(1);
        let _first = queue.offer(ANN, Bytes::new()).unwrap();
        assert!(queue.offer(ANN, Bytes::new()).is_none());
        let (working, _second) = (take(&queue).unwrap(), queue.push(ANN, "2".into()));
        assert!(take(&queue).is_none() && !queue.is_free());
        drop(working);
        assert_eq!(take(&queue).unwrap().payload, "2");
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
