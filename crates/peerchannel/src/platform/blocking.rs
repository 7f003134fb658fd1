//! Helpers that move file I/O and other blocking work off the async executor.

/// Runs blocking work on tokio's blocking thread pool.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, std::io::Error> {
    peerchannel_runtime::spawn_blocking(work).await.map_err(std::io::Error::other)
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
