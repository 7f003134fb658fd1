//! The public methods about this node's record and the size of the mesh.

use std::sync::Arc;

use bytes::Bytes;
use peerchannel_wire::{MemberCertificate, MemberName};

use crate::membership::MetadataTooLong;
use crate::node::Node;
use crate::time::Time;

impl Node {
    /// Whether the node takes a break.
    #[must_use]
    pub fn is_suspended(&self) -> bool {
        self.cx.is_suspended()
    }

    /// Makes this a mesh with certificates: from here on this node's record has this one, and
    /// records of others are judged by [`Output::VerifyMember`](crate::Output::VerifyMember). Call it
    /// right after [`new`](Self::new), and again with a renewed certificate.
    pub fn set_certificate(&mut self, now: Time, certificate: Arc<MemberCertificate>) {
        self.membership.set_certificate(&mut self.cx, now, certificate);
        self.dispatch(now);
    }

    /// Shows another name from now on. Changes within a tenth of a second are one.
    pub fn set_name(&mut self, now: Time, name: MemberName) {
        self.membership.set_name(&mut self.cx, now, name);
        self.dispatch(now);
    }

    /// Says something of this node to all members, in place of what was said before: at most
    /// 512 bytes, which every member keeps. Changes within a tenth of a second are one; more
    /// than one a second, after the first five, may take seconds to spread.
    ///
    /// # Errors
    /// [`MetadataTooLong`], and nothing changes.
    pub fn set_metadata(&mut self, now: Time, metadata: Bytes) -> Result<(), MetadataTooLong> {
        let result = self.membership.set_metadata(&mut self.cx, now, metadata);
        self.dispatch(now);
        result
    }

    /// How many members take part, this node included unless it is suspended: counted while the
    /// table is complete, else estimated from the sample, within 15 % in nineteen of twenty cases.
    #[must_use]
    pub fn size_estimate(&self) -> usize {
        self.membership.size_estimate(&self.cx)
    }
}
