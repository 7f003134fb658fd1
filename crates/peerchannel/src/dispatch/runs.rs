//! Storage for the items of a subscription's queue. A batch of messages occupies a single entry until it is
//! read.

use std::collections::VecDeque;
use std::fmt;

/// A batch of items that is queued as one entry. Each item is built only when the reader takes it.
pub(crate) trait Run<T>: ExactSizeIterator<Item = T> + fmt::Debug + Send {
    /// Returns the sum of the items' [sizes](super::queue::Queued::size), before any was taken.
    fn total_size(&self) -> usize;

    /// Returns the size of the largest payload in bytes.
    fn largest(&self) -> usize;
}

/// A queue whose entries are single items or batches of items (`Run`).
#[derive(Debug)]
pub(super) struct Items<T> {
    // Invariant: no run is empty.
    entries: VecDeque<Entry<T>>,
    len: usize,
    /// Total number of items popped.
    popped: u64,
}

#[derive(Debug)]
enum Entry<T> {
    One(T),
    Run(Box<dyn Run<T>>),
}

impl<T> Default for Items<T> {
    fn default() -> Self {
        Self { entries: VecDeque::new(), len: 0, popped: 0 }
    }
}

impl<T> Items<T> {
    pub(super) fn push(&mut self, item: T) {
        self.entries.push_back(Entry::One(item));
        self.len += 1;
    }

    pub(super) fn push_run(&mut self, mut run: impl Run<T> + 'static) {
        if run.len() > 1 {
            self.len += run.len();
            self.entries.push_back(Entry::Run(Box::new(run)));
        } else if let Some(item) = run.next() {
            self.push(item);
        }
    }

    pub(super) fn pop(&mut self) -> Option<T> {
        self.len = self.len.checked_sub(1)?;
        self.popped += 1;
        if let Entry::Run(run) = self.entries.front_mut()?
            && run.len() > 1
        {
            return run.next();
        }
        match self.entries.pop_front()? {
            Entry::One(item) => Some(item),
            Entry::Run(mut last) => last.next(),
        }
    }

    pub(super) const fn popped(&self) -> u64 {
        self.popped
    }

    /// Returns the number of items, counting each item of a run.
    pub(super) const fn len(&self) -> usize {
        self.len
    }
}
