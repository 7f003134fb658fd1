//! Public methods of `Node` for sending a direct message or opening a byte stream to one member.

use bytes::Bytes;
use peerchannel_wire::NodeId;

use crate::direct::direct_env;
use crate::input::Candidate;
use crate::node::Node;
use crate::output::DirectError;
use crate::time::Time;

impl Node {
    /// Sends a message to one member. [`Event::DirectDone`](crate::Event::DirectDone) with the returned token
    /// reports whether the member's node acknowledged it.
    ///
    /// # Errors
    /// Returns [`DirectError`] if the message is rejected. Nothing is sent.
    pub fn send_direct(&mut self, now: Time, to: NodeId, payload: Bytes) -> Result<u64, DirectError> {
        self.become_listed(now);
        let result = self.direct.send_direct(&mut direct_env!(self), now, to, payload);
        self.dispatch(now);
        result
    }

    /// Asks other members to introduce this node to `member`, so that the two can establish a link. Use this
    /// method if [`way_for_stream`](Self::way_for_stream) returns no address, or only unreachable ones.
    ///
    /// Returns a token, or `None` if a link already exists. [`Event::DirectDone`](crate::Event::DirectDone)
    /// with that token reports when the link is up.
    ///
    /// # Errors
    /// Returns [`DirectError`] if no introduction is possible.
    pub fn approach(&mut self, now: Time, member: NodeId) -> Result<Option<u64>, DirectError> {
        self.note_contacting(now, member);
        let result = self.direct.approach(&mut direct_env!(self), now, member);
        self.dispatch(now);
        result
    }

    /// Returns the node id and addresses to dial in order to open a byte stream to `member`. If this node has
    /// a direct link to the member, the call also restarts that link's idle timeout.
    ///
    /// # Errors
    /// Returns [`DirectError`] if the member cannot be dialed.
    pub fn way_for_stream(&mut self, now: Time, member: NodeId) -> Result<Candidate, DirectError> {
        self.note_contacting(now, member);
        let result = self.direct.way_for_stream(&mut direct_env!(self), now, member);
        self.dispatch(now);
        result
    }
}
