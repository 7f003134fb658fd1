//! The simulation suite, which runs many scenarios with many seeds, caches the outcomes and reports the
//! results.
//!
//! A [`Job`] is one scenario with one seed. Its key is a hash of everything that determines the run, and its
//! outcome is cached under that key ([`Store`]) until the scenario or the code changes. Repeating the `suite`
//! command therefore resumes a suite that was interrupted or ran out of time.
//!
//! [`carry_out`] runs jobs on a few threads, with a runner that the caller supplies. The `suite` command's
//! runner spawns a process per job. That isolates panics and memory exhaustion, and allows each job's peak
//! memory to be measured. [`document`] renders the results.

mod document;
mod list;
mod store;
mod work;

use crate::plan::Plan;
use crate::scenario::{Overrides, Scenario, ScenarioError};

pub use self::document::{ByHand, Page, Section, document};
pub use self::list::{Entry, Suite, SuiteError};
pub use self::store::Store;
pub use self::work::{Finished, carry_out};

/// The code fingerprint of this build: a hash of the sources that determine a run, and the build profile.
pub const CODE: &str = env!("PEERCHANNEL_SIM_CODE");

/// One scenario with one seed.
#[derive(Debug, Clone)]
pub struct Job {
    /// Index of the scenario in the suite.
    pub section: usize,
    /// The command-line argument that selects the scenario.
    pub place: String,
    /// The overrides applied to the scenario.
    pub overrides: Overrides,
    /// The plan to run.
    pub plan: Plan,
    /// The cache key: a hash of the plan and the code, in 16 hexadecimal digits.
    pub key: String,
}

impl Job {
    /// Creates the job that runs a scenario with one seed.
    ///
    /// # Errors
    /// [`ScenarioError::Plan`] if the overrides do not fit the scenario.
    pub fn new(
        section: usize,
        scenario: &Scenario,
        overrides: Overrides,
        seed: u64,
    ) -> Result<Self, ScenarioError> {
        let plan = scenario.plan(seed, overrides)?;
        let key = key(&plan, CODE);
        Ok(Self { section, place: scenario.place.clone(), overrides, plan, key })
    }
}

/// Hashes the parts of a plan that determine the run, together with the code fingerprint.
fn key(plan: &Plan, code: &str) -> String {
    let mut plan = plan.clone();
    // The replay command is only displayed, and does not affect the run.
    plan.replay.clear();
    let text = format!("{code} {plan:?}");
    let hash = text.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    format!("{hash:016x}")
}

#[cfg(test)]
mod tests;
