//! A subscription's prelude: the history that the reader receives before any live message. It is sent through
//! a bounded channel, so the reader sets the pace.

use std::task::{Context, Poll, ready};

use peerchannel_catchup::Checkpoint;
use peerchannel_mesh::Reader;
use tokio::sync::mpsc;

use super::queue::{QueueReceiver, Queued};

/// Maximum number of buffered steps. Each is at most one batch, so a few keep the reader busy.
const STEPS_MAX: usize = 4;

/// One step of a prelude.
#[derive(Debug)]
pub(crate) enum Step<T> {
    /// Messages of the requested history may have been evicted.
    Evicted,
    /// The subscription's starting cursor, with the last of the latest values if any were requested. The
    /// application cannot obtain a cursor until it has read this step.
    Start(Reader, Vec<T>),
    Items(Vec<T>),
    Checkpoint(Checkpoint),
    /// The final step. All further items come from this live queue, which may repeat items of earlier steps.
    Live(QueueReceiver<T>),
}

/// Creates both ends of a prelude. If the sender is dropped before [`Step::Live`], the subscription continues
/// with its current queue.
pub(crate) fn prelude<T>(largest: usize) -> (PreludeSender<T>, Prelude<T>) {
    let (steps, receiver) = mpsc::channel(STEPS_MAX);
    (PreludeSender { steps, largest }, Prelude { steps: receiver, items: Vec::new().into_iter() })
}

#[derive(Debug)]
pub(crate) struct PreludeSender<T> {
    steps: mpsc::Sender<Step<T>>,
    largest: usize,
}

impl<T: Queued> PreludeSender<T> {
    /// Sends a step, waiting for capacity. Does nothing if the receiver is closed.
    pub(crate) async fn send(&self, step: Step<T>) {
        let within = |items: Vec<T>| items.into_iter().filter_map(|item| item.within(self.largest)).collect();
        let step = match step {
            Step::Items(items) => Step::Items(within(items)),
            Step::Start(reader, items) => Step::Start(reader, within(items)),
            other => other,
        };
        let _ = self.steps.send(step).await;
    }

    /// Waits until a step can be sent without waiting. Cancel safe.
    pub(crate) async fn room(&self) {
        let _ = self.steps.reserve().await;
    }

    /// Waits until the receiver is closed. Cancel safe.
    pub(crate) async fn closed(&self) {
        self.steps.closed().await;
    }

    pub(crate) const fn largest(&self) -> usize {
        self.largest
    }
}

#[derive(Debug)]
pub(crate) struct Prelude<T> {
    steps: mpsc::Receiver<Step<T>>,
    items: std::vec::IntoIter<T>,
}

/// The result of polling a prelude.
pub(crate) enum Next<T> {
    Item(T),
    Evicted,
    Start(Box<Reader>),
    Checkpoint(Box<Checkpoint>),
    Live(QueueReceiver<T>),
    Abandoned,
}

impl<T> Prelude<T> {
    /// Polls for the next item or step. Without a context, no waker is registered.
    pub(crate) fn poll_next(&mut self, mut context: Option<&mut Context<'_>>) -> Poll<Next<T>> {
        loop {
            if let Some(item) = self.items.next() {
                return Poll::Ready(Next::Item(item));
            }
            let step = match &mut context {
                Some(context) => ready!(self.steps.poll_recv(context)),
                None => match self.steps.try_recv() {
                    Err(mpsc::error::TryRecvError::Empty) => return Poll::Pending,
                    step => step.ok(),
                },
            };
            return Poll::Ready(match step {
                Some(Step::Items(items)) => {
                    self.items = items.into_iter();
                    continue;
                }
                Some(Step::Start(reader, items)) => {
                    self.items = items.into_iter();
                    Next::Start(Box::new(reader))
                }
                Some(Step::Checkpoint(checkpoint)) => Next::Checkpoint(Box::new(checkpoint)),
                Some(Step::Evicted) => Next::Evicted,
                Some(Step::Live(receiver)) => Next::Live(receiver),
                None => Next::Abandoned,
            });
        }
    }

    /// Closes the channel to new steps. Buffered steps can still be read.
    pub(crate) fn close(&mut self) {
        self.steps.close();
    }
}

// Items are never pinned.
impl<T> Unpin for Prelude<T> {}
