//! The messages that the driver of a mesh gets from admission tasks and from its links.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::{DialId, LinkId, LinkLoss};
use peerchannel_transport::{ControlStream, InFlight, Link, LinkReader};
use peerchannel_wire::{ControlFrame, DataFrame, Expulsion, Features, NodeId, Rights};

use super::peer::{Peer, rights_of};
use super::pool::Use;

/// A message in the driver's inbox.
pub(crate) enum Arrival {
    /// A peer was admitted.
    Opened(Box<Opened>),
    /// A member has refused this node, and proved that it is expelled.
    Expelled(Box<ExpulsionProof>),
    /// A link reported an event.
    Link { link: LinkId, event: LinkEvent },
}

/// What came with the refusal of this node.
pub(crate) struct ExpulsionProof {
    /// It is valid, and applies to this node.
    pub(crate) expulsion: Expulsion,
    /// An unverified entry of the keyring, with a new certificate for this member.
    pub(crate) reinstatement: Option<Bytes>,
}

/// An event on a link. Received frames hold a permit from the transport, which bounds the bytes in the inbox.
/// The driver releases the permit once it has passed the frames to the core.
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
    /// The link has closed.
    Closed(LinkLoss),
}

/// A new link, created from an admitted control stream.
pub(crate) struct Opened {
    pub(crate) dial: Option<DialId>,
    pub(crate) link: Link,
    pub(crate) reader: LinkReader,
    pub(crate) peer: NodeId,
    pub(crate) address: SocketAddr,
    pub(crate) rtt: Duration,
    pub(crate) features: Features,
    pub(crate) rights: Rights,
    pub(crate) usage: Use,
}

impl Opened {
    pub(super) fn new(dial: Option<DialId>, control: ControlStream, admitted: &Peer, usage: Use) -> Self {
        let features = admitted.features;
        let rights = rights_of(admitted.certificate.as_deref()).clone();
        let connection = control.connection();
        let peer = connection.peer();
        let address = connection.remote_address();
        let rtt = connection.rtt();
        let (link, reader) = control.into_link();
        Self { dial, link, reader, peer, address, rtt, features, rights, usage }
    }
}
