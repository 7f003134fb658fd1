//! The shortcut to a joining node's first link, which runs beside its first lookup.
//!
//! The LAN resolver collects answers for 250 ms. The first few are passed to the core as they arrive.

use peerchannel_mesh::Candidate;

use super::Driver;
use super::tasks::{Done, Purpose};

/// Number of nodes that are passed on before the LAN lookup ends. It is more than one, because the first to
/// answer may be unreachable or no custodian (a guess).
const EARLY_ANSWERS_MAX: usize = 4;

impl Driver {
    /// Starts to pass on the LAN's answers until there are `wanted` of them, and then further ones.
    pub(super) fn await_early_answers(&mut self, wanted: usize) {
        if let Some(lookup) = self.discovery.resolve_on_lan(wanted) {
            let task = async move { Done::Answered { found: lookup.await, wanted } };
            self.tasks.spawn(Purpose::Background, task);
        }
    }

    pub(super) fn handle_early_answers(&mut self, found: Vec<Candidate>, wanted: usize) {
        if found.len() >= wanted && wanted < EARLY_ANSWERS_MAX {
            self.await_early_answers(wanted + 1);
        }
        self.cx.core.with(|core, now| core.add_resolved(now, found));
        self.drain();
    }
}
