//! A bridge from the library's `tracing` events to Python's `logging`. The events are queued, and a Python
//! thread logs them.

use std::fmt::{self, Write as _};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Condvar, Mutex, OnceLock};
use std::{iter, mem};

use pyo3::prelude::*;
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Metadata, span};

use crate::lock;

/// Maximum number of records queued for the Python thread (a guess). Further ones are dropped and counted.
const RECORDS_MAX: usize = 4096;

/// The target under which every mesh event is logged at the debug level.
const EVENTS: &str = "peerchannel::log";

/// Names of the mesh events that explain why a script finds no mesh. They are logged as warnings.
const SERIOUS_EVENTS: [&str; 2] = ["refused", "resolver_failed"];

// The numeric levels of Python's `logging`.
const DEBUG: u8 = 10;
const INFO: u8 = 20;
const WARNING: u8 = 30;
const ERROR: u8 = 40;

static THRESHOLD: AtomicU8 = AtomicU8::new(WARNING);

/// The head of a linked list of log queues. Only the last queue is in use. A forked child appends a new
/// queue, because the inherited one may be locked.
static QUEUES: OnceLock<&'static Queue> = OnceLock::new();

/// The log records of this process.
#[pyclass(frozen, module = "peerchannel._native")]
pub(crate) struct Log(&'static Queue);

#[derive(Default)]
struct Queue {
    waiting: Mutex<Waiting>,
    filled: Condvar,
    next: OnceLock<&'static Queue>,
}

#[derive(Default)]
struct Waiting {
    records: Vec<(u8, String)>,
    dropped: u64,
}

#[pymethods]
impl Log {
    /// Creates the log queue and installs the subscriber. Call once per process.
    #[new]
    fn new() -> Self {
        let queue = &*Box::leak(Box::default());
        current_queue().map_or(&QUEUES, |last| &last.next).get_or_init(|| queue);
        // This fails in a forked child, which inherits its parent's subscriber.
        let _ = tracing::subscriber::set_global_default(Subscriber);
        Self(queue)
    }

    /// Sets the minimum `logging` level that is queued.
    fn set_level(&self, level: i64) {
        THRESHOLD.store(u8::try_from(level.max(0)).unwrap_or(u8::MAX), Ordering::Relaxed);
    }

    /// Blocks without the GIL until there is a record.
    fn wait(&self, py: Python<'_>) {
        py.detach(|| drop(self.0.filled.wait_while(lock(&self.0.waiting), |all| all.records.is_empty())));
    }

    /// Drains the queue, and returns the level and message of each record.
    fn take(&self) -> Vec<(u8, String)> {
        let Waiting { mut records, dropped } = mem::take(&mut *lock(&self.0.waiting));
        if dropped > 0 {
            records.push((WARNING, format!("{dropped} log records were dropped")));
        }
        records
    }
}

fn current_queue() -> Option<&'static Queue> {
    iter::successors(QUEUES.get(), |queue| queue.next.get()).last().copied()
}

fn python_level(metadata: &Metadata<'_>) -> u8 {
    match *metadata.level() {
        Level::ERROR => ERROR,
        Level::WARN => WARNING,
        Level::INFO => INFO,
        _ => DEBUG,
    }
}

struct Subscriber;

impl tracing::Subscriber for Subscriber {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> tracing::subscriber::Interest {
        use tracing::subscriber::Interest;
        let is_ours = metadata.is_event() && metadata.target().starts_with("peerchannel");
        if is_ours { Interest::sometimes() } else { Interest::never() }
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::DEBUG)
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == EVENTS || python_level(metadata) >= THRESHOLD.load(Ordering::Relaxed)
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = Line::default();
        event.record(&mut line);
        let (level, text) = match event.metadata() {
            metadata if metadata.target() != EVENTS => (python_level(metadata), line.message + &line.fields),
            _ => (if line.is_serious { WARNING } else { DEBUG }, line.message),
        };
        let Some(queue) = current_queue().filter(|_| level >= THRESHOLD.load(Ordering::Relaxed)) else {
            return;
        };
        let mut waiting = lock(&queue.waiting);
        if waiting.records.len() < RECORDS_MAX {
            waiting.records.push((level, peerchannel::Printable(&text).to_string()));
        } else {
            waiting.dropped += 1;
        }
        queue.filled.notify_one();
    }

    // No span is enabled.
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

#[derive(Default)]
struct Line {
    message: String,
    fields: String,
    is_serious: bool,
}

impl Visit for Line {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.is_serious |= field.name() == "event" && SERIOUS_EVENTS.contains(&value);
        self.record_debug(field, &value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        // Writing to a string cannot fail.
        let _ = match field.name() {
            "message" => write!(self.message, "{value:?}"),
            name => write!(self.fields, " {name}={value:?}"),
        };
    }
}
