//! The output of `store --json`, as docs/reference/json.md describes it.

use std::io::{self, Write};

use data_encoding::BASE64;
use peerchannel::Channels;
use peerchannel::store::{Contents, Damage, Loss, RuleUsage, StoredMessage, Tally, Verification};
use serde::Serialize;
use serde_json::{Value, json};

use crate::json::{Attributes, Body};

#[derive(Serialize)]
#[serde(tag = "event", rename = "message")]
struct MessageLine<'a> {
    channel: &'a str,
    from: String,
    name: &'a str,
    epoch: u64,
    seq: u64,
    published_ms: u64,
    stored_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(flatten)]
    attributes: Attributes,
    #[serde(flatten)]
    body: Body,
}

pub(super) fn write_message(output: &mut impl Write, message: &StoredMessage) -> io::Result<()> {
    let key = str::from_utf8(&message.key).ok();
    let line = MessageLine {
        channel: message.stream.channel.as_str(),
        from: message.stream.origin.to_string(),
        name: message.name.as_str(),
        epoch: message.stream.epoch.get(),
        seq: message.sequence.get(),
        published_ms: message.published_ms,
        stored_ms: message.stored_ms,
        key: key.filter(|key| !key.is_empty()),
        key_base64: key.is_none().then(|| BASE64.encode(&message.key)),
        attributes: Attributes::new(message.id(), &message.headers),
        body: Body::new(&message.payload),
    };
    serde_json::to_writer(&mut *output, &line)?;
    output.write_all(b"\n")
}

pub(super) fn info(Contents { id, health, channels, damage: findings, .. }: &Contents) -> Value {
    let channels = channels.iter().map(|(name, usage)| {
        json!({
            "channel": name.as_str(),
            "messages": usage.messages,
            "damaged_messages": usage.damaged_messages,
            "values": usage.values,
            "bytes": usage.bytes,
            "oldest_ms": usage.oldest_ms,
            "newest_ms": usage.newest_ms,
        })
    });
    json!({
        "event": "store_info",
        "id": id.map(|id| format!("{id:016x}")),
        "disk_bytes": health.disk_bytes,
        "free_bytes": health.free_bytes,
        "messages": health.messages,
        "outbox_messages": health.outbox_messages,
        "outbox_bytes": health.outbox_bytes,
        "damage_count": health.damage_count,
        "damaged_messages": health.damaged_messages,
        "damaged_values": health.damaged_values,
        "unidentified_loss": health.has_unidentified_loss,
        "rules": Value::from_iter(health.rules.iter().map(rule)),
        "channels": Value::from_iter(channels),
        "damage": Value::from_iter(findings.iter().map(damage)),
    })
}

pub(super) fn verification(found: &Verification) -> Value {
    json!({
        "event": "store_verified",
        "intact": found.is_intact(),
        "bytes": found.bytes,
        "damage": Value::from_iter(found.damage.iter().map(damage)),
        "losses": Value::from_iter(found.losses.iter().map(loss)),
        "unidentified_loss": found.has_unidentified_loss,
    })
}

pub(super) fn purged(tally: &Tally) -> Value {
    json!({ "event": "store_purged", "messages": tally.messages, "values": tally.values })
}

pub(super) fn backed_up(tally: &Tally) -> Value {
    json!({
        "event": "store_backed_up",
        "messages": tally.messages,
        "values": tally.values,
        "omitted_outbox_messages": tally.omitted_outbox_messages,
        "losses": Value::from_iter(tally.losses.iter().map(loss)),
        "unidentified_loss": tally.has_unidentified_loss,
    })
}

fn rule(rule: &RuleUsage) -> Value {
    json!({
        "pattern": if let Channels::Matching(pattern) = &rule.channels { Some(pattern.as_str()) } else { None },
        "bytes": rule.bytes,
        "bytes_max": rule.bytes_max,
        "age_max_ms": rule.age_max.and_then(|age| u64::try_from(age.as_millis()).ok()),
    })
}

fn damage(damage: &Damage) -> Value {
    json!({
        "file": damage.file,
        "found_ms": damage.found_ms,
        "bytes": damage.bytes,
        "messages": damage.messages,
        "values": damage.values,
        "outbox_messages": damage.outbox_messages,
    })
}

fn loss(loss: &Loss) -> Value {
    match loss {
        Loss::Messages(range) => json!({
            "kind": "messages",
            "channel": range.stream().channel.as_str(),
            "from": range.stream().origin.to_string(),
            "epoch": range.stream().epoch.get(),
            "first": range.first().get(),
            "last": range.last().get(),
        }),
        Loss::Value(channel, key) => {
            json!({ "kind": "value", "channel": channel.as_str(), "key": String::from_utf8_lossy(key) })
        }
        Loss::OutboxMessage(channel) => json!({ "kind": "outbox", "channel": channel.as_str() }),
        _ => json!({ "kind": "other" }),
    }
}
