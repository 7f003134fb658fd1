//! The platform layer in a browser or in Node.js.

mod executor;
pub mod time;
mod websocket;

use std::io;

use tokio::task::JoinHandle;

pub use self::executor::spawn;
pub use self::websocket::WebSocket;
use crate::Interface;

/// Whether a node can send and receive UDP datagrams.
pub const HAS_UDP: bool = false;

/// Whether there is a file system. Code that tests this is left out of a page's download.
pub const HAS_FILES: bool = false;

/// Returns no interfaces, since a page cannot list them.
///
/// # Errors
/// Never fails.
pub const fn interfaces() -> io::Result<Vec<Interface>> {
    Ok(Vec::new())
}

/// Runs `work` as an ordinary task, which blocks all other tasks until it returns.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(async move { work() })
}
