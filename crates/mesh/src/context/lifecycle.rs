//! The lifecycle phases of the local node, such as leaving and being suspended. Any component may read the
//! current phase, but only the `node` module changes it.

/// The stage that this node has reached in leaving the mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Leaving {
    No,
    /// The node is waiting for another member to take custody of its messages.
    Committing(Handoff),
    /// The links are being closed.
    Closing,
    Done,
}

/// The condition under which a leaving node stops trying to hand over its messages to a custodian.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Handoff {
    /// The leaving node stops trying to hand over its messages when the leave timeout expires. It stops
    /// earlier if it knows of no other member in the mesh.
    WhileOthersStay,
    UntilTimeout,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Suspension {
    Active,
    /// The node is about to suspend, but has not announced that yet. Either its new member record is still
    /// being signed, or it has no neighbor to send the record to.
    Pausing,
    Suspended,
}
