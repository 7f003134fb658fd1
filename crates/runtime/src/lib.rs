//! The platform layer of Peer Channel: everything that differs between an operating system and a browser.
//!
//! Tasks, channels and `select!` are tokio's on both platforms. A browser has no threads, sockets or system
//! clock, so other crates take these items from here:
//!
//! | Item | Natively | On wasm32 |
//! |---|---|---|
//! | [`time`] | tokio and `std` | `performance.now`, `Date.now` and `setTimeout` |
//! | [`spawn_blocking`] | tokio's thread pool | an ordinary task |
//! | [`interfaces`], [`HAS_UDP`], [`HAS_FILES`] | the machine's | none |
//! | `spawn`, `WebSocket` | | the entry point from JavaScript, and the browser's socket |
//!
//! The native items are re-exports, so they follow `tokio::time::pause`.
//!
//! ```
//! use std::time::Duration;
//!
//! use peerchannel_runtime::time::timeout;
//!
//! # let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
//! # runtime.block_on(async {
//! let never = std::future::pending::<()>();
//! assert!(timeout(Duration::from_millis(1), never).await.is_err());
//! # });
//! # Ok::<(), std::io::Error>(())
//! ```

#[cfg_attr(not(target_family = "wasm"), path = "native.rs")]
#[cfg_attr(target_family = "wasm", path = "web/mod.rs")]
mod host;

use std::net::IpAddr;

pub use self::host::*;

/// One address of a network interface.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Interface {
    /// The interface's name, such as `eth0`.
    pub name: String,
    /// The address.
    pub ip: IpAddr,
    /// The mask of the address's subnet.
    pub netmask: IpAddr,
    /// The index of the interface, which is the scope id of its link-local addresses.
    pub index: Option<u32>,
    /// Whether the interface is operational.
    pub is_up: bool,
}
