//! Everything that can wake a driver.

use std::net::SocketAddr;
use std::time::Duration;

use peerchannel_mesh::{Candidate, DialFailure, DialId, Lane, LinkId, LinkLoss};
use peerchannel_transport::{ControlStream, InFlight, Link, LinkReader};
use peerchannel_wire::{ControlFrame, DataFrame, Epoch, Features, NodeId};

use crate::driver::command::Command;
use crate::net::pool::Use;

/// Why the driver woke up.
pub(crate) enum Wake {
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
    /// The machine's network changed.
    NetworkChanged,
    /// The files with certificates changed.
    CertificatesChanged,
    /// Somebody subscribed.
    InterestChanged,
    /// A lossless subscription fell behind or has room again.
    CatchUp,
    /// Signature work waits.
    Jobs,
    /// The core's deadline, or the end of a leave.
    Deadline,
}

/// What others put into the driver's inbox.
pub(crate) enum Arrival {
    /// A peer was admitted.
    Opened(Box<Opened>),
    /// Something happened on a link.
    Link { link: LinkId, event: LinkEvent },
}

/// An event on a link. Frames come with the transport's permit, which bounds the bytes in the
/// inbox: it is dropped when the core has the frames.
pub(crate) enum LinkEvent {
    Control {
        frames: Vec<ControlFrame>,
        permit: InFlight,
    },
    Data {
        frames: Vec<DataFrame>,
        permit: InFlight,
    },
    Volatile(Box<DataFrame>),
    LaneFinished,
    Drained(peerchannel_transport::Lane),
    /// The link is over.
    Closed(LinkLoss),
}

/// An admitted control stream, made a link.
pub(crate) struct Opened {
    pub(crate) dial: Option<DialId>,
    pub(crate) link: Link,
    pub(crate) reader: LinkReader,
    pub(crate) peer: NodeId,
    pub(crate) address: SocketAddr,
    pub(crate) rtt: Duration,
    pub(crate) features: Features,
    pub(crate) usage: Use,
}

impl Opened {
    pub(crate) fn new(dial: Option<DialId>, control: ControlStream, features: Features, usage: Use) -> Self {
        let connection = control.connection();
        let (peer, address, rtt) = (connection.peer(), connection.remote_address(), connection.rtt());
        let (link, reader) = control.into_link();
        Self { dial, link, reader, peer, address, rtt, features, usage }
    }
}

/// What a task of the driver is for, to tell the core should it end without a result.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Purpose {
    Dial(DialId),
    Resolve,
    Read(LinkId),
    KeepAnchors,
    StoreEpoch,
    AskForPassword(NodeId),
}

/// How a task of the driver ended.
pub(crate) enum Done {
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
    EpochStored(Epoch),
    /// Whether a neighbor has the new password.
    AskedForPassword {
        node: NodeId,
        proven: bool,
    },
}

/// The core's name for a lane of the transport.
pub(crate) const fn core_lane(lane: peerchannel_transport::Lane) -> Lane {
    match lane {
        peerchannel_transport::Lane::Control => Lane::Control,
        peerchannel_transport::Lane::Interactive => Lane::Data,
        peerchannel_transport::Lane::Bulk => Lane::Bulk,
    }
}

/// The core's name for a place a resolver found.
pub(crate) fn candidate(found: peerchannel_resolver::Found) -> Candidate {
    Candidate { node: found.node, addresses: found.addresses }
}
