//! The events that report transfers to the application.

use std::path::PathBuf;

use peerchannel::NodeId;

use crate::info::{Info, ObjectId};

/// An event in the transfer of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ContentEvent {
    /// A member offered an object, and this node has started to fetch it.
    Offered {
        /// The object.
        info: Info,
        /// The member that offered it.
        by: NodeId,
    },
    /// A download made progress. Reported at most twice per second.
    Progress {
        /// The object.
        info: Info,
        /// Number of bytes received so far.
        here: u64,
    },
    /// An object was downloaded completely and verified.
    Received {
        /// The object.
        info: Info,
        /// The path of the stored file or folder.
        path: PathBuf,
    },
    /// A download failed or was refused, or an offer of this node was withdrawn after an error.
    Failed {
        /// The object.
        info: Info,
        /// A human-readable description of the cause.
        why: String,
    },
    /// A member has started to fetch an object that this node offers.
    Fetches {
        /// The object.
        id: ObjectId,
        /// The member.
        member: NodeId,
    },
    /// A member has the complete content of an object that this node offers.
    ///
    /// The next event for that member is normally [`Delivered`](Self::Delivered). If the member has stored
    /// the content only under a different file name, the next event is [`Declined`](Self::Declined) instead.
    Has {
        /// The object.
        id: ObjectId,
        /// The member.
        member: NodeId,
    },
    /// A member has stored a file that this node offers. [`Has`](Self::Has) names only the content, whereas
    /// this event names the file, so it distinguishes files with identical content.
    Delivered {
        /// The file.
        info: Info,
        /// The member.
        member: NodeId,
    },
    /// A member has declined an object that this node offers. The member may reconsider after it restarts or
    /// receives a new offer.
    Declined {
        /// The file or folder.
        info: Info,
        /// The member.
        member: NodeId,
        /// A human-readable description of the cause.
        why: String,
    },
    /// A transfer to or from this node has made no progress for several seconds. It is still retried.
    Stalled {
        /// The object.
        info: Info,
        /// A human-readable description of the cause.
        why: String,
    },
    /// The upload of an object that this node offers made progress. Reported at most twice per second.
    Uploaded {
        /// The object.
        info: Info,
        /// Total bytes sent to all members, which may exceed the object's size.
        bytes: u64,
    },
    /// An offer was declined or its download ended, because a newer version of its name exists. Reported only
    /// with [`ContentOptions::replace`](crate::ContentOptions::replace).
    Superseded {
        /// The older version.
        info: Info,
    },
    /// A member knows a newer version of a name that this node offers, so waiting for it is useless. A
    /// [`Declined`](Self::Declined) event follows.
    Outdated {
        /// The version that this node offers.
        info: Info,
        /// The member.
        member: NodeId,
    },
}
