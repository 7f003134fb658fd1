//! The recipient of the `request` command's requests, and the wording of their failures.

use std::time::Duration;

use peerchannel::error::FindMemberError;
use peerchannel::{Bytes, Channel, Mesh, NodeId, RequestError};

use super::name_of;
use crate::args::duration_text;
use crate::failure::Failure;
use crate::printable::printable;

/// Where requests go: to any free worker of a channel, or to one member.
#[derive(Clone)]
pub(super) struct Target {
    pub(super) mesh: Mesh,
    pub(super) channel: Channel,
    /// The value of `--timeout`.
    pub(super) timeout: Duration,
    has_failover: bool,
    member: Option<NodeId>,
}

/// The result of one request.
pub(super) struct Answer {
    /// The last member that has or may have received the request.
    pub(super) worker: Option<NodeId>,
    pub(super) result: Result<Bytes, NoReply>,
}

/// Why a request has no reply.
pub(super) struct NoReply {
    pub(super) error: RequestError,
    /// The cause for people, escaped for a terminal.
    pub(super) detail: String,
}

impl Target {
    pub(super) fn new(mesh: &Mesh, channel: &str, timeout: Duration, has_failover: bool) -> Self {
        Self { mesh: mesh.clone(), channel: mesh.channel(channel), timeout, has_failover, member: None }
    }

    /// Waits for the member with the name or id `to`, and sends all later requests to it.
    pub(super) async fn select_member(&mut self, to: &str, within: Duration) -> Result<(), Failure> {
        match self.mesh.find_member(to).skip_suspended().within(within).await {
            Ok(member) => self.member = Some(member.node),
            Err(FindMemberError::Unknown { .. }) => {
                let waited = duration_text(self.timeout);
                return Err(Failure::runtime(format!("no reply within {waited}: {to:?} is not in the mesh")));
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Sends a request, and waits for its result.
    pub(super) async fn ask(&self, payload: Bytes, within: Duration) -> Answer {
        let (worker, result) = if let Some(member) = self.member {
            let result = self.channel.request(member, payload).within(within).await;
            (result.as_ref().err().is_none_or(RequestError::may_have_arrived).then_some(member), result)
        } else {
            let request = self.channel.request_any(payload).within(within);
            let outcome = if self.has_failover { request } else { request.no_failover() }.outcome().await;
            (outcome.worker, outcome.result)
        };
        let result = match result {
            Ok(reply) => Ok(reply),
            Err(error) => Err(NoReply { detail: self.explain(&error, worker.or(self.member)).await, error }),
        };
        Answer { worker, result }
    }

    async fn explain(&self, error: &RequestError, member: Option<NodeId>) -> String {
        let within = match error {
            RequestError::Failed(_)
            | RequestError::Unanswered
            | RequestError::Gone(_)
            | RequestError::Forbidden(_) => String::new(),
            _ => format!(" within {}", duration_text(self.timeout)),
        };
        let member = match member {
            Some(member) => format!(" {}:", name_of(&self.mesh, member).await),
            None if matches!(error, RequestError::Unreachable(_)) => " no worker was found;".to_owned(),
            None => String::new(),
        };
        format!("no reply{within}:{member} {}", cause(error))
    }
}

/// Returns the cause of an error in the terms of the command line, escaped for a terminal.
pub(super) fn cause(error: &RequestError) -> String {
    match error {
        RequestError::Failed(why) => printable(why),
        RequestError::Nobody | RequestError::NotTaken => {
            "is the `reply` command running with the same --channel?".to_owned()
        }
        RequestError::Busy => {
            "all workers are busy; the request was not handled; try a longer --timeout".to_owned()
        }
        RequestError::TimedOut(_) => {
            "no answer yet; it may have handled the request; try a longer --timeout".to_owned()
        }
        error => printable(&error.to_string()),
    }
}
