//! NATs, firewalls and lossy links in Linux network namespaces, and the scenarios that run in them.
//!
//! A [`Lab`] is a private Internet: nothing in it has a route to the machine's real interfaces. Its NATs are
//! the kernel's, configured with nftables. Nodes run in this process, each on a runtime whose threads have
//! entered its namespace. `cargo xtask netlab` prints the tables, and the tests run a selection.
//!
//! Needs root, iproute2 and nftables. On other systems the crate is empty.
//!
//! ```
//! # #[cfg(target_os = "linux")]
//! # fn main() -> peerchannel_netlab::Result<()> {
//! use peerchannel_netlab::{Access, Lab};
//!
//! let Ok(mut lab) = Lab::new() else { return Ok(()) }; // not root
//! let home = lab.host(Access::Home)?;
//! assert!(home.ip.is_private() && !home.router()?.ip.is_private());
//! # Ok(())
//! # }
//! # #[cfg(not(target_os = "linux"))]
//! # fn main() {}
//! ```

#![cfg(target_os = "linux")]
#![allow(clippy::missing_errors_doc, reason = "every error is a sentence about a failed scenario")]

mod discipline;
mod lab;
mod line;
mod machine;
mod member;
pub mod meshes;
pub mod pairs;
pub mod port_mapping;
mod service;
pub mod wan;

pub use discipline::Discipline;
pub use lab::{Access, Host, Lab};
pub use line::Shape;

/// A human-readable error.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// The result of a step or a scenario.
pub type Result<T> = std::result::Result<T, Error>;
