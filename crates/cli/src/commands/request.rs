//! `request`: sends one request to any, one or all members, and prints the replies.

mod attempts;

use std::io::IsTerminal as _;
use std::time::Duration;

use peerchannel::{
    Bytes, Channel, MemberInfo, MemberStatus, Mesh, NodeId, Printable, REQUEST_MAX, RequestError,
};
use rand::seq::SliceRandom as _;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use self::attempts::{Attempts, Goal};
use crate::args::{Payload, RequestArgs, Settings, duration_text};
use crate::failure::Failure;
use crate::output::Lines;
use crate::printable::printable;
use crate::signals::Stop;
use crate::watch::{no_member_failure, watch};
use crate::{payload, session};

/// Interval between reads of the member list while a request waits. The list is local, so reading it is
/// cheap.
const POLL: Duration = Duration::from_millis(50);

/// Maximum number of failed members listed in the error. The rest are only counted.
const NAMED_MAX: usize = 20;

/// Sends the request, and waits for the required replies, the timeout or a signal.
pub(super) async fn run(args: RequestArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    let channel = session::channel_name(&args.channel)?;
    session::warn_of_pattern(&args.channel, "wildcards are for `subscribe --match`");
    let (name, source) = args.operands.resolve()?;
    let payload = match source.or_else(|| (!std::io::stdin().is_terminal()).then_some(Payload::Stdin)) {
        Some(source) => {
            payload::read(source, REQUEST_MAX, "the `send-file` command sends any size", &mut stop).await?
        }
        None => Vec::new(),
    };
    let Some(mesh) = session::visit(name.as_deref(), args.options, settings, &mut stop).await? else {
        return Err(Failure::runtime("stopped before anything was sent"));
    };
    let goal = match (&args.to, args.all) {
        (Some(_), _) => Goal::One,
        (None, true) => Goal::All { replies_min: args.count.unwrap_or(1) as usize },
        (None, false) => Goal::Any,
    };
    let format = match (args.raw, args.all, std::io::stdout().is_terminal()) {
        (false, true, _) => Format::Named,
        (false, false, true) => Format::Terminal,
        _ => Format::Raw,
    };
    let (lines, written) = Lines::stdout();
    let mut requester = Requester {
        channel: mesh.channel(channel.as_str()),
        payload: payload.into(),
        to: args.to,
        timeout: args.timeout,
        attempts: Attempts::new(goal, args.timeout),
        members: Vec::new(),
        lines: lines.clone(),
        format,
    };
    let result = tokio::select! {
        result = requester.ask(&mesh) => result,
        () = stop.requested() => Err(Failure::runtime("interrupted: the request may have been handled")),
        failure = watch(&mesh, mesh.events(), None) => Err(failure),
    };
    session::leave(&mesh).await;
    // The timeout applies to the members, not to a slow reader of stdout.
    let flushed = tokio::select! {
        biased;
        _ = lines.flushed() => Ok(()),
        () = stop.requested() => Err(Failure::runtime("interrupted before all replies were written to stdout")),
    };
    drop((lines, requester));
    result.and(flushed).and(written.wait().await)
}

struct Requester {
    channel: Channel,
    payload: Bytes,
    to: Option<String>,
    timeout: Duration,
    attempts: Attempts,
    // The member list at the last poll.
    members: Vec<MemberInfo>,
    lines: Lines,
    format: Format,
}

impl Requester {
    async fn ask(&mut self, mesh: &Mesh) -> Result<(), Failure> {
        let mut deadline = std::pin::pin!(sleep(self.timeout));
        // Bounded by `Attempts`. Dropping it cancels the requests that are still open.
        let mut asking = JoinSet::new();
        tokio::select! {
            members = mesh.wait_members() => drop(members?),
            () = &mut deadline => return Err(no_member_failure(mesh, self.timeout, None).await),
        }
        let timed_out = loop {
            self.members = mesh.members().await?;
            let (candidates, now) = (self.candidates()?, Instant::now());
            if self.attempts.is_finished(&candidates, now) {
                break false;
            }
            while let Some(member) = self.attempts.start(&candidates, now) {
                let request = self.channel.request(member, self.payload.clone()).within(self.timeout);
                asking.spawn(async move { (member, request.await) });
            }
            tokio::select! {
                biased;
                Some(Ok((member, result))) = asking.join_next() => {
                    self.attempts.ended(member, result.as_ref().err().cloned(), Instant::now());
                    if let Ok(reply) = result {
                        // If stdout is closed, the other members are still asked; `Written` reports the
                        // error.
                        let _ = self.lines.bytes(self.format.bytes(&self.name(member), &reply)).await;
                    }
                }
                () = &mut deadline => break true,
                () = sleep(POLL) => {}
            }
        };
        self.verdict(timed_out)
    }

