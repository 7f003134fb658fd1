//! The library's log, which goes to stderr or to the program's callback.
//!
//! The callback runs on a thread of its own, because the library may log while it holds a node's lock. It can therefore
//! block, or call the library, without stalling a node.

use std::fmt::{self, Write as _};
use std::io::Write as _;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{LazyLock, Mutex};
use std::thread::{self, JoinHandle};

use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::{DynFilterFn, Targets};
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::prelude::*;
use tracing_subscriber::{Registry, reload};

use crate::lock;
use crate::status::Status;

/// Maximum number of records that wait for the callback (a guess). Further ones are dropped, and counted.
const QUEUE_MAX: usize = 4096;

/// The prefix of the targets of this project's crates.
const TARGET: &str = "peerchannel";

/// The queue to the callback's thread, while there is a callback.
static SINK: Mutex<Option<(SyncSender<Record>, JoinHandle<()>)>> = Mutex::new(None);

/// The number of records that were dropped since the callback was last told.
static DROPPED: AtomicU64 = AtomicU64::new(0);

/// Whether the process is exiting, so that the callback's code or context may be gone.
static IS_EXITING: AtomicBool = AtomicBool::new(false);

static FILTER: LazyLock<reload::Handle<Targets, Registry>> = LazyLock::new(install);

/// One event of the log.
pub(crate) struct Record {
    pub(crate) level: Level,
    pub(crate) target: &'static str,
    /// The message and the fields, in one line.
    pub(crate) text: String,
}

/// Starts the log, unless it has started.
pub(crate) fn start() {
    LazyLock::force(&FILTER);
}

/// Passes the records of `level` and above to `callback` instead of stderr.
pub(crate) fn set_callback(level: Level, callback: impl Fn(&Record) + Send + 'static) -> Result<(), Status> {
    let (records, queued) = sync_channel(QUEUE_MAX);
    let thread = thread::Builder::new().name("peerchannel-log".to_owned());
    let thread = thread.spawn(move || run(&queued, callback)).map_err(|error| {
        tracing::error!("cannot start the thread of the log: {error}");
        Status::Internal
    })?;
    replace(Some((records, thread)), Targets::new().with_target(TARGET, level));
    Ok(())
}

/// Sends the log to stderr again.
pub(crate) fn clear_callback() {
    replace(None, chosen_filter().unwrap_or_else(|_| warnings()));
}

/// Sends the rest of the log to stderr. It takes no lock, and does not wait for a call in progress.
#[cfg(unix)]
pub(crate) fn stop_callback() {
    IS_EXITING.store(true, Ordering::Relaxed);
}

/// Returns the queue to the callback, or `None` if the log goes to stderr.
fn sink() -> Option<SyncSender<Record>> {
    if IS_EXITING.load(Ordering::Relaxed) {
        return None;
    }
    lock(&SINK).as_ref().map(|(records, _)| records.clone())
}

/// Replaces the callback, and waits until the former one has got its records.
fn replace(sink: Option<(SyncSender<Record>, JoinHandle<()>)>, filter: Targets) {
    // This fails if the program has installed a subscriber of its own in this library.
    let _ = FILTER.reload(filter);
    let former = std::mem::replace(&mut *lock(&SINK), sink);
    if let Some((records, thread)) = former {
        drop(records);
        if thread.thread().id() != thread::current().id() {
            let _ = thread.join();
        }
    }
}

fn run(queued: &Receiver<Record>, callback: impl Fn(&Record)) {
    for record in queued {
        if IS_EXITING.load(Ordering::Relaxed) {
            // There is nowhere to report a failure.
            let _ = writeln!(std::io::stderr(), "{} {}: {}", record.level, record.target, record.text);
            continue;
        }
        callback(&record);
        let dropped = DROPPED.swap(0, Ordering::Relaxed);
        if dropped > 0 {
            let text = format!("{dropped} log records were dropped, because the callback was too slow");
            callback(&Record { level: Level::WARN, target: TARGET, text });
        }
    }
}

/// Logs the warnings of this project's crates, or what the variable `PEERCHANNEL_LOG` selects.
fn install() -> reload::Handle<Targets, Registry> {
    let chosen = chosen_filter();
    let (filter, handle) = reload::Layer::new(chosen.as_ref().map_or_else(|_| warnings(), Clone::clone));
    // Otherwise a failed write to stderr is reported on stderr, which panics.
    let lines = tracing_subscriber::fmt::layer().log_internal_errors(false);
    let lines = lines.with_writer(std::io::stderr).with_ansi(false);
    let lines = lines.with_filter(DynFilterFn::new(|_, _| sink().is_none()));
    let _ = tracing_subscriber::registry().with(filter).with(lines).with(ToCallback).try_init();
    if let Err(error) = chosen {
        tracing::warn!("PEERCHANNEL_LOG is ignored: {error}");
    }
    handle
}

fn chosen_filter() -> Result<Targets, tracing_subscriber::filter::ParseError> {
    std::env::var("PEERCHANNEL_LOG").map_or_else(|_| Ok(warnings()), |text| text.parse())
}

fn warnings() -> Targets {
    Targets::new().with_target(TARGET, Level::WARN)
}

/// Queues each event for the callback, if there is one.
struct ToCallback;

impl<S: Subscriber> Layer<S> for ToCallback {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let Some(records) = sink() else { return };
        let mut message = String::new();
        let mut fields = String::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            // Writing to a string cannot fail.
            let _ = match field.name() {
                "message" => write!(message, "{value:?}"),
                name => write!(fields, " {name}={value:?}"),
            };
        });
        // The text may quote what another member has sent.
        let text = (message + &fields).replace(char::is_control, " ");
        let record = Record { level: *event.metadata().level(), target: event.metadata().target(), text };
        if records.try_send(record).is_err() {
            DROPPED.fetch_add(1, Ordering::Relaxed);
        }
    }
}
