//! The recovery code paths that the simulation tests must reach. Requiring them shows that the passing tests
//! really exercise recovery.

use std::collections::BTreeSet;

use crate::outcome::Outcome;

/// The names of the recovery code paths that this crate's tests must reach. A run counts the
/// paths that it reaches in [`Outcome::sometimes`].
pub const RECOVERY_BRANCHES: &[&str] = &[
    "a link timed out",
    "a link was reset by a restarted process",
    "a lost packet was sent again",
    "a message arrived by pull",
    "a neighbor said goodbye",
    "a node asked for what it missed",
    "a node noticed that it had stood still",
    "a node with neighbors asked the resolver again",
    "a suspect was found alive",
    "an isolated node asked the resolver again",
    "asked a neighbor about a suspect",
    "asked to be let in urgently",
    "core: a member of the past became a neighbor",
    "core: a suspect spoke for itself",
    "core: a suspect was vouched for",
    "core: a trial brought nothing",
    "core: became more patient",
    "core: began a shuffle",
    "core: checked a member without a link to it",
    "core: compared tables that differed",
    "core: a member that was checked did not answer",
    "core: cut a link from a tree",
    "core: dialed a member of the past",
    "core: gave up a neighbor that did not answer after a pause",
    "core: doubted what a neighbor said of a member",
    "core: probed a tree",
    "core: pruned",
    "core: refused a trial",
    "core: refused by quota",
    "core: refused for want of room",
    "core: refuted its own failure",
    "core: reported a member as failed",
    "core: retried in isolation",
    "core: rotated",
    "core: suspected a split",
    "core: swapped",
    "core: took another parent in a tree",
    "core: woke up",
    "dial: no answer",
    "dial: of another mesh",
    "heard that a member left",
];

/// Returns the entries of [`RECOVERY_BRANCHES`] that none of `outcomes` reached.
pub fn unreached<'a>(outcomes: impl IntoIterator<Item = &'a Outcome>) -> Vec<&'static str> {
    let reached: BTreeSet<&str> =
        outcomes.into_iter().flat_map(|outcome| outcome.sometimes.keys().map(String::as_str)).collect();
    RECOVERY_BRANCHES.iter().copied().filter(|branch| !reached.contains(branch)).collect()
}
