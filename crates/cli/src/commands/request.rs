//! `request`: sends a request to a free worker, to one member or to all, and prints the replies.

mod all;
mod jobs;
mod target;

use std::io::IsTerminal as _;
use std::time::Duration;

use peerchannel::{Bytes, MemberInfo, MemberStatus, Mesh, NodeId, Printable, REQUEST_MAX};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use self::jobs::Report;
use self::target::Target;
use crate::args::{Doubt, Payload, RequestArgs, Resolved, Settings, WithoutPayload};
use crate::failure::Failure;
use crate::input::{self, InputLine, unread};
use crate::output::{Lines, tell};
use crate::printable::printable;
use crate::signals::Stop;
use crate::watch::{EARLY_NOTE, no_member_failure, watch_quietly};
use crate::{payload, session};

/// Interval between reads of the member list while waiting for members. The list is local, so reading it is
/// cheap.
const POLL: Duration = Duration::from_millis(50);

/// Maximum number of members listed in an error. The rest are only counted.
const NAMED_MAX: usize = 20;

/// What to send.
enum Input {
    Payload(Bytes),
    Lines(mpsc::Receiver<InputLine>),
}

/// Sends the requests, and waits for the required replies, the timeout or a signal.
pub(super) async fn run(args: RequestArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    let channel = session::channel_name(&args.channel)?;
    let waits = args.lines && std::io::stdin().is_terminal();
    let without_payload = if waits { WithoutPayload::WaitsForTyping } else { WithoutPayload::Proceeds };
    let Resolved { mesh: name, payload: source, doubt } =
        args.operands.resolve(&args.options, settings, without_payload)?;
    let input = if args.lines { open_lines(source)? } else { read_payload(source, &mut stop).await? };
    let Some(mesh) = session::visit(name.as_deref(), args.options, settings, &mut stop).await? else {
        return Err(Failure::runtime("stopped before anything was sent"));
    };
    if doubt == Some(Doubt::MayBeMesh) {
        unread::warn_if_piped();
    }
    let format = match (args.raw, args.all, std::io::stdout().is_terminal()) {
        (true, ..) => Format::Raw,
        (false, true, _) => Format::Named,
        (false, false, true) => Format::Terminal,
        (false, false, false) if args.lines => Format::Terminated,
        (false, false, false) => Format::Raw,
    };
    let (lines, written) = Lines::stdout();
    let mut target = Target::new(&mesh, channel.as_str(), args.timeout, !args.no_failover);
    let ask = async {
        let began = Instant::now();
        let remaining = || args.timeout.saturating_sub(began.elapsed());
        match timeout(args.timeout, mesh.wait_members()).await {
            Ok(members) => drop(members?),
            Err(_) => return Err(no_member_failure(&mesh, args.timeout, None).await),
        }
        if let Some(to) = &args.to {
            target.select_member(to, remaining()).await?;
        }
        match input {
            Input::Lines(input) => {
                let report = if args.json { Report::Json } else { Report::Text(format) };
                jobs::run(target, input, args.concurrency.into(), report, &lines).await
            }
            Input::Payload(payload) if args.all => {
                let replies_min = args.count.unwrap_or(1) as usize;
                all::Survey::new(&target, payload, replies_min).run(remaining(), format, &lines).await
            }
            Input::Payload(payload) => {
                let answer = tokio::select! {
                    answer = target.ask(payload, remaining()) => answer,
                    never = note_slow_reply(channel.as_str()) => match never {},
                };
                let reply = answer.result.map_err(|failed| Failure::runtime(failed.detail))?;
                // If stdout is closed, `Written` reports the error.
                let _ = lines.bytes(format.bytes("", &reply)).await;
                Ok(())
            }
        }
    };
    let result = tokio::select! {
        result = ask => result,
        () = stop.requested() => Err(Failure::runtime(if args.lines {
            "interrupted: jobs after the last reported one may have been handled"
        } else {
            "interrupted: the request may have been handled"
        })),
        failure = watch_quietly(&mesh, mesh.events(), None) => Err(failure),
    };
    session::leave(&mesh).await;
    // The timeout applies to the members, not to a slow reader of stdout.
    let flushed = tokio::select! {
        biased;
        _ = lines.flushed() => Ok(()),
        () = stop.requested() => Err(Failure::runtime("interrupted before all replies were written to stdout")),
    };
    drop(lines);
    result.and(flushed).and(written.wait().await)
}

