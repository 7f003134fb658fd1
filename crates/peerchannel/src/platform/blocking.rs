//! Helpers that move file I/O and other blocking work off the async executor.

use std::any::Any;

/// Work of any kind. With one type for all, tokio's task code is compiled once.
type Work = Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>;

/// Runs blocking work on tokio's blocking thread pool.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, std::io::Error> {
    let work: Work = Box::new(|| Box::new(work()));
    let result = peerchannel_runtime::spawn_blocking(work).await.map_err(std::io::Error::other)?;
    Ok(*result.downcast().expect("the work returned a `T`"))
}

/// Like [`blocking`], but stays on the executor if the work cannot block. That keeps simulations deterministic.
pub(crate) async fn blocking_if<T: Send + 'static>(
    may_block: bool,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, std::io::Error> {
    if may_block {
        return blocking(work).await;
    }
    tokio::task::yield_now().await;
    Ok(work())
}
