//! Public methods of `Node` that update this node's member record and estimate the size of the mesh.

use std::sync::Arc;

use bytes::Bytes;
use peerchannel_wire::{MemberCertificate, MemberName, WebSocketUrl};

use crate::membership::MetadataTooLong;
use crate::node::Node;
use crate::time::Time;

impl Node {
    /// Returns whether the node is suspended.
    #[must_use]
    pub fn is_suspended(&self) -> bool {
        self.cx.is_suspended()
    }

    /// Sets the certificate in this node's record and enables certificate checks: other members' records are
    /// then verified through [`Output::VerifyMember`](crate::Output::VerifyMember). Call it right after
    /// [`new`](Self::new), and again with each renewed certificate.
    pub fn set_certificate(&mut self, now: Time, certificate: Arc<MemberCertificate>) {
        self.membership.set_certificate(&mut self.cx, now, certificate);
        self.dispatch(now);
    }

    /// Changes this node's display name. Changes within 100 ms are coalesced.
    pub fn set_name(&mut self, now: Time, name: MemberName) {
        self.membership.set_name(&mut self.cx, now, name);
        self.dispatch(now);
    }

    /// Replaces the metadata in this node's member record. The metadata may be at most 512 bytes long, and
    /// every member stores a copy.
    ///
    /// Changes within 100 ms are coalesced. Other members forward a burst of five changes at once, and then
    /// one change per second. Faster changes may therefore take seconds to propagate.
    ///
    /// # Errors
    /// Returns [`MetadataTooLong`] and leaves the metadata unchanged.
    pub fn set_metadata(&mut self, now: Time, metadata: Bytes) -> Result<(), MetadataTooLong> {
        let result = self.membership.set_metadata(&mut self.cx, now, metadata);
        self.dispatch(now);
        result
    }

    /// Advertises the URL at which this node accepts WebSockets.
    pub fn set_websocket_url(&mut self, now: Time, url: WebSocketUrl) {
        self.membership.set_websocket_url(&mut self.cx, now, url);
        self.dispatch(now);
    }

    /// Returns the number of active members, including this node unless it is suspended. The count is exact
    /// while the member table is complete. Otherwise it is estimated from a sample, to within 15 % in 95 % of
    /// cases.
    #[must_use]
    pub fn size_estimate(&self) -> usize {
        self.membership.size_estimate(&self.cx)
    }
}
