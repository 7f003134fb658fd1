//! A single-threaded tokio runtime that the JavaScript event loop drives.
//!
//! The runtime never parks. It runs until no task is ready, and then returns to the event loop. Only a
//! JavaScript callback can wake a task after that, so every such callback ends with [`schedule`].

use std::cell::Cell;

use tokio::runtime::{Builder, Runtime};
use tokio::sync::Notify;
use wasm_bindgen::JsCast as _;
use wasm_bindgen::closure::Closure;
use web_sys::MessageChannel;

/// Notified when the runtime has no ready task.
static IDLE: Notify = Notify::const_new();

thread_local! {
    static EXECUTOR: Executor = Executor::new();
}

struct Executor {
    runtime: Runtime,
    /// Queues a run behind the events that are already waiting, so that one run handles a burst of datagrams.
    /// `setTimeout` would add up to 4 ms, and is throttled in hidden tabs.
    channel: MessageChannel,
    is_scheduled: Cell<bool>,
    _on_message: Closure<dyn Fn()>,
}

impl Executor {
    fn new() -> Self {
        let runtime = Builder::new_current_thread().on_thread_park(|| IDLE.notify_waiters()).build();
        let runtime = runtime.expect("a runtime without drivers needs nothing from the host");
        let channel = MessageChannel::new().expect("browsers and Node.js have MessageChannel");
        let on_message = Closure::<dyn Fn()>::new(|| EXECUTOR.with(Self::run));
        channel.port1().set_onmessage(Some(on_message.as_ref().unchecked_ref()));
        Self { runtime, channel, is_scheduled: Cell::new(false), _on_message: on_message }
    }

    fn run(&self) {
        self.runtime.block_on(IDLE.notified());
        self.is_scheduled.set(false);
    }
}

/// Starts a task from a JavaScript callback. The task can use `tokio::spawn` for further ones.
///
/// Values that wake tasks, such as the handles of a mesh, must be used and dropped only inside tasks.
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    EXECUTOR.with(|executor| executor.runtime.spawn(task));
    schedule();
}

/// Makes the ready tasks run after the current JavaScript callback.
pub(super) fn schedule() {
    EXECUTOR.with(|executor| {
        if !executor.is_scheduled.replace(true) {
            // Only a value that cannot be cloned makes this fail.
            let _ = executor.channel.port2().post_message(&wasm_bindgen::JsValue::NULL);
        }
    });
}
