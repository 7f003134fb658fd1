//! The public methods for direct messages and streams to one member.

use bytes::Bytes;
use peerchannel_wire::NodeId;

use crate::direct::direct_env;
use crate::input::Candidate;
use crate::node::Node;
use crate::output::DirectError;
use crate::time::Time;

impl Node {
    /// Sends a message to one member. [`Event::DirectDone`](crate::Event::DirectDone) with the returned
    /// token tells whether the member's node acknowledged it.
    ///
    /// # Errors
    /// [`DirectError`]; nothing was sent then.
    pub fn send_direct(&mut self, now: Time, to: NodeId, payload: Bytes) -> Result<u64, DirectError> {
        let result = self.direct.send_direct(&mut direct_env!(self), now, to, payload);
        self.dispatch(now);
        result
    }

    /// Has a member that does not answer where [`way_for_stream`](Self::way_for_stream) leads, or leads
    /// nowhere, brought together with this node by others.
    /// [`Event::DirectDone`](crate::Event::DirectDone) with the returned token tells when there is a
    /// link; `None`: there is one.
    ///
    /// # Errors
    /// [`DirectError`]: nobody can.
    pub fn approach(&mut self, now: Time, member: NodeId) -> Result<Option<u64>, DirectError> {
        let result = self.direct.approach(&mut direct_env!(self), now, member);
        self.dispatch(now);
        result
    }

    /// Where one member can be reached, for a stream of the application's own. A link that was made for
    /// direct messages lives on for it.
    ///
    /// # Errors
    /// [`DirectError`]: nobody needs to be asked.
    pub fn way_for_stream(&mut self, now: Time, member: NodeId) -> Result<Candidate, DirectError> {
        let result = self.direct.way_for_stream(&mut direct_env!(self), now, member);
        self.dispatch(now);
        result
    }
}