/// Tells a person what a request may be waiting for. A script gets no note, because a slow reply is normal.
async fn note_slow_reply(channel: &str) -> ! {
    if std::io::stderr().is_terminal() {
        tokio::time::sleep(EARLY_NOTE).await;
        tell(&format!("note: no reply yet; a `reply` command must be running with the channel {channel:?}"));
    }
    std::future::pending().await
}

async fn read_payload(source: Option<Payload>, stop: &mut Stop) -> Result<Input, Failure> {
    let payload = match source.or_else(|| (!std::io::stdin().is_terminal()).then_some(Payload::Stdin)) {
        Some(source) => {
            payload::read(source, REQUEST_MAX, "the `send-file` command sends any size", stop).await?
        }
        None => Vec::new(),
    };
    Ok(Input::Payload(payload.into()))
}

fn open_lines(source: Option<Payload>) -> Result<Input, Failure> {
    Ok(Input::Lines(match source {
        None | Some(Payload::Stdin) => input::lines(REQUEST_MAX),
        Some(Payload::File(path)) => {
            let file = std::fs::File::open(&path).map_err(|error| {
                Failure::runtime(format!("--file {}: cannot read it: {error}", path.display()))
            })?;
            input::lines_of(file, REQUEST_MAX)
        }
        Some(Payload::Argument(_)) => {
            return Err(Failure::usage("--lines reads its jobs from stdin or --file: leave MESSAGE out"));
        }
    }))
}

/// Returns the other members that can be asked.
async fn present_members(mesh: &Mesh) -> Result<Vec<MemberInfo>, Failure> {
    let mut members = mesh.members().await?;
    members.retain(|member| !member.own && member.status == MemberStatus::Alive && !member.suspended);
    Ok(members)
}

/// Returns a member's name for a terminal, or its short id if it has none.
async fn name_of(mesh: &Mesh, node: NodeId) -> String {
    let members = mesh.members().await.unwrap_or_default();
    let named = members.iter().find(|member| member.node == node && !member.name.as_str().is_empty());
    named.map_or_else(|| node.short(), |member| printable(member.name.as_str()))
}

/// How a reply is written.
#[derive(Debug, Clone, Copy)]
enum Format {
    Raw,
    /// The reply's bytes, and a newline if the last line lacks one.
    Terminated,
    /// The reply's lines, with control characters escaped.
    Terminal,
    /// Escaped lines, each prefixed with the member's name so that a reply cannot impersonate another member.
    Named,
}

impl Format {
    fn bytes(self, name: &str, reply: &[u8]) -> Vec<u8> {
        let prefix = match self {
            Self::Terminated if reply.last().is_some_and(|last| *last != b'\n') => {
                return [reply, b"\n"].concat();
            }
            Self::Raw | Self::Terminated => return reply.to_vec(),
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
        assert_eq!(
            [&b"a"[..], b"a\n", b""].map(|reply| Format::Terminated.bytes("", reply)),
            [&b"a\n"[..], b"a\n", b""]
        );
        assert_eq!(Format::Terminal.bytes("ann", reply), b"\\u{1b}[2J\nbob: x\n");
        assert_eq!(Format::Named.bytes("ann", reply), b"ann: \\u{1b}[2J\nann: bob: x\n");
        assert_eq!(Format::Named.bytes("ann", b""), b"ann: \n");
    }
}
