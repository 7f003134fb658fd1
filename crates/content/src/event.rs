//! What one is told of objects.

use std::path::PathBuf;

use peerchannel::NodeId;

use crate::info::{Info, ObjectId};

/// News of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ContentEvent {
    /// A member has an object for this node, which fetches it from now on.
    Offered {
        /// The object.
        info: Info,
        /// The member.
        by: NodeId,
    },
    /// More of it is here. Told twice a second at most.
    Progress {
        /// The object.
        info: Info,
        /// Bytes that are here.
        here: u64,
    },
    /// All of it is here and verified.
    Received {
        /// The object.
        info: Info,
        /// Its file or folder.
        path: PathBuf,
    },
    /// It will not be fetched; or, of what this node offered: it is offered no longer.
    Failed {
        /// The object.
        info: Info,
        /// What went wrong, for people.
        why: String,
    },
    /// A member fetches what this node offers.
    Fetches {
        /// The object.
        id: ObjectId,
        /// The member.
        member: NodeId,
    },
    /// A member has all of what this node offers. [`Delivered`](Self::Delivered) follows, or
    /// [`Declined`](Self::Declined) if it has that content only under another name.
    Has {
        /// The object.
        id: ObjectId,
        /// The member.
        member: NodeId,
    },
    /// A member has stored a file that this node offers. Unlike [`Has`](Self::Has), this distinguishes
    /// files with the same content.
    Delivered {
        /// The file.
        info: Info,
        /// The member.
        member: NodeId,
    },
    /// A member will not store what this node offers, unless it restarts or gets a new offer.
    Declined {
        /// The file or folder.
        info: Info,
        /// The member.
        member: NodeId,
        /// The cause, for people.
        why: String,
    },
    /// A transfer to or from this node has made no progress for several seconds. It is still retried.
    Stalled {
        /// The object.
        info: Info,
        /// The cause, for people.
        why: String,
    },
    /// More of what this node offers has been sent. Told twice a second at most.
    Uploaded {
        /// The object.
        info: Info,
        /// Bytes sent to all members together, which may exceed its size.
        bytes: u64,
    },
}
