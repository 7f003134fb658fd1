//! The interface between broadcast and the rest of the node: the lower-layer components that broadcast uses,
//! and the events that it reports to the `node` module.

use peerchannel_wire::{ChannelName, Flood, NodeId, Position, StreamId};

use crate::context::Context;
use crate::input::LinkId;
use crate::links::Links;
use crate::membership::Membership;
use crate::policy::Policy;
use crate::store::Store;

/// The lower-layer components that the broadcast component borrows for the duration of one call.
pub(crate) struct Env<'a> {
    pub(crate) cx: &'a mut Context,
    pub(crate) links: &'a Links,
    pub(crate) store: &'a mut Store,
    pub(crate) membership: &'a Membership,
    pub(crate) policy: &'a mut Policy,
}

/// Builds an [`Env`] by borrowing the fields of the same names from the given struct.
macro_rules! broadcast_env {
    ($owner:expr) => {
        $crate::broadcast::env::Env {
            cx: &mut $owner.cx,
            links: &$owner.links,
            store: &mut $owner.store,
            membership: &$owner.membership,
            policy: &mut $owner.policy,
        }
    };
}

pub(crate) use broadcast_env;

/// An event of the broadcast component. The `node` module routes it to the other components.
#[derive(Debug)]
pub(crate) enum BroadcastEvent {
    /// Messages of a stream were delivered or reported as lost, and must be acknowledged.
    Advanced(StreamId),
    /// A stream's position advanced although no message was delivered. This node may now be able to answer a
    /// pending roll call (a publisher's request for acknowledgements).
    PositionMoved(StreamId),
    /// A neighbor's digest lists these positions in this node's own streams.
    Acknowledged { link: LinkId, positions: Vec<Position> },
    /// A swarmed batch of one of this node's channels has left the queue, so the next can be signed.
    Seeded(ChannelName),
    /// This node is sending a digest on the link, so a ping sent now can share the same packet.
    DigestSent(LinkId),
    /// This node is waiting for a baseline that none of its current neighbors can provide, for example
    /// because they are joining too.
    BaselineWanted,
    /// The wait for a baseline is over. `from` is the link that delivered it, or `None` if the wait timed
    /// out.
    BaselineComplete { from: Option<LinkId> },
    /// This selective node has begun or stopped to follow and forward every channel.
    ForwardingChanged,
    /// The timelines for this node's selection of channels have arrived.
    SelectionAnswered,
    /// A neighbor has changed its selection of channels. `widens` is set if it has added any.
    NeighborSelected { link: LinkId, widens: bool },
    /// A neighbor forwarded messages that their publisher sent in an epoch that has since ended.
    StaleStream { link: LinkId, stream: StreamId },
    /// A neighbor forwarded messages of a publisher whose certificate is not known.
    UnknownPublisher { link: LinkId, origin: NodeId },
    /// A neighbor withholds messages, and its link must be closed.
    Unresponsive { link: LinkId, peer: NodeId },
    /// A chunk of a large history message has arrived.
    HistoryChunk(StreamId),
    /// A chunked message that was pulled as history is complete.
    HistoryBatch { link: LinkId, flood: Flood },
}

/// Test fixtures that all broadcast subcomponents share.
#[cfg(test)]
pub(crate) mod tests {
    use std::num::NonZeroU32;
    use std::sync::Arc;

    use peerchannel_wire::{ChannelName, ControlFrame, Route, Sequence, UnsignedBatch};

    use super::*;
    use crate::output::Output;
    use crate::time::Time;

    /// The components that an [`Env`] borrows, with three neighbors on links 1 to 3.
    pub(crate) struct Lower {
        pub(crate) cx: Context,
        pub(crate) links: Links,
        pub(crate) store: Store,
        pub(crate) membership: Membership,
        pub(crate) policy: Policy,
    }

    impl Lower {
        pub(crate) fn new() -> Self {
            let (mut cx, mut links) = (Context::for_tests(), Links::default());
            Arc::make_mut(&mut cx.config).origin_auth = false;
            for n in 1..=3 {
                links.add_neighbor(&mut cx, n);
            }
            cx.outputs.by_ref().for_each(drop);
            let membership = Membership::new(&cx, NonZeroU32::MIN);
            Self { cx, links, store: Store::new(1 << 20), membership, policy: Policy::new(Time::ZERO) }
        }

        pub(crate) fn env(&mut self) -> Env<'_> {
            broadcast_env!(self)
        }

        /// Returns a stream of node `origin`. Nodes 1 to 3 are the neighbors.
        pub(crate) fn stream(&self, origin: u8) -> StreamId {
            let own = self.cx.own_stream(&ChannelName::new("c").unwrap());
            StreamId { origin: NodeId::from_bytes([origin; 32]), ..own }
        }

        /// Removes all pending outputs, and returns the control frames among them, each with the number of
        /// its link.
        pub(crate) fn control_frames(&mut self) -> Vec<(u64, ControlFrame)> {
            let control = |output| match output {
                Output::Control { link, frame } => Some((link.0, frame)),
                _ => None,
            };
            self.cx.outputs.by_ref().filter_map(control).collect()
        }

        /// Removes all pending outputs, and returns the number of the link on which each data frame among
        /// them was sent.
        pub(crate) fn data_links(&mut self) -> Vec<u64> {
            let data = |output| match output {
                Output::Data { link, .. } => Some(link.0),
                _ => None,
            };
            self.cx.outputs.by_ref().filter_map(data).collect()
        }

        /// Removes all pending outputs, and returns the sequence numbers of the messages that they deliver to
        /// the application.
        pub(crate) fn delivered(&mut self) -> Vec<u64> {
            let delivered = |output| match output {
                Output::Deliver(delivery) => Some(delivery.sequence.get()),
                _ => None,
            };
            self.cx.outputs.by_ref().filter_map(delivered).collect()
        }
    }

    pub(crate) fn seq(n: u64) -> Sequence {
        Sequence::new(n).unwrap()
    }

    /// Returns an unsigned batch with one message of `bytes` bytes, one hop from its publisher.
    pub(crate) fn flood(stream: &StreamId, sequence: u64, bytes: usize, route: Route) -> Flood {
        let batch = UnsignedBatch::new(seq(sequence), 0, vec![vec![7; bytes].into()]).unwrap().sign(None);
        Flood { stream: stream.clone(), hops: 1, route, batch: Arc::new(batch) }
    }
}