    /// Returns the members that may be asked, in random order.
    fn candidates(&self) -> Result<Vec<NodeId>, Failure> {
        let present =
            |member: &&MemberInfo| !member.own && member.status == MemberStatus::Alive && !member.suspended;
        let meant = |member: &&MemberInfo| {
            self.to.as_deref().is_none_or(|to| match to.parse::<NodeId>() {
                Ok(node) => member.node == node,
                Err(_) => member.name.matches(to) || member.node.short() == to,
            })
        };
        let mut nodes: Vec<NodeId> =
            self.members.iter().filter(present).filter(meant).map(|member| member.node).collect();
        if let Some(to) = self.to.as_ref().filter(|_| nodes.len() > 1 && !self.attempts.may_be_handled()) {
            let ids: Vec<String> = nodes.iter().take(NAMED_MAX).map(ToString::to_string).collect();
            let text =
                format!("{} members are called {to:?}: give --to one of {}", nodes.len(), ids.join(", "));
            return Err(Failure::runtime(text));
        }
        nodes.shuffle(&mut rand::rng());
        Ok(nodes)
    }

    fn verdict(&self, timed_out: bool) -> Result<(), Failure> {
        let has_left = |node| {
            self.members.iter().any(|member| member.node == node && member.status == MemberStatus::Left)
        };
        let failures = self.attempts.failures(has_left);
        let (replies, wanted) = (self.attempts.replies(), self.attempts.replies_min());
        if replies >= wanted && failures.is_empty() {
            return Ok(());
        }
        let within =
            if timed_out { format!(" within {}", duration_text(self.timeout)) } else { String::new() };
        let mut text = match replies {
            0 => format!("no reply{within}"),
            _ => format!("{replies} of {} members replied{within}", wanted.max(replies + failures.len())),
        };
        if replies == 0 && failures.is_empty() {
            text += &match &self.to {
                Some(to) if self.attempts.is_empty() => format!(": {to:?} is not in the mesh"),
                to => format!(
                    ": is the `reply` command running{} with the same --channel?",
                    to.as_ref().map(|to| format!(" on {to:?}")).unwrap_or_default()
                ),
            };
        }
        for (member, error) in failures.iter().take(NAMED_MAX) {
            let why = match error {
                Some(RequestError::Failed(why)) => printable(why),
                Some(error) => printable(&error.to_string()),
                None => "still silent; it may have handled the request".to_owned(),
            };
            text += &format!("\n  {}: {why}", self.name(*member));
        }
        if failures.len() > NAMED_MAX {
            text += &format!("\n  and {} more", failures.len() - NAMED_MAX);
        }
        Err(Failure::runtime(text))
    }

    fn name(&self, node: NodeId) -> String {
        let named =
            self.members.iter().find(|member| member.node == node && !member.name.as_str().is_empty());
        named.map_or_else(|| node.short(), |member| printable(member.name.as_str()))
    }
}

/// How a reply is written.
#[derive(Debug, Clone, Copy)]
enum Format {
    Raw,
    /// The reply's lines, with control characters escaped.
    Terminal,
    /// Escaped lines, each prefixed with the member's name so that a reply cannot impersonate another member.
    Named,
}

impl Format {
    fn bytes(self, name: &str, reply: &[u8]) -> Vec<u8> {
        let prefix = match self {
            Self::Raw => return reply.to_vec(),
            Self::Terminal => String::new(),
            Self::Named => format!("{name}: "),
        };
        let text = String::from_utf8_lossy(reply);
        let lines = text.lines().chain(text.is_empty().then_some(""));
        lines.flat_map(|line| format!("{prefix}{}\n", Printable(line)).into_bytes()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_is_escaped_and_prefixed_on_every_line() {
        let reply = b"\x1b[2J\r\nbob: x\n";
        assert_eq!(Format::Raw.bytes("ann", reply), reply);
        assert_eq!(Format::Terminal.bytes("ann", reply), b"\\u{1b}[2J\nbob: x\n");
        assert_eq!(Format::Named.bytes("ann", reply), b"ann: \\u{1b}[2J\nann: bob: x\n");
        assert_eq!(Format::Named.bytes("ann", b""), b"ann: \n");
    }
}
