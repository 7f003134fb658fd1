//! The commands of `node --json` as they are written in JSON, and their validation.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use data_encoding::BASE64;
use peerchannel::channel::{DUE_HEADER, Headers};
use peerchannel::security::{Invitee, MemberRole, Rights};
use peerchannel::{ChannelName, ChannelPattern, Channels, MemberName, NodeId, Verdict};
use serde::Deserialize;
use serde_json::Value;

use super::{Command, Copies, OutgoingRequest, Publish, PublishLane, Recipients};
use crate::args::{Action, BACKLOG_MAX, StartAt, parse_due, parse_since};
use crate::commands::BAN_TIME;
use crate::commands::node::filter::Rule;
use crate::commands::node::inbox::ALL;
use crate::commands::node::permissions::PermissionCommand;
use crate::commands::subscribe::Start;
use crate::group_action::GroupAction;
use crate::group_options::GroupOptions;
use crate::job_result::{JobResult, Retry};

/// Default timeout of a request, as for the `request` command.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Default timeout of a storage receipt, as for the `publish` command.
const STORED_TIMEOUT: Duration = Duration::from_secs(30);

/// A command as deserialized from JSON, before validation.
#[derive(Debug, Deserialize)]
#[serde(tag = "cmd", rename_all = "snake_case", deny_unknown_fields)]
enum Written {
    Publish(WrittenPublish),
    Subscribe(WrittenSubscribe),
    Unsubscribe { channel: Option<String>, pattern: Option<String> },
    Direct { to: String, payload: Option<String>, payload_base64: Option<String> },
    Request(WrittenRequest),
    Serve { channel: String, concurrency: Option<NonZeroUsize> },
    StopServing { channel: String },
    Reply { request: u64, payload: Option<String>, payload_base64: Option<String> },
    Fail(WrittenFail),
    Consume(WrittenConsume),
    StopConsuming { group: String },
    Ack { job: u64 },
    Release { job: u64 },
    Groups { backlog_max: Option<u64> },
    Group(WrittenGroup),
    Channels { pattern: Option<String> },
    Members {},
    Stats {},
    Filter { channel: String, verdict: WrittenVerdict, contains: Option<String> },
    Metadata { payload: Option<String>, payload_base64: Option<String> },
    Suspend {},
    Resume {},
    Ban { node: String, lasts_ms: Option<u64> },
    Unban { node: String },
    Bans {},
    Invite { name: String, rights: String, roles: Option<Vec<String>>, lifetime_ms: Option<u64> },
    Expel { name: String },
    Expulsions {},
    Roster {},
    PreviewExpulsion { name: String },
    Reinstate { names: Vec<String> },
    SetRights { name: String, rights: String, roles: Option<Vec<String>> },
    Refresh {},
    Leave { timeout_ms: Option<u64> },
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenPublish {
    channel: String,
    payload: Option<String>,
    payload_base64: Option<String>,
    hops: Option<u32>,
    volatile: Option<bool>,
    key: Option<String>,
    id: Option<String>,
    headers: Option<BTreeMap<String, Value>>,
    due: Option<Value>,
    count: Option<bool>,
    stored: Option<NonZeroUsize>,
    timeout_ms: Option<u64>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenSubscribe {
    channel: Option<String>,
    pattern: Option<String>,
    history: Option<u32>,
    since: Option<Value>,
    latest: Option<bool>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenConsume {
    group: String,
    channel: Option<String>,
    pattern: Option<String>,
    concurrency: Option<usize>,
    attempts: Option<u32>,
    backoff_ms: Option<u64>,
    dead_letters: Option<String>,
    start: Option<StartAt>,
    since: Option<Value>,
    until_caught_up: Option<bool>,
    require_archive: Option<bool>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenGroup {
    action: Action,
    group: String,
    channel: Option<String>,
    pattern: Option<String>,
    start: Option<StartAt>,
    since: Option<Value>,
    limit: Option<usize>,
    all: Option<bool>,
    letters: Option<Vec<String>>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenFail {
    request: Option<u64>,
    job: Option<u64>,
    reason: String,
    retry_after_ms: Option<u64>,
    reject: Option<bool>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenRequest {
    channel: String,
    payload: Option<String>,
    payload_base64: Option<String>,
    to: Option<String>,
    all: Option<bool>,
    quorum: Option<NonZeroUsize>,
    no_failover: Option<bool>,
    timeout_ms: Option<u64>,
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum WrittenVerdict {
    None,
    Local,
    Remote,
    LocalAndRemote,
}

/// Deserializes and validates a command.
pub(super) fn parse(command: Value) -> Result<Command, String> {
    Written::deserialize(command).map_err(|error| error.to_string()).and_then(check)
}

/// Validates a deserialized command.
fn check(written: Written) -> Result<Command, String> {
    Ok(match written {
        Written::Publish(publish) => publish.check()?,
        Written::Subscribe(subscribe) => subscribe.check()?,
        Written::Unsubscribe { channel, pattern } => Command::Unsubscribe(channels(channel, pattern)?),
        Written::Direct { to, payload, payload_base64 } => {
            Command::Direct { to: node_id("to", &to)?, payload: body(payload, payload_base64)? }
        }
        Written::Request(request) => request.check()?,
        Written::Serve { channel, concurrency } => {
            Command::Serve { channel: name(&channel)?, concurrency: concurrency.map(NonZeroUsize::get) }
        }
        Written::StopServing { channel } => Command::StopServing(name(&channel)?),
        Written::Reply { request, payload, payload_base64 } => {
            Command::Answer { request, result: Ok(body(payload, payload_base64)?) }
        }
        Written::Fail(fail) => fail.check()?,
        Written::Consume(consume) => consume.check()?,
        Written::StopConsuming { group } => Command::StopConsuming(group),
        Written::Ack { job } => Command::Finish { job, result: JobResult::Acknowledged },
        Written::Release { job } => Command::Finish { job, result: JobResult::Released },
        Written::Groups { backlog_max } => {
            Command::Groups { backlog_max: backlog_max.unwrap_or(BACKLOG_MAX) }
        }
        Written::Group(group) => group.check()?,
        Written::Channels { pattern } => {
            Command::Channels(channels(None, Some(pattern.unwrap_or_else(|| "#".to_owned())))?)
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
            // `*` is a valid name too.
            name(&channel)?;
            Command::Filter(Rule { channel, contains: contains.unwrap_or_default(), verdict })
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
        Written::Invite { name, rights, roles, lifetime_ms } => {
            let name = MemberName::new(&name).map_err(|error| format!("name {name:?}: {error}"))?;
            let mut invitee = Invitee::new(name, parse_rights(&rights, roles)?);
            invitee.lifetime = lifetime_ms.map_or(invitee.lifetime, Duration::from_millis);
            Command::Permission(PermissionCommand::Invite(invitee))
        }
        Written::Expel { name } => Command::Permission(PermissionCommand::Expel(name)),
        Written::Expulsions {} => Command::Permission(PermissionCommand::Expulsions),
        Written::Roster {} => Command::Permission(PermissionCommand::Roster),
        Written::PreviewExpulsion { name } => Command::Permission(PermissionCommand::PreviewExpulsion(name)),
        Written::Reinstate { names } => Command::Permission(PermissionCommand::Reinstate(names)),
        Written::SetRights { name, rights, roles } => {
            Command::Permission(PermissionCommand::SetRights(name, parse_rights(&rights, roles)?))
        }
        Written::Refresh {} => Command::Refresh,
        Written::Leave { timeout_ms } => Command::Leave(Duration::from_millis(timeout_ms.unwrap_or(0))),
    })
}

fn parse_rights(text: &str, roles: Option<Vec<String>>) -> Result<Rights, String> {
    let mut rights = text.parse().map_err(|error| format!("rights: {error}"))?;
    for role in roles.unwrap_or_default() {
        let role: MemberRole = role.parse().map_err(|error| format!("roles: {error}"))?;
        rights = role.add_to(&rights).map_err(|error| format!("rights: {error}"))?;
    }
    Ok(rights)
}

impl WrittenPublish {
    fn check(self) -> Result<Command, String> {
        let count = self.count.unwrap_or(false);
        let reliable_only = [
            ("count", count),
            ("stored", self.stored.is_some()),
            ("id", self.id.is_some()),
            ("headers", self.headers.is_some()),
            ("due", self.due.is_some()),
        ];
        let mut headers = headers(&self.headers.unwrap_or_default())?;
        if let Some(due) = &self.due {
            headers.append(DUE_HEADER, due_ms(due)?.to_string()).map_err(|error| format!("due: {error}"))?;
        }
        let lane = match (self.hops, self.volatile.unwrap_or(false), self.key) {
            (Some(_), true, _) => return Err("hops and volatile cannot be used together".into()),
            (None, true, key) => PublishLane::Volatile { key: key.unwrap_or_default() },
            (Some(_), false, Some(_)) => return Err("hops and key cannot be used together".into()),
            (Some(hops), false, None) => PublishLane::Local { hops },
            (None, false, key) => {
                PublishLane::Reliable { key: key.unwrap_or_default(), id: self.id, headers }
            }
        };
        if !matches!(lane, PublishLane::Reliable { .. })
            && let Some((field, _)) = reliable_only.iter().find(|(_, is_given)| *is_given)
        {
            return Err(format!("{field} applies only to reliable messages"));
        }
        if self.timeout_ms.is_some() && self.stored.is_none() {
            return Err("timeout_ms applies only to stored".into());
        }
        let within = self.timeout_ms.map_or(STORED_TIMEOUT, Duration::from_millis);
        Ok(Command::Publish(Publish {
            channel: name(&self.channel)?,
            payload: body(self.payload, self.payload_base64)?,
            lane,
            count,
            stored: self.stored.map(|count| Copies { count: count.get(), within }),
        }))
    }
}

impl WrittenSubscribe {
    fn check(self) -> Result<Command, String> {
        let history = match (self.history, self.since, self.latest.unwrap_or(false)) {
            (last, None, false) => last.map(Start::Last),
            (None, Some(time), false) => Some(Start::Since(since(&time)?)),
            (None, None, true) => Some(Start::Latest),
            _ => return Err("history, since and latest cannot be used together".into()),
        };
        let channels = channels(self.channel, self.pattern)?;
        if channels == Channels::All && history.is_some() {
            return Err("history needs one channel or a pattern: name it instead of \"*\"".into());
        }
        Ok(Command::Subscribe(channels, history))
    }
}

impl WrittenFail {
    fn check(self) -> Result<Command, String> {
        let retry = match (self.retry_after_ms, self.reject.unwrap_or_default()) {
            (None, false) => Retry::AfterBackoff,
            (Some(delay_ms), false) => Retry::After(Duration::from_millis(delay_ms)),
            (None, true) => Retry::Never,
            (Some(_), true) => return Err("give retry_after_ms or reject, not both".into()),
        };
        match (self.request, self.job) {
            (Some(request), None) if retry == Retry::AfterBackoff => {
                Ok(Command::Answer { request, result: Err(self.reason) })
            }
            (Some(_), None) => Err("retry_after_ms and reject are only for a job".into()),
            (None, Some(job)) => Ok(Command::Finish { job, result: JobResult::Failed(self.reason, retry) }),
            _ => Err("give either request or job".into()),
        }
    }
}

impl WrittenRequest {
    fn check(self) -> Result<Command, String> {
        let failover = !self.no_failover.unwrap_or(false);
        let recipients = match (self.to, self.all.unwrap_or(false), self.quorum) {
            (Some(_), true, _) => return Err("to and all cannot be used together".into()),
            (_, false, Some(_)) => return Err("quorum applies only to all".into()),
            (None, false, None) => Recipients::Any { failover },
            _ if !failover => return Err("no_failover cannot be used together with to or all".into()),
            (Some(to), false, None) if to.is_empty() => {
                return Err("to is empty: give an id or a name".into());
            }
            (Some(to), false, None) => Recipients::One(to),
            (None, true, quorum) => Recipients::All { quorum: quorum.map(NonZeroUsize::get) },
        };
        Ok(Command::Request(OutgoingRequest {
            channel: name(&self.channel)?,
            payload: body(self.payload, self.payload_base64)?,
            recipients,
            within: self.timeout_ms.map_or(REQUEST_TIMEOUT, Duration::from_millis),
        }))
    }
}

impl WrittenConsume {
    fn check(self) -> Result<Command, String> {
        if self.start.is_some() && self.since.is_some() {
            return Err("start and since cannot be used together".into());
        }
        Ok(Command::Consume(GroupOptions {
            name: self.group,
            channels: channels(self.channel, self.pattern)?,
            concurrency: self.concurrency,
            attempts: self.attempts,
            backoff: self.backoff_ms.map(Duration::from_millis),
            dead_letters: self.dead_letters,
            start: self.start,
            since: self.since.as_ref().map(since).transpose()?,
            until_caught_up: self.until_caught_up.unwrap_or(false),
            requires_archive: self.require_archive.unwrap_or(false),
        }))
    }
}

impl WrittenGroup {
    fn check(self) -> Result<Command, String> {
        let has_channels = self.channel.is_some() || self.pattern.is_some();
        let action = GroupAction {
            action: self.action,
            name: self.group,
            channels: if has_channels { Some(channels(self.channel, self.pattern)?) } else { None },
            start: self.start,
            since: self.since.as_ref().map(since).transpose()?,
            limit: self.limit,
            all: self.all.unwrap_or(false),
            letters: self.letters.unwrap_or_default(),
        };
        action.check(str::to_owned)?;
        Ok(Command::Group(action))
    }
}

/// Converts a time, given in ms since 1970 or as text like that of `--due`.
fn due_ms(written: &Value) -> Result<u128, String> {
    match (written.as_str(), written.as_u64()) {
        (Some(text), _) => {
            parse_due(text).map(|time| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis())
        }
        (_, Some(ms)) => Ok(ms.into()),
        _ => Err("expected ms since 1970, or text such as \"10m\"".to_owned()),
    }
    .map_err(|why| format!("due {written}: {why}"))
}

/// Converts headers from their form in events, where a name that repeats has an array of values.
fn headers(written: &BTreeMap<String, Value>) -> Result<Headers, String> {
    let mut headers = Headers::new();
    for (name, values) in written {
        for value in values.as_array().map_or(std::slice::from_ref(values), Vec::as_slice) {
            let text =
                value.as_str().ok_or_else(|| format!("header {name:?}: expected text, not {value}"))?;
            headers.append(name, text).map_err(|error| format!("header {name:?}: {error}"))?;
        }
    }
    Ok(headers)
}

/// Converts a past time, given in ms since 1970 or as text like that of `--since`.
fn since(written: &Value) -> Result<SystemTime, String> {
    let time = match (written.as_str(), written.as_u64()) {
        (Some(text), _) => parse_since(text),
        (_, Some(ms)) => UNIX_EPOCH
            .checked_add(Duration::from_millis(ms))
            .filter(|time| *time <= SystemTime::now())
            .ok_or_else(|| "that is in the future".to_owned()),
        _ => Err("expected ms since 1970, or text such as \"2h\"".to_owned()),
    };
    time.map_err(|why| format!("since {written}: {why}"))
}

fn node_id(field: &str, text: &str) -> Result<NodeId, String> {
    text.parse().map_err(|error| format!("{field} {text:?}: {error}"))
}

fn name(channel: &str) -> Result<ChannelName, String> {
    ChannelName::new(channel).map_err(|error| format!("channel {channel:?}: {error}"))
}

fn channels(channel: Option<String>, pattern: Option<String>) -> Result<Channels, String> {
    match (channel, pattern) {
        (Some(channel), None) if channel == ALL => Ok(Channels::All),
        (Some(channel), None) => name(&channel).map(Channels::One),
        (None, Some(pattern)) => ChannelPattern::new(&pattern)
            .map(Channels::Matching)
            .map_err(|error| format!("pattern {pattern:?}: {error}")),
        (None, None) => Err("no channel: give channel or pattern".into()),
        (Some(_), Some(_)) => Err("channel and pattern cannot be used together".into()),
    }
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
