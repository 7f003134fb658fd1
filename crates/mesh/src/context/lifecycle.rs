//! Lifecycle phases of the local node. Components read them, and only `node` advances them.

/// The progress of leaving the mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Leaving {
    No,
    /// The node is waiting for another member to take custody of its messages.
    Committing(Handoff),
    /// The links are being closed.
    Closing,
    Done,
}

/// How long a leaving node tries to hand over the messages that it is responsible for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Handoff {
    /// Until the timeout, or until no known member remains in the mesh.
    WhileOthersStay,
    UntilTimeout,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Suspension {
    Active,
    /// The node is about to suspend. The member record that announces this is still being signed, or there is
    /// no neighbor to send it to.
    Pausing,
    Suspended,
}
