//! The commands of `node --json`. Parsing is strict: an unknown command or field is an error.

use std::time::Duration;

use data_encoding::BASE64;
use peerchannel::{ChannelName, History, NodeId, Verdict};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::filter::Rule;
use super::inbox::ALL;
use crate::commands::BAN_TIME;

/// A command with its optional correlation id.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Request {
    /// The command's `ref`, echoed in every reply.
    pub(super) reference: Option<Value>,
    pub(super) command: Command,
}

/// A validated command.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Command {
    Publish(Publish),
    /// Subscribes to a channel, optionally starting with history.
    Subscribe(String, Option<History>),
    Unsubscribe(String),
    Direct {
        to: NodeId,
        payload: Vec<u8>,
    },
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
    Refresh,
    Leave,
}

/// A message to publish.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Publish {
    pub(super) channel: String,
    pub(super) payload: Vec<u8>,
    pub(super) lane: PublishLane,
    /// Whether to report how many members received the published message.
    pub(super) count: bool,
}

/// The kind of message to publish.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PublishLane {
    Reliable { key: String },
    Local { hops: u32 },
    Volatile { key: String },
}

/// An input line that is not a valid command.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Malformed {
    pub(super) reference: Option<Value>,
    pub(super) detail: String,
}

/// A command as deserialized from JSON, before validation.
#[derive(Debug, Deserialize)]
#[serde(tag = "cmd", rename_all = "snake_case", deny_unknown_fields)]
enum Written {
    Publish {
        channel: String,
        payload: Option<String>,
        payload_base64: Option<String>,
        hops: Option<u32>,
        volatile: Option<bool>,
        key: Option<String>,
        count: Option<bool>,
    },
    Subscribe {
        channel: String,
        history: Option<u32>,
        latest: Option<bool>,
    },
    Unsubscribe {
        channel: String,
    },
    Direct {
        to: String,
        payload: Option<String>,
        payload_base64: Option<String>,
    },
    Members {},
    Stats {},
    Filter {
        channel: String,
        verdict: WrittenVerdict,
        contains: Option<String>,
    },
    Metadata {
        payload: Option<String>,
        payload_base64: Option<String>,
    },
    Suspend {},
    Resume {},
    Ban {
        node: String,
        lasts_ms: Option<u64>,
    },
    Unban {
        node: String,
    },
    Bans {},
    Refresh {},
    Leave {},
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum WrittenVerdict {
    None,
    Local,
    Remote,
    LocalAndRemote,
}

impl Request {
    /// Parses a line.
    pub(super) fn parse(line: &[u8]) -> Result<Self, Malformed> {
        let mut object: Map<String, Value> = serde_json::from_slice(line)
            .map_err(|error| Malformed { reference: None, detail: format!("not a JSON object: {error}") })?;
        let reference = object.remove("ref");
        let parsed = if object.contains_key("cmd") {
            Written::deserialize(Value::Object(object)).map_err(|error| error.to_string()).and_then(check)
        } else {
            Err("no \"cmd\": use one of publish, subscribe, unsubscribe, direct, members, stats, filter, \
                 metadata, suspend, resume, ban, unban, bans, refresh, leave"
                .to_owned())
        };
        match parsed {
            Ok(command) => Ok(Self { reference, command }),
            Err(detail) => Err(Malformed { reference, detail }),
        }
    }
}

/// Validates a deserialized command.
fn check(written: Written) -> Result<Command, String> {
    Ok(match written {
        Written::Publish { channel, payload, payload_base64, hops, volatile, key, count } => {
            let lane = match (hops, volatile.unwrap_or(false), key) {
                (Some(_), true, _) => return Err("hops and volatile cannot be used together".into()),
                (None, true, key) => PublishLane::Volatile { key: key.unwrap_or_default() },
                (Some(_), false, Some(_)) => return Err("hops and key cannot be used together".into()),
                (Some(hops), false, None) => PublishLane::Local { hops },
                (None, false, key) => PublishLane::Reliable { key: key.unwrap_or_default() },
            };
            let count = count.unwrap_or(false);
            if count && !matches!(lane, PublishLane::Reliable { .. }) {
                return Err("count applies only to reliable messages".into());
            }
            let (channel, payload) = (name(channel)?, body(payload, payload_base64)?);
            Command::Publish(Publish { channel, payload, lane, count })
        }
        Written::Subscribe { channel, history, latest } => {
            let begin = match (history, latest.unwrap_or(false)) {
                (Some(_), true) => return Err("history and latest cannot be used together".into()),
                (last, false) => last.map(History::Last),
                (None, true) => Some(History::Latest),
            };
            if channel == ALL && begin.is_some() {
                return Err("history needs one channel: name it instead of \"*\"".into());
            }
            Command::Subscribe(name_or_all(channel)?, begin)
        }
        Written::Unsubscribe { channel } => Command::Unsubscribe(name_or_all(channel)?),
        Written::Direct { to, payload, payload_base64 } => {
            Command::Direct { to: node_id("to", &to)?, payload: body(payload, payload_base64)? }
        }
        Written::Members {} => Command::Members,
        Written::Stats {} => Command::Stats,
        Written::Filter { channel, verdict, contains } => {
            let verdict = match verdict {
                WrittenVerdict::None => Verdict::None,
                WrittenVerdict::Local => Verdict::Local,
                WrittenVerdict::Remote => Verdict::Remote,
                WrittenVerdict::LocalAndRemote => Verdict::LocalAndRemote,
            };
            Command::Filter(Rule {
                channel: name_or_all(channel)?,
                contains: contains.unwrap_or_default(),
                verdict,
            })
        }
        Written::Metadata { payload, payload_base64 } => Command::Metadata(body(payload, payload_base64)?),
        Written::Suspend {} => Command::Suspend,
        Written::Resume {} => Command::Resume,
        Written::Ban { node, lasts_ms } => {
            let lasts = lasts_ms.map_or(BAN_TIME, Duration::from_millis);
            Command::Ban { node: node_id("node", &node)?, lasts }
        }
        Written::Unban { node } => Command::Unban(node_id("node", &node)?),
        Written::Bans {} => Command::Bans,
        Written::Refresh {} => Command::Refresh,
        Written::Leave {} => Command::Leave,
    })
}

fn node_id(field: &str, text: &str) -> Result<NodeId, String> {
    text.parse().map_err(|error| format!("{field} {text:?}: {error}"))
}

fn name(channel: String) -> Result<String, String> {
    match ChannelName::new(&channel) {
        Ok(_) => Ok(channel),
        Err(error) => Err(format!("channel {channel:?}: {error}")),
    }
}

fn name_or_all(channel: String) -> Result<String, String> {
    if channel == ALL { Ok(channel) } else { name(channel) }
}

fn body(text: Option<String>, base64: Option<String>) -> Result<Vec<u8>, String> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into_bytes()),
        (None, Some(base64)) => {
            BASE64.decode(base64.as_bytes()).map_err(|error| format!("payload_base64: {error}"))
        }
        (None, None) => Err("no payload: give payload, or payload_base64 for bytes that are not text".into()),
        (Some(_), Some(_)) => Err("payload and payload_base64 cannot be used together".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Request, Malformed> {
        Request::parse(text.as_bytes())
    }

    #[test]
    fn parser_accepts_the_documented_json_commands() {
        let check =
            |text: &str, command: Command| assert_eq!(parse(text).unwrap().command, command, "{text}");
        let reliable = |key: &str| PublishLane::Reliable { key: key.into() };
        let publish = |lane, payload: &[u8]| {
            Command::Publish(Publish { channel: "c".into(), payload: payload.to_vec(), lane, count: false })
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
            Command::Subscribe("c".into(), Some(History::Last(3))),
        );
        let latest = Command::Subscribe("c".into(), Some(History::Latest));
        check(r#"{"cmd":"subscribe","channel":"c","latest":true}"#, latest);
        check(r#"{"cmd":"subscribe","channel":"*"}"#, Command::Subscribe("*".into(), None));
        check(r#"{"cmd":"members"}"#, Command::Members);
        check(r#"{"cmd":"suspend"}"#, Command::Suspend);
        check(r#"{"cmd":"bans"}"#, Command::Bans);
        check(r#"{"cmd":"metadata","payload":"away"}"#, Command::Metadata(b"away".to_vec()));
        check(r#" {"cmd":"leave"} "#, Command::Leave);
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
            Some(serde_json::json!([1, {"a": null}]))
        );
        assert_eq!(parse(r#"{"cmd":"fly","ref":7}"#).unwrap_err().reference, Some(Value::from(7)));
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
    }
}
