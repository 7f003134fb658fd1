//! The member that a blocked publisher waits for, so that an operator can find it.
//!
//! A roll call stays open along the path to the slowest member. Each node on that path passes the member's id to the
//! neighbor that asked it. Flow control does not depend on the result (docs/protocol.md section 4.6).

use std::time::Duration;

use peerchannel_wire::{Extension, Features, NodeId};

use super::aggregation::Call;
use crate::input::LinkId;
use crate::publish::{Env, Publisher};
use crate::time::Time;

/// Age from which a roll call shows that a member is behind, and not only far away.
const CALL_AGE_MIN: Duration = Duration::from_secs(1);

impl Publisher {
    /// Implements `Node::awaited_member`.
    pub(crate) const fn awaited_member(&self) -> Option<NodeId> {
        self.awaited
    }

    pub(crate) fn on_awaited(&mut self, from: LinkId, nonce: u64, member: NodeId) {
        let call = self.roll_calls.iter_mut().find(|call| call.nonce == nonce);
        if let Some(asked) = call.and_then(|call| call.asked.iter_mut().find(|asked| asked.link == from)) {
            asked.awaited = Some(member);
        }
    }

    /// Tells upstream neighbors whom their calls wait for, and updates the member that this node's messages wait for.
    pub(super) fn report_awaited(&mut self, env: &mut Env<'_>, now: Time) {
        let me = env.cx.me.node;
        let members: Vec<NodeId> =
            self.roll_calls.iter().map(|call| self.awaited_downstream(env, call).unwrap_or(me)).collect();
        let mut own = None;
        for (call, member) in self.roll_calls.iter_mut().zip(members).filter(|(call, _)| !call.count) {
            let Some(upstream) = call.upstream else {
                if own.is_none() && member != me && now.since(call.since) >= CALL_AGE_MIN {
                    own = Some(member);
                }
                continue;
            };
            // Without a report, the neighbor takes this node for the awaited one.
            if member != call.awaited.unwrap_or(me) && env.links.supports(upstream, Features::SWARM) {
                call.awaited = Some(member);
                env.links.send_extension(env.cx, upstream, &Extension::Awaited { nonce: call.nonce, member });
            }
        }
        self.awaited = if self.is_blocked_by_members(env.cx) { own } else { None };
    }

    /// Returns the member that a call waits for behind the neighbor with the lowest position. Returns `None` if it waits for
    /// no neighbor, or for none that is behind this node.
    fn awaited_downstream(&self, env: &Env<'_>, call: &Call) -> Option<NodeId> {
        let pending = call.pending().filter(|asked| self.waits_for(env, asked.link, call));
        let slowest = pending.min_by_key(|asked| asked.position())?;
        // A neighbor may lack messages because this node does.
        let received = env.broadcast.streams().position_and_gap(env.cx, call.messages.stream()).0;
        if call.upstream.is_some() && received < call.messages.last() && received <= slowest.position() {
            return None;
        }
        // The publisher reports the id in a metric's label, so it must not be made up.
        let is_credible =
            |member: &NodeId| call.upstream.is_some() || env.membership.members().get(*member).is_some();
        slowest.awaited.filter(is_credible).or(env.links.get(slowest.link).map(|link| link.peer))
    }
}
