//! The commands of `node --json`. Parsing is strict: an unknown command or field is an error.

mod size;
mod written;

use std::time::Duration;

use peerchannel::channel::Headers;
use peerchannel::error::MissingRight;
use peerchannel::{ChannelName, Channels, Mesh, NodeId};
use serde_json::Value;

use super::filter::Rule;
use super::permissions::PermissionCommand;
use crate::commands::subscribe::Start;
use crate::group_action::GroupAction;
use crate::group_options::GroupOptions;
use crate::job_result::JobResult;
use crate::json::Reference;
use crate::printable::abridged;

/// A command with its optional correlation id.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Request {
    /// The command's `ref`, echoed in every reply.
    pub(super) reference: Option<Reference>,
    pub(super) command: Command,
}

/// A validated command.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Command {
    Publish(Publish),
    /// Subscribes to channels, optionally starting with history.
    Subscribe(Channels, Option<Start>),
    Unsubscribe(Channels),
    Request(OutgoingRequest),
    Serve {
        channel: ChannelName,
        concurrency: Option<usize>,
    },
    StopServing(ChannelName),
    /// Replies to a request, or fails it with a reason.
    Answer {
        request: u64,
        result: Result<Vec<u8>, String>,
    },
    Consume(GroupOptions),
    StopConsuming(String),
    Finish {
        job: u64,
        result: JobResult,
    },
    Groups {
        backlog_max: u64,
    },
    Group(GroupAction),
    Direct {
        to: NodeId,
        payload: Vec<u8>,
    },
    Channels(Channels),
    Members,
    Stats,
    Filter(Rule),
    Metadata(Vec<u8>),
    Suspend,
    Resume,
    Ban {
        node: NodeId,
        lasts: Duration,
    },
    Unban(NodeId),
    Bans,
    Permission(PermissionCommand),
    Refresh,
    /// Flushes for this long first.
    Leave(Duration),
}

/// A message to publish.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Publish {
    pub(super) channel: ChannelName,
    pub(super) payload: Vec<u8>,
    pub(super) lane: PublishLane,
    /// Whether to report how many members received the published message.
    pub(super) count: bool,
    pub(super) stored: Option<Copies>,
}

/// The number of archives that must store a message, and how long to wait for them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Copies {
    pub(super) count: usize,
    pub(super) within: Duration,
}

/// The kind of message to publish.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PublishLane {
    Reliable { key: String, id: Option<String>, headers: Headers },
    Local { hops: u32 },
    Volatile { key: String },
}

/// A request to send.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct OutgoingRequest {
    pub(super) channel: ChannelName,
    pub(super) payload: Vec<u8>,
    pub(super) recipients: Recipients,
    pub(super) within: Duration,
}

/// The members that a request is for.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Recipients {
    /// The member with this id or name.
    One(String),
    /// One free member. With `failover`, the request moves to another one if that member is lost.
    Any {
        failover: bool,
    },
    All {
        quorum: Option<usize>,
    },
}

/// An input line that is not a valid command.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Malformed {
    pub(super) reference: Option<Reference>,
    pub(super) detail: String,
}

impl Request {
    /// Parses a line.
    pub(super) fn parse(line: &[u8]) -> Result<Self, Malformed> {
        let unanswerable = |detail: String| Malformed { reference: None, detail: abridged(&detail) };
        let (object, reference) = size::parse_line(line).map_err(unanswerable)?;
        let parsed = if object.contains_key("cmd") {
            written::parse(Value::Object(object))
        } else {
            Err("no \"cmd\": use one of publish, subscribe, unsubscribe, direct, request, serve, \
                 stop_serving, reply, fail, consume, stop_consuming, ack, release, groups, group, channels, members, stats, \
                 filter, metadata, suspend, resume, ban, unban, bans, invite, expel, expulsions, roster, \
                 preview_expulsion, reinstate, set_rights, refresh, leave"
                .to_owned())
        };
        match parsed {
            Ok(command) => Ok(Self { reference, command }),
            Err(detail) => Err(Malformed { reference, detail: abridged(&detail) }),
        }
    }
}

