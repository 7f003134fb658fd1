//! The systems that are compared, by name.

use crate::contender::Result;
use crate::contender::nats::Nats;
use crate::contender::ours::Ours;
use crate::contender::raw::{FAN_OUT, Raw};
use crate::figures::Figures;
use crate::workload::{Job, Workload, run};

/// This library's default settings, in an open mesh.
const OURS: Ours = Ours { signed: true, password: false, complete: false };

/// A benchmarked system with its settings. Each has one column in the results table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum System {
    Raw,
    Ours,
    Unsigned,
    Password,
    Iroh,
    Gossipsub,
    Zenoh,
    Nats,
}

impl System {
    /// All systems, in table order.
    pub(crate) const ALL: [Self; 8] = [
        Self::Raw,
        Self::Ours,
        Self::Unsigned,
        Self::Password,
        Self::Iroh,
        Self::Gossipsub,
        Self::Zenoh,
        Self::Nats,
    ];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Raw => "raw",
            Self::Ours => "ours",
            Self::Unsigned => "unsigned",
            Self::Password => "password",
            Self::Iroh => "iroh",
            Self::Gossipsub => "gossipsub",
            Self::Zenoh => "zenoh",
            Self::Nats => "nats",
        }
    }

    /// Returns whether the system is a configuration of this library.
    pub(crate) const fn is_ours(self) -> bool {
        matches!(self, Self::Ours | Self::Unsigned | Self::Password)
    }

    /// Returns whether the system is compiled into this program.
    pub(crate) const fn is_built(self) -> bool {
        match self {
            Self::Raw | Self::Ours | Self::Unsigned | Self::Password | Self::Nats => true,
            Self::Iroh => cfg!(feature = "iroh"),
            Self::Gossipsub => cfg!(feature = "gossipsub"),
            Self::Zenoh => cfg!(feature = "zenoh"),
        }
    }

    /// Returns whether the system supports the workload and would yield a meaningful result.
    pub(crate) const fn takes_part(self, workload: Workload, nodes: usize) -> bool {
        match (workload, self) {
            // The other systems do not report what a slow reader loses.
            (Workload::Slow, _) => matches!(self, Self::Ours | Self::Unsigned),
            // The other systems choose their own neighbors.
            (Workload::Fan, _) => matches!(self, Self::Raw | Self::Ours | Self::Unsigned),
            (Workload::Neighbors, _) => matches!(self, Self::Raw | Self::Ours),
            (Workload::Member | Workload::Reader | Workload::Uplink, _) => {
                matches!(self, Self::Ours | Self::Zenoh | Self::Nats)
            }
            (_, system) => system.can(workload, nodes),
        }
    }

    const fn can(self, workload: Workload, nodes: usize) -> bool {
        match self {
            // A static tree cannot repair itself.
            Self::Raw => !matches!(workload, Workload::Kill),
            Self::Ours | Self::Iroh | Self::Gossipsub => true,
            // While joining or idle, a node signs only its member record.
            Self::Unsigned => !matches!(workload, Workload::Join | Workload::Idle),
            // A password only adds cost at the join, where key stretching takes each node 0.2 s of a core.
            // With more nodes than cores, that would dominate the result.
            Self::Password => matches!(workload, Workload::Join) && nodes <= 10,
            // Each node links to every other: fifty take seconds to come up, a hundred have four times the links.
            Self::Zenoh => nodes <= 50,
            // Its server is another process, whose CPU time and memory are not measured.
            Self::Nats => false,
        }
    }

    /// Runs one benchmark job with this system, in the current process.
    pub(crate) async fn run(self, job: Job) -> Result<Figures> {
        match self {
            Self::Raw => {
                let fan_out = match job.workload {
                    Workload::Fan => Some(job.nodes - 1),
                    Workload::Neighbors => None,
                    _ => Some(FAN_OUT),
                };
                run(Raw { fan_out }, job).await
            }
            Self::Ours => run(Ours { complete: job.workload == Workload::Neighbors, ..OURS }, job).await,
            Self::Unsigned => run(Ours { signed: false, ..OURS }, job).await,
            Self::Password => run(Ours { password: true, ..OURS }, job).await,
            Self::Nats => run(Nats, job).await,
            #[cfg(feature = "iroh")]
            Self::Iroh => run(crate::contender::iroh::Iroh, job).await,
            #[cfg(feature = "gossipsub")]
            Self::Gossipsub => run(crate::contender::gossipsub::Gossipsub, job).await,
            #[cfg(feature = "zenoh")]
            Self::Zenoh => run(crate::contender::zenoh::Zenoh, job).await,
            #[cfg(not(all(feature = "iroh", feature = "gossipsub", feature = "zenoh")))]
            _ => Err(format!("{} is not built in", self.name()).into()),
        }
    }
}
