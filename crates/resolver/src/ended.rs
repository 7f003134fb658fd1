//! Error reporting for resolver tasks that ended without returning a result.
//!
//! Such a task either panicked, or was cancelled because its runtime shut down while a caller was still
//! waiting. A panic is a bug. A cancellation is normal when `main` returns early, and is not logged as an
//! error.

use tokio::task::JoinError;

use crate::resolver::ResolverError;

/// Converts a task's `JoinError` to a `ResolverError`. If the task panicked, also logs an error, because the
/// `ResolverError` omits the details of the panic.
pub(crate) fn without_result(what: &'static str, error: &JoinError) -> ResolverError {
    let reason = if error.is_panic() {
        tracing::error!(%error, what, "a task panicked");
        "an internal error, see the log"
    } else {
        tracing::debug!(what, "a task was cancelled: its runtime is shut down");
        "the program is shutting down"
    };
    ResolverError::Machine { reason: reason.to_owned() }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::fmt::Debug;
    use std::pin::pin;
    use std::sync::{Arc, Mutex};
    use std::task::{Context, Poll, Waker};

    use tracing::field::{Field, Visit};
    use tracing::{Event, Level, Metadata, Subscriber, span};

    use super::*;

    /// A subscriber that collects error-level log events.
    #[derive(Clone, Default)]
    struct Errors(Arc<Mutex<Vec<String>>>);

    impl Subscriber for Errors {
        fn enabled(&self, metadata: &Metadata<'_>) -> bool {
            *metadata.level() == Level::ERROR
        }
        fn event(&self, event: &Event<'_>) {
            let mut text = Text::default();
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

    #[derive(Default)]
    struct Text(String);

    impl Visit for Text {
        fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
            self.0 += &format!("{field}={value:?} ");
        }
    }

    /// Runs `future`, but has it spawn its tasks on a runtime that shuts down before they run. Returns the
    /// future's output and the error messages that were logged.
    pub(crate) fn outlive_the_runtime<T>(future: impl Future<Output = T>) -> (T, Vec<String>) {
        let errors = Errors::default();
        let ended = tracing::subscriber::with_default(errors.clone(), || {
            let mut future = pin!(future);
            let mut context = Context::from_waker(Waker::noop());
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let inside = runtime.enter();
            assert!(future.as_mut().poll(&mut context).is_pending(), "its tasks have not run");
            drop(inside);
            drop(runtime);
            let mut polls = (0..100).map(|_| future.as_mut().poll(&mut context));
            polls.find_map(|poll| if let Poll::Ready(ended) = poll { Some(ended) } else { None })
        });
        let errors = errors.0.lock().unwrap().clone();
        (ended.expect("it ends without its runtime"), errors)
    }

    #[tokio::test]
    async fn panicked_task_is_logged_as_an_error_but_a_cancelled_one_is_not() {
        let panicked = tokio::spawn(async { panic!("scripted") }).await.unwrap_err();
        let cancelled = {
            let task = tokio::spawn(std::future::pending::<()>());
            task.abort();
            task.await.unwrap_err()
        };
        let errors = Errors::default();
        tracing::subscriber::with_default(errors.clone(), || {
            let error = without_result("a test", &cancelled).to_string();
            assert!(error.contains("the program is shutting down"), "{error}");
            assert!(errors.0.lock().unwrap().is_empty());
            let error = without_result("a test", &panicked).to_string();
            assert!(error.contains("see the log"), "{error}");
            assert!(errors.0.lock().unwrap()[0].contains("scripted"));
        });
    }
}
