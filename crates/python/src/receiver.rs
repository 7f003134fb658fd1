//! The Python class for a stream of messages, events, requests or other items. Any number of readers can share
//! one stream.

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

use peerchannel::{Cursor, Directs, Events, Incoming, IncomingDirect, MeshEvent, Requests};
use pyo3::IntoPyObjectExt as _;
use pyo3::prelude::*;
use tokio::sync::{Notify, mpsc};

use crate::answers::Answers;
use crate::arguments::{Options, Seconds};
use crate::failure::{Failure, is_exiting_elsewhere};
use crate::files::Download;
use crate::group::{Job, Jobs};
use crate::lock;
use crate::pending::{Pending, within};
use crate::request::Request;
use crate::runtime::{Local, Runtime};
use crate::subscription::{Subscription, Wanted};
use crate::values::ToPython;
use crate::work::{Claim, Task};

/// A stream of items.
#[pyclass(frozen, generic, module = "peerchannel._native")]
pub(crate) struct Receiver(Local<Arc<Shared>>);

struct Shared {
    runtime: &'static Runtime,
    source: Mutex<Source>,
    readers: Arc<Readers>,
    /// A waker that wakes every task in `readers`. It is needed because the underlying stream stores only one
    /// waker.
    waker: Waker,
}

pub(crate) enum Source {
    Messages(Subscription),
    Events(Events),
    Directs(Directs),
    Requests(Requests, Arc<Answers>),
    Downloads(mpsc::Receiver<Download>),
    Tasks(mpsc::Receiver<Task>),
    Jobs(Jobs),
    Closed(Option<Cursor>),
}

enum Item {
    Message(Incoming),
    Event(MeshEvent),
    Direct(IncomingDirect),
    Request(Box<Request>),
    Download(Box<Download>),
    Claim(Box<Claim>),
    Job(Box<Job>),
    End,
}

impl Receiver {
    pub(crate) fn new(runtime: &'static Runtime, source: Source) -> Self {
        let readers = Arc::new(Readers(Notify::new()));
        let shared = Shared { runtime, source: Mutex::new(source), waker: readers.clone().into(), readers };
        Self(Local::new(runtime, Arc::new(shared)))
    }

    /// Returns another handle to the same stream.
    pub(crate) fn share(&self) -> Result<Self, Failure> {
        Ok(Self(Local::new(self.0.runtime(), self.0.get()?.clone())))
    }

    /// Applies the keyword arguments of Python's `subscribe` to `subscription`, and returns a receiver for
    /// it. If history is requested, this blocks for one exchange with the local driver, so that the
    /// subscription exists when the call returns.
    pub(crate) fn subscribe<'py>(
        py: Python<'py>,
        runtime: &'static Runtime,
        subscription: peerchannel::Subscription,
        options: &Options<'_>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let begun = Wanted::new(options)?.apply(subscription);
        Pending::inline(runtime, async move { Ok(Self::new(runtime, Source::Messages(begun.await?))) })
            .wait(py)
    }
}

#[pymethods]
impl Receiver {
    /// Returns the next item, or `None` at the end of the stream. If neither is ready yet, returns a
    /// `Pending` that resolves to one of them.
    fn next<'py>(&self, py: Python<'py>, timeout: Option<Seconds>) -> PyResult<Bound<'py, PyAny>> {
        let shared = self.0.get()?;
        if let Poll::Ready(item) = shared.poll() {
            return item.to_python(py);
        }
        let next = within(timeout, "nothing was received", shared.clone().next());
        Pending::inline(self.0.runtime(), next).into_bound_py_any(py)
    }

    fn cursor(&self) -> PyResult<Option<String>> {
        Ok(lock(&self.0.get()?.source).cursor().as_ref().map(Cursor::to_string))
    }

    pub(crate) fn close(&self) {
        // A forked child must not close an inherited receiver.
        let Ok(shared) = self.0.get() else { return };
        let _context = shared.runtime.enter();
        let mut source = lock(&shared.source);
        *source = Source::Closed(source.cursor());
        shared.waker.wake_by_ref();
    }
}

impl Shared {
    async fn next(self: Arc<Self>) -> Result<Item, Failure> {
        loop {
            // Made before the poll, so that no wakeup is missed.
            let woken = self.readers.0.notified();
            if let Poll::Ready(item) = self.poll() {
                return Ok(item);
            }
            woken.await;
        }
    }

    fn poll(&self) -> Poll<Item> {
        let _context = self.runtime.enter();
        let context = &mut Context::from_waker(&self.waker);
        match &mut *lock(&self.source) {
            Source::Messages(messages) => poll_item(messages.next(), context, Item::Message),
            Source::Events(events) => poll_item(events.next(), context, Item::Event),
            Source::Directs(directs) => poll_item(directs.next(), context, Item::Direct),
            Source::Requests(requests, answers) => poll_item(requests.next(), context, |request| {
                Item::Request(Box::new(Request::new(self.runtime, request, answers.clone())))
            }),
            Source::Downloads(downloads) => {
                poll_item(downloads.recv(), context, |download| Item::Download(Box::new(download)))
            }
            Source::Tasks(tasks) => {
                poll_item(tasks.recv(), context, |task| Item::Claim(Box::new(Claim::new(self.runtime, task))))
            }
            Source::Jobs(jobs) => {
                jobs.poll(self.runtime, context).map(|job| job.map(Box::new).map_or(Item::End, Item::Job))
            }
            Source::Closed(_) => Poll::Ready(Item::End),
        }
    }
}

/// Creates one of the library's `next` futures, polls it once and drops it. Dropping it is harmless: these
/// futures hold no state, and the waker stays registered with the stream.
fn poll_item<T>(
    next: impl Future<Output = Option<T>>,
    context: &mut Context<'_>,
    item: impl FnOnce(T) -> Item,
) -> Poll<Item> {
    pin!(next).poll(context).map(|next| next.map_or(Item::End, item))
}

impl Source {
    fn cursor(&self) -> Option<Cursor> {
        match self {
            Self::Messages(messages) => messages.cursor(),
            Self::Closed(cursor) => cursor.clone(),
            _ => None,
        }
    }
}

impl ToPython for Item {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        match self {
            Self::Message(message) => message.to_python(py),
            Self::Event(event) => event.to_python(py),
            Self::Direct(direct) => direct.to_python(py),
            Self::Request(request) => request.to_python(py),
            Self::Download(download) => download.to_python(py),
            Self::Claim(claim) => claim.to_python(py),
            Self::Job(job) => job.to_python(py),
            Self::End if is_exiting_elsewhere() => Err(Failure::Left.into()),
            Self::End => ().to_python(py),
        }
    }
}

struct Readers(Notify);

impl Wake for Readers {
    fn wake(self: Arc<Self>) {
        self.0.notify_waiters();
    }
}