/// Returns the name of a command for which this member lacks a right, and that right.
pub(super) fn missing_right(mesh: &Mesh, command: &Command) -> Option<(&'static str, MissingRight)> {
    match command {
        Command::Subscribe(channels, _) => Some(("subscribe", mesh.rights().check_read(channels).err()?)),
        Command::Serve { channel, .. } => Some(("serve", mesh.rights().check_exchange(channel).err()?)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use peerchannel::Verdict;

    use super::*;
    use crate::commands::BAN_TIME;

    fn parse(text: &str) -> Result<Request, Malformed> {
        Request::parse(text.as_bytes())
    }

    fn channel() -> ChannelName {
        ChannelName::new("c").unwrap()
    }

    #[test]
    fn parser_accepts_the_documented_json_commands() {
        let check =
            |text: &str, command: Command| assert_eq!(parse(text).unwrap().command, command, "{text}");
        let reliable =
            |key: &str| PublishLane::Reliable { key: key.into(), id: None, headers: Headers::new() };
        let publish = |lane, payload: &[u8]| {
            let payload = payload.to_vec();
            Command::Publish(Publish { channel: channel(), payload, lane, count: false, stored: None })
        };
        check(r#"{"cmd":"publish","channel":"c","payload":"x"}"#, publish(reliable(""), b"x"));
        check(r#"{"cmd":"publish","channel":"c","payload":"x","key":"k"}"#, publish(reliable("k"), b"x"));
        check(
            r#"{"cmd":"publish","channel":"c","payload_base64":"/wD+","hops":2,"volatile":false}"#,
            publish(PublishLane::Local { hops: 2 }, b"\xff\x00\xfe"),
        );
        check(
            r#"{"cmd":"publish","channel":"c","payload":"","hops":null,"volatile":true}"#,
            publish(PublishLane::Volatile { key: String::new() }, b""),
        );
        check(
            r#"{"cmd":"subscribe","channel":"c","history":3}"#,
            Command::Subscribe(Channels::One(channel()), Some(Start::Last(3))),
        );
        let latest = Command::Subscribe(Channels::One(channel()), Some(Start::Latest));
        check(r#"{"cmd":"subscribe","channel":"c","latest":true}"#, latest);
        check(r#"{"cmd":"subscribe","channel":"*"}"#, Command::Subscribe(Channels::All, None));
        check(r#"{"cmd":"members"}"#, Command::Members);
        check(r#"{"cmd":"suspend"}"#, Command::Suspend);
        check(r#"{"cmd":"bans"}"#, Command::Bans);
        check(r#"{"cmd":"metadata","payload":"away"}"#, Command::Metadata(b"away".to_vec()));
        check(r#" {"cmd":"leave"} "#, Command::Leave(Duration::ZERO));
        let id = "ab".repeat(32);
        let ban = |lasts| Command::Ban { node: id.parse().unwrap(), lasts };
        check(&format!(r#"{{"cmd":"ban","node":"{id}"}}"#), ban(BAN_TIME));
        check(&format!(r#"{{"cmd":"ban","node":"{id}","lasts_ms":5}}"#), ban(Duration::from_millis(5)));
        let direct = Command::Direct { to: id.parse().unwrap(), payload: b"p".to_vec() };
        check(&format!(r#"{{"cmd":"direct","to":"{id}","payload":"p"}}"#), direct);
        let rule = Rule { channel: "c".into(), contains: "bad".into(), verdict: Verdict::None };
        check(r#"{"cmd":"filter","channel":"c","verdict":"none","contains":"bad"}"#, Command::Filter(rule));
    }

    #[test]
    fn parser_returns_the_ref_field_even_of_a_malformed_command() {
        assert_eq!(
            parse(r#"{"cmd":"stats","ref":[1,{"a":null}]}"#).unwrap().reference,
            Some(Reference::new(&serde_json::json!([1, {"a": null}])))
        );
        assert_eq!(parse(r#"{"cmd":"fly","ref":7}"#).unwrap_err().reference, Some(Reference::new(&7.into())));
    }

    #[test]
    fn malformed_command_error_names_the_problem() {
        let check = |text: &str, part: &str| {
            let detail = parse(text).unwrap_err().detail;
            assert!(detail.contains(part), "{text}: {detail}");
        };
        check("not json", "not a JSON object");
        check("[]", "not a JSON object");
        check("{} {}", "not a JSON object");
        check("{}", "no \"cmd\"");
        check(r#"{"cmd":"fly"}"#, "fly");
        check(r#"{"cmd":"publish"}"#, "channel");
        check(r#"{"cmd":"publish","channel":"c"}"#, "no payload");
        check(r#"{"cmd":"publish","channel":"","payload":"x"}"#, "channel \"\"");
        check(r#"{"cmd":"publish","channel":"c","payload":"x","payload_base64":""}"#, "together");
        check(r#"{"cmd":"publish","channel":"c","payload_base64":"?"}"#, "payload_base64");
        check(r#"{"cmd":"publish","channel":"c","payload":"x","hops":1,"volatile":true}"#, "together");
        check(r#"{"cmd":"publish","channel":"c","payload":"x","hops":-1}"#, "-1");
        check(r#"{"cmd":"publish","channel":"c","payload":"x","hops":1,"count":true}"#, "reliable");
        check(r#"{"cmd":"publish","channel":"c","payload":"x","colour":1}"#, "colour");
        check(r#"{"cmd":"members","x":1}"#, "x");
        check(r#"{"cmd":"direct","to":"xyz","payload":"x"}"#, "to \"xyz\"");
        check(r#"{"cmd":"ban","node":"xyz"}"#, "node \"xyz\"");
        check(r#"{"cmd":"subscribe","channel":"*","history":3}"#, "one channel");
        check(r#"{"cmd":"subscribe","channel":"c","history":3,"latest":true}"#, "together");
        check(r#"{"cmd":"publish","channel":"c","payload":"x","hops":1,"key":"k"}"#, "together");
        check(r#"{"cmd":"filter","channel":"c","verdict":"maybe"}"#, "maybe");
        check(r#"{"cmd":"publish","channel":"c","payload":"x","hops":1,"stored":1}"#, "stored applies only");
        check(r#"{"cmd":"publish","channel":"c","payload":"x","stored":0}"#, "nonzero");
        check(r#"{"cmd":"publish","channel":"c","payload":"x","timeout_ms":5}"#, "only to stored");
        check(r#"{"cmd":"subscribe"}"#, "channel or pattern");
        check(r#"{"cmd":"subscribe","channel":"c","pattern":"c"}"#, "together");
        check(r#"{"cmd":"subscribe","pattern":"a/#/b"}"#, "last level");
        check(r#"{"cmd":"request","channel":"c","payload":"x","to":"a","all":true}"#, "together");
        check(r#"{"cmd":"request","channel":"c","payload":"x","to":"a","no_failover":true}"#, "together");
        check(r#"{"cmd":"request","channel":"c","payload":"x","to":""}"#, "empty");
        check(r#"{"cmd":"request","channel":"c","payload":"x","quorum":2}"#, "only to all");
        check(r#"{"cmd":"serve","channel":"c","concurrency":0}"#, "nonzero");
        check(r#"{"cmd":"publish","channel":"c","payload":"x","volatile":true,"id":"a"}"#, "id applies only");
        check(r#"{"cmd":"publish","channel":"c","payload":"x","headers":{"a":1}}"#, "expected text");
        check(r#"{"cmd":"publish","channel":"c","payload":"x","headers":{"a":["\u0000"]}}"#, "NUL");
        check(r#"{"cmd":"subscribe","channel":"c","since":"2h","history":1}"#, "together");
        check(r#"{"cmd":"subscribe","channel":"c","since":"soon"}"#, "expected an age");
        check(r#"{"cmd":"subscribe","channel":"c","since":18446744073709551615}"#, "future");
        check(r#"{"cmd":"subscribe","channel":"c","since":-1}"#, "ms since 1970");
        check(r#"{"cmd":"consume","channel":"c","group":"g","start":"new","since":0}"#, "together");
        check(r#"{"cmd":"fail","request":1,"job":1,"reason":"x"}"#, "either");
        check(r#"{"cmd":"fail","request":1,"reason":"x","reject":true}"#, "only for a job");
        check(r#"{"cmd":"fail","job":1,"reason":"x","reject":true,"retry_after_ms":1}"#, "not both");
    }
}
