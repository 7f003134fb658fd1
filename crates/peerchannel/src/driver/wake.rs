//! Everything that can wake a driver.

use std::net::SocketAddr;

use peerchannel_mesh::{Candidate, DialFailure, DialId, Lane, LinkId};
use peerchannel_wire::{Epoch, NodeId};

use super::command::Command;
use super::signals::{Signal, Signals};
use crate::net::{Arrival, Opened};

/// Why the driver woke up.
pub(super) enum Wake {
    /// A handle wants something.
    Command(Command),
    /// The last handle was dropped.
    Abandoned,
    /// A peer was admitted, or something happened on a link.
    Arrival(Arrival),
    /// A handle has published: the core has orders.
    Published,
    /// One of the driver's tasks ended.
    Done(Result<(tokio::task::Id, Done), tokio::task::JoinError>),
    /// A task of a resolver ended.
    RegistrarDone,

    /// Signature work waits.
    Jobs,
    /// The core's deadline, or the end of a leave.
    Deadline,
}

/// What a task of the driver is for, to tell the core should it end without a result.
#[derive(Debug, Clone, Copy)]
pub(super) enum Purpose {
    Dial(DialId),
    Resolve,
    Read(LinkId),
    KeepAnchors,
    StoreEpoch,
    AskForPassword(NodeId),
    Signals,
    /// A replay, or a task of the store.
    Background,
}

/// How a task of the driver ended.
pub(super) enum Done {
    Dialed(Box<Opened>),
    DialFailed {
        dial: DialId,
        address: Option<SocketAddr>,
        failure: DialFailure,
    },
    Resolved(Vec<Candidate>),
    /// What it had to say is in the inbox.
    Read,
    AnchorsKept,
    Background,
    Signaled(Signal, Box<Signals>),
    EpochStored(Epoch),
    /// Whether a neighbor has the new password.
    AskedForPassword {
        node: NodeId,
        proven: bool,
    },
}

/// The core's name for a lane of the transport.
pub(super) const fn core_lane(lane: peerchannel_transport::Lane) -> Lane {
    match lane {
        peerchannel_transport::Lane::Control => Lane::Control,
        peerchannel_transport::Lane::Interactive => Lane::Data,
        peerchannel_transport::Lane::Bulk => Lane::Bulk,
    }
}
