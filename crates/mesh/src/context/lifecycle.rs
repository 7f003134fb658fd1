//! Lifecycle phases of the local node. Components read them, and only `node` advances them.

/// The progress of leaving the mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Leaving {
    No,
    /// Messages wait for a custodian.
    Committing(Handoff),
    /// The links are being closed.
    Closing,
    Done,
}

/// How long a leaving node tries to hand off the messages in its custody.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Handoff {
    /// Until the timeout, or until no known member remains in the mesh.
    WhileOthersStay,
    UntilTimeout,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Suspension {
    Active,
    /// The record that announces the suspension is being signed, or has no neighbor to go to yet.
    Pausing,
    Suspended,
}
