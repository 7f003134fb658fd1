//! Shows a Peer Channel mesh: as a live web page, or as a snapshot for scripts.
//!
//! A mesh has no broker to ask, so this crate joins as a member and polls the
//! [diagnostics](peerchannel::Mesh::inspect) of the others. [`Topology::of`] does that once, and
//! [`Dashboard`] every second. `peerchannel topology` and `peerchannel dashboard` are thin wrappers.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> peerchannel::Result<()> {
//! use std::time::Duration;
//!
//! use peerchannel::{Mesh, Role};
//! use peerchannel_dashboard::{Dashboard, Topology};
//!
//! let join = Mesh::join("kitchen").open().role(Role::Transient).echo(true);
//! # let join = join.resolver("none").listen(([127, 0, 0, 1], 0).into());
//! let mesh = join.await?;
//! let topology = Topology::of(&mesh, Duration::from_secs(10)).await?;
//! assert_eq!(topology.observer, mesh.node_id());
//!
//! let dashboard = Dashboard::bind(0).await?;
//! println!("{}", dashboard.url());
//! # mesh.leave().await;
//! dashboard.serve(mesh).await; // until the mesh is left
//! # Ok(())
//! # }
//! ```
//!
//! Everything shown comes from other members and is untrusted: a member can lie in its report, and
//! its texts are never interpreted as markup.

mod archive;
mod topology;

mod clock;
mod dot;
mod inventory;
mod poll;
mod readings;
mod survey;

mod groups;
mod history;
mod journal;
mod monitor;
mod mqtt;
mod traffic;

mod assets;
mod connections;
mod failure;
mod guard;
mod public_url;
mod roster;
mod server;

pub use archive::{Archive, ArchiveProblem, ArchiveReport, ArchiveRule};
pub use public_url::{PublicUrl, PublicUrlError};
pub use server::{Dashboard, DemoAction, DemoRequest};
pub use topology::{Counters, Link, Member, MemberState, Rates, ReportState, Topology};
