//! Cooperative scheduling for a task that publishes in a loop.

use std::future::poll_fn;
use std::task::Poll;

use tokio::runtime::Handle;
use tokio::task::coop::{consume_budget, has_budget_remaining};

/// Yields to other tasks once the caller has used up its budget.
///
/// The driver that a publisher wakes runs next on the publisher's worker, and so do the QUIC tasks that it wakes.
/// Tokio would resume the publisher only after all of them. A task that wakes itself can instead be stolen by
/// another worker, so publishing and sending run in parallel. With a single worker, that would only delay IO.
pub(crate) async fn cooperate() {
    if has_budget_remaining()
        || !Handle::try_current().is_ok_and(|runtime| runtime.metrics().num_workers() > 1)
    {
        return consume_budget().await;
    }
    let mut has_yielded = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
