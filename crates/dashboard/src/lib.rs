//! Shows a Peer Channel mesh: as a live web page, or as a snapshot for scripts.
//!
//! A mesh has no broker to ask, so this crate joins as a member and polls the
//! [diagnostics](peerchannel::Mesh::inspect) of the others. [`Topology::of`] does that once, and
//! [`Dashboard`] every second. `peerchannel topology` and `peerchannel dashboard` are thin wrappers.
//!
//! ```no_run
//! # async fn example() -> peerchannel::Result<()> {
//! use peerchannel::{Mesh, Role};
//! use peerchannel_dashboard::Dashboard;
//!
//! let mesh = Mesh::join("kitchen").open().role(Role::Transient).echo(true).await?;
//! let dashboard = Dashboard::bind(0).await?;
//! println!("{}", dashboard.url());
//! dashboard.serve(mesh).await;
//! # Ok(())
//! # }
//! ```
//!
//! Everything shown comes from other members and is untrusted: a member can lie in its report, and
//! its texts are never interpreted as markup.

mod topology;

mod clock;
mod dot;
mod poll;
mod readings;
mod survey;

mod journal;
mod monitor;
mod traffic;

mod assets;
mod connections;
mod failure;
mod guard;
mod server;

pub use server::{Dashboard, DemoAction, DemoRequest};
pub use topology::{Counters, Link, Member, MemberState, Rates, ReportState, Topology};
