//! The driver's end of one message subscription. It holds the subscription's queue and, if the subscription
//! is lossless, the backlog of items that did not fit.

use std::sync::{Arc, Weak};

use peerchannel_wire::{Sequence, StreamId, StreamRange};

use super::arrivals::Arrivals;
use super::backlog::{Backlog, Replayed, all_gone};
use super::inlet::Inlet;
use super::items::Messages;
use super::queue::{Load, QueueSender, Queued};
use crate::types::Incoming;

/// A destination for the registry's deliveries.
pub(crate) trait Sink<T> {
    /// Delivers items, and returns whether the receiver is still open.
    fn send(&mut self, items: Vec<T>) -> bool;

    fn is_open(&self) -> bool;
}

impl<T: Queued> Sink<T> for QueueSender<T> {
    fn send(&mut self, items: Vec<T>) -> bool {
        self.push(items)
    }

    fn is_open(&self) -> bool {
        Self::is_open(self)
    }
}

#[derive(Debug)]
pub(crate) struct Feed {
    inlet: Arc<Inlet>,
    backlog: Backlog,
    // Records live deliveries for a replay. While the replay holds it, the feed stays open even if its queue
    // has closed.
    arrivals: Weak<Arrivals>,
}

impl Feed {
    pub(crate) fn new(inlet: Arc<Inlet>, arrivals: Weak<Arrivals>) -> Self {
        Self { inlet, backlog: Backlog::default(), arrivals }
    }

    /// Like [`Sink::send`], for a batch.
    pub(crate) fn send_batch(&mut self, messages: Messages) -> bool {
        if let Some(arrivals) = self.arrivals.upgrade() {
            let (stream, first, _) = messages.span();
            arrivals.note_message(stream, first);
            if !self.inlet.queue().is_open() {
                return true;
            }
        }
        self.inlet.offer_run(messages).map_or_else(|messages| self.send(messages.collect()), |()| true)
    }

    /// Moves items from the backlog into the queue until the queue is full.
    pub(crate) fn catch_up(&mut self, replay: impl Fn(&StreamRange) -> Vec<Replayed>) {
        if self.backlog.is_empty() {
            return;
        }
        while !self.backlog.is_empty() && self.inlet.queue().has_room() {
            let items = self.backlog.pop(&replay);
            if items.is_empty() {
                return;
            }
            self.inlet.push(items);
        }
        if self.backlog.is_empty() || !self.inlet.queue().is_open() {
            self.backlog = Backlog::default();
            self.inlet.caught_up();
        }
    }

    pub(super) fn inlet(&self) -> &Inlet {
        &self.inlet
    }

    pub(crate) fn load(&self) -> Load {
        self.inlet.queue().load()
    }

    /// See [`Backlog::positions`].
    pub(crate) fn positions(&self) -> impl Iterator<Item = (&StreamId, Sequence)> {
        self.backlog.positions()
    }
}

impl Sink<Incoming> for Feed {
    fn send(&mut self, items: Vec<Incoming>) -> bool {
        let arrivals = self.arrivals.upgrade();
        if let Some(arrivals) = &arrivals {
            for item in &items {
                arrivals.note(item);
            }
        }
        let Some(rest) = self.inlet.offer(items) else { return arrivals.is_some() };
        let before = (self.backlog.is_empty(), self.backlog.positions().len());
        for item in rest {
            self.backlog.push(item);
        }
        if before != (self.backlog.is_empty(), self.backlog.positions().len()) {
            self.inlet.queue().request_catch_up();
        }
        true
    }

    fn is_open(&self) -> bool {
        self.inlet.queue().is_open() || self.arrivals.strong_count() > 0
    }
}

impl Drop for Feed {
    /// Reports the remaining backlog to the reader as gaps, because retention ends with the mesh.
    fn drop(&mut self) {
        while !self.backlog.is_empty() && self.inlet.push(self.backlog.pop(all_gone)) {}
        self.inlet.queue().close();
    }
}
