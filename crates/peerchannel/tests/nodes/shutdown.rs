//! Tests of shutting down the runtime while a mesh is joined, as happens when a program returns early from
//! `main`.

use std::fmt::Debug;
use std::future::IntoFuture as _;
use std::process::Command;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use peerchannel::resolver::{BoxFuture, Found, MeshKey, Resolver, ResolverError};
use peerchannel::{FilterView, Verdict};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata, Subscriber, span};

use crate::common::join;

/// Timeout after which the test counts as hung.
const HANG: Duration = Duration::from_secs(60);

/// Records panics and error-level log events from all threads of this process.
#[derive(Clone, Default)]
struct Errors(Arc<Mutex<Vec<String>>>);

impl Subscriber for Errors {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() == Level::ERROR
    }
    fn event(&self, event: &Event<'_>) {
        let mut text = Text(event.metadata().target().to_owned());
        event.record(&mut text);
        self.0.lock().unwrap().push(text.0);
    }
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

struct Text(String);

impl Visit for Text {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.0 += &format!(" {field}={value:?}");
    }
}

/// A resolver that never answers, so that the driver always waits for it.
#[derive(Debug)]
struct Silent;

impl Resolver for Silent {
    fn resolve(&self, _: MeshKey, _: usize) -> BoxFuture<'_, Result<Vec<Found>, ResolverError>> {
        Box::pin(std::future::pending())
    }
    fn describe(&self) -> String {
        "silent".into()
    }
}

/// Returns `true` if this process runs only the test `name`. Otherwise runs the test in a child
/// process, asserts that it passed and returns `false`.
fn in_own_process(name: &str) -> bool {
    const CHILD: &str = "PEERCHANNEL_ISOLATED_TEST";
    if std::env::var_os(CHILD).is_some() {
        return true;
    }
    let mut child = Command::new(std::env::current_exe().unwrap());
    let output = child.args(["--exact", "--include-ignored", name]).env(CHILD, "1").output().unwrap();
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    // A name that matches no test also exits with status 0.
    assert!(output.status.success() && stdout.contains(" 1 passed;"), "{stdout}{stderr}");
    false
}

/// The test blocks the driver while the runtime shuts down, so that the driver always finds its helper tasks
/// cancelled. Otherwise the outcome would depend on a race. It blocks the driver in the propagation filter,
/// which runs on the driver's task for hop-limited messages.
#[test]
fn runtime_shutdown_while_joined_logs_no_error() {
    // The subscriber and the panic hook are global, and would record other tests' errors.
    if !in_own_process("shutdown::runtime_shutdown_while_joined_logs_no_error") {
        return;
    }
    let errors = Errors::default();
    tracing::subscriber::set_global_default(errors.clone()).unwrap();
    let (panics, default_hook) = (errors.clone(), std::panic::take_hook());
    std::panic::set_hook(Box::new(move |panic| {
        panics.0.lock().unwrap().push(panic.to_string());
        default_hook(panic);
    }));
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let metrics = runtime.handle().metrics();
    let (judging, judged) = channel();
    let (release, released) = channel::<()>();
    // The sender is dropped with the filter, which is dropped when the driver ends.
    let filter = move |_: &FilterView<'_>, judging: &Sender<()>| {
        judging.send(()).unwrap();
        released.recv_timeout(HANG).unwrap();
        Verdict::LocalAndRemote
    };
    let filter = move |view: &FilterView<'_>| filter(view, &judging);
    let mesh = runtime.block_on(join("ending").custom_resolver(Silent).filter(filter).into_future()).unwrap();
    let channel = mesh.channel("c");
    runtime.spawn(async move { channel.publish_hop_limited(1, "held").await });
    judged.recv_timeout(HANG).unwrap();

    runtime.shutdown_background();
    let started = Instant::now();
    while metrics.num_alive_tasks() > 0 {
        assert!(started.elapsed() < HANG, "{} tasks are left", metrics.num_alive_tasks());
        std::thread::sleep(Duration::from_millis(5));
    }
    release.send(()).unwrap();
    assert_eq!(judged.recv_timeout(HANG), Err(RecvTimeoutError::Disconnected), "the driver ended");
    assert_eq!(*errors.0.lock().unwrap(), [""; 0]);
    drop(mesh);
}
