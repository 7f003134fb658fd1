//! Reply channels of the callers that wait for an operation of the core, keyed by the operation's token.
//!
//! The core limits how many operations run at a time, which bounds these maps. Send errors are ignored
//! throughout: they only mean that the caller stopped waiting.

use std::collections::HashMap;

use peerchannel_mesh::{DirectError as DirectFailureReason, TooManyCounts};
use peerchannel_wire::NodeId;
use tokio::sync::oneshot;

use super::context::Context;
use crate::net::PeerRoute;
use crate::types::{DeliveryError, DirectError, Reached};

type DirectReply = oneshot::Sender<Result<(), DirectError>>;
type CountReply = oneshot::Sender<Result<Reached, DeliveryError>>;
type RouteReply = oneshot::Sender<Result<PeerRoute, DirectFailureReason>>;

/// The reply channels of operations in progress.
#[derive(Default)]
pub(super) struct PendingReplies {
    // Direct messages and hole punching share one sequence of tokens.
    directs: HashMap<u64, DirectReply>,
    routes: HashMap<u64, (NodeId, RouteReply)>,
    counts: HashMap<u64, CountReply>,
}

impl PendingReplies {
    /// Replies when a direct message is acknowledged or fails, or at once if the core rejected it.
    pub(super) fn await_direct(&mut self, token: Result<u64, DirectFailureReason>, reply: DirectReply) {
        match token {
            Ok(token) => _ = self.directs.insert(token, reply),
            Err(error) => _ = reply.send(Err(error.into())),
        }
    }

    /// Replies with the route to `member`: at once if a route is known, or else when hole punching ends. Set
    /// `silent` if the member did not answer on the known route, to force hole punching.
    pub(super) fn find_route(&mut self, cx: &Context, member: NodeId, silent: bool, reply: RouteReply) {
        let token = cx.core.with(|core, now| match core.way_for_stream(now, member) {
            Ok(_) if !silent => Ok(None),
            _ => core.approach(now, member),
        });
        match token {
            Ok(None) => _ = reply.send(cx.route_to(member)),
            Ok(Some(token)) => _ = self.routes.insert(token, (member, reply)),
            Err(error) => _ = reply.send(Err(error)),
        }
    }

    /// Replies when a delivery count completes, or at once if the core rejected it.
    pub(super) fn await_count(&mut self, token: Result<u64, TooManyCounts>, reply: CountReply) {
        match token {
            Ok(token) => _ = self.counts.insert(token, reply),
            Err(error) => _ = reply.send(Err(error.into())),
        }
    }

    /// Replies to the caller that waits for the direct message or the hole punching attempt with this token.
    pub(super) fn direct_done(&mut self, cx: &Context, token: u64, result: Result<(), DirectFailureReason>) {
        if let Some((member, reply)) = self.routes.remove(&token) {
            let _ = reply.send(result.and_then(|()| cx.route_to(member)));
        } else if let Some(reply) = self.directs.remove(&token) {
            let _ = reply.send(result.map_err(Into::into));
        }
    }

    /// Replies to the caller that waits for the delivery count with this token.
    pub(super) fn counted(&mut self, token: u64, reached: Reached) {
        if let Some(reply) = self.counts.remove(&token) {
            let _ = reply.send(Ok(reached));
        }
    }
}
