//! Flap damping for members that appear to return soon after they were reported as failed.
//!
//! The neighbors of a crashed member notice the crash at different times. The first one may hold an outdated
//! record of the member, and declare only that version failed. When the member's newer record then arrives,
//! the member appears to be alive again. It stays so until another neighbor declares the newer version failed
//! too. To hide this flap from the application, a member's return is reported no sooner than 10 s after its
//! failure.

use std::collections::BTreeMap;
use std::time::Duration;

use peerchannel_wire::{Epoch, Member, MemberStatus, NodeId};

use super::Membership;
use super::members::Change;
use crate::context::{Context, Timer};
use crate::output::Event;
use crate::time::Time;

/// Minimum delay between reporting a member's failure to the application and reporting its return.
///
/// A crashed member can wrongly appear alive again until all its neighbors have declared it failed. The last
/// neighbor notices the crash up to 3.5 s after the first, and needs another 3 s to declare the failure. The
/// delay is longer than this total of 6.5 s.
const DAMPING_PERIOD: Duration = Duration::from_secs(10);

/// The members recently reported to the application as failed, with their epochs. The size is bounded,
/// because entries expire after [`DAMPING_PERIOD`] and neighbors' failure reports are rate limited.
pub(crate) type JustFailed = BTreeMap<NodeId, Epoch>;

impl Membership {
    /// Returns whether to report a member's change to the application now. A reported failure starts a
    /// `DAMPING_PERIOD`, during which the member's return is not reported.
    pub(super) fn should_report(
        &mut self,
        cx: &mut Context,
        now: Time,
        member: &Member,
        change: &Change,
    ) -> bool {
        let facts = member.record.facts();
        let failed = self.just_failed.get(&facts.node).copied();
        match change {
            Change::Up | Change::Back if failed == Some(facts.epoch) => false,
            Change::Up | Change::Back => {
                self.just_failed.remove(&facts.node);
                true
            }
            Change::Down if failed.is_none() && member.status == MemberStatus::Failed => {
                self.just_failed.insert(facts.node, facts.epoch);
                cx.timers.set(Timer::FlapDamping(facts.node), now + DAMPING_PERIOD);
                true
            }
            _ => failed.is_none(),
        }
    }

    /// Handles the end of the `DAMPING_PERIOD` that follows a member's reported failure. If the member is
    /// alive again, reports its return to the application.
    pub(crate) fn on_damping_expired(&mut self, cx: &mut Context, node: NodeId) {
        if self.just_failed.remove(&node).is_some()
            && let Some(member) = self.members.get(node).filter(|member| member.status == MemberStatus::Alive)
        {
            let facts = member.record.facts();
            let (name, epoch) = (facts.name.clone(), facts.epoch);
            cx.emit(Event::MemberUp { node, name, epoch });
        }
    }
}
