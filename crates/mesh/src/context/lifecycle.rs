//! Lifecycle phases of the local node. Components read them, and only `node` advances them.

/// How far leaving has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Leaving {
    No,
    /// Messages wait for a custodian.
    Committing(Handoff),
    /// The farewells are on their way.
    Closing,
    Done,
}

/// How long a leaving node tries to hand off the messages in its custody.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Handoff {
    /// Not once it knows of no member that stays.
    WhileOthersStay,
    UntilTimeout,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Suspension {
    Active,
    /// The record that says so is being signed, or nobody is there yet to hear it.
    Pausing,
    Suspended,
}
