//! The human-readable output of `store`.

use std::time::Duration;

use indicatif::DecimalBytes;
use peerchannel::Channels;
use peerchannel::store::{Contents, Loss, RuleUsage, Tally, Verification};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::args::duration_text;
use crate::printable::printable;

const DAY: Duration = Duration::from_hours(24);

pub(super) fn info(Contents { id, health, channels, damage, .. }: &Contents) -> String {
    let id = id.map_or_else(|| "none yet: this is a backup".to_owned(), |id| format!("{id:016x}"));
    let free = health.free_bytes.map_or_default(|free| format!(", {} free", DecimalBytes(free)));
    let mut lines = vec![
        format!("id       {id}"),
        format!("disk     {}{free}", DecimalBytes(health.disk_bytes)),
        format!(
            "archive  {} in {}",
            count(health.messages, "message"),
            count(channels.len() as u64, "channel")
        ),
        format!("outbox   {}", count(health.outbox_messages, "message")),
    ];
    lines.extend(health.rules.iter().map(rule));
    lines.push(match health.damage_count {
        0 if !health.has_unidentified_loss && health.damaged_messages + health.damaged_values == 0 => {
            "damage   none known".to_owned()
        }
        times => format!(
            "damage   found {}; still missing: {} and {}",
            count(times, "time"),
            count(health.damaged_messages, "message"),
            count(health.damaged_values, "value")
        ),
    });
    let findings = damage.iter().map(|damage| format!("{}  {damage}", date(Some(damage.found_ms))));
    lines.extend(
        findings.chain(losses(&[], health.has_unidentified_loss)).map(|line| format!("         {line}")),
    );
    let row = |[messages, values, bytes, oldest, newest, name]: [String; 6]| {
        format!("{messages:>10}  {values:>7}  {bytes:>10}  {oldest:20}  {newest:20}  {name}")
    };
    if !channels.is_empty() {
        lines.extend([
            String::new(),
            row(["MESSAGES", "VALUES", "BYTES", "OLDEST", "NEWEST", "CHANNEL"].map(str::to_owned)),
        ]);
    }
    lines.extend(channels.iter().map(|(name, usage)| {
        row([
            usage.messages.to_string(),
            usage.values.to_string(),
            DecimalBytes(usage.bytes).to_string(),
            date(usage.oldest_ms),
            date(usage.newest_ms),
            printable(name.as_str()),
        ])
    }));
    lines.join("\n")
}

pub(super) fn verification(found: &Verification) -> String {
    let mut lines: Vec<_> = found.damage.iter().map(ToString::to_string).collect();
    lines.extend(losses(&found.losses, found.has_unidentified_loss));
    lines.push(format!(
        "verified {}: {}",
        DecimalBytes(found.bytes),
        if found.is_intact() { "intact" } else { "damaged" }
    ));
    lines.join("\n")
}

pub(super) fn losses(losses: &[Loss], has_unidentified: bool) -> Vec<String> {
    let describe = |loss: &Loss| match loss {
        Loss::Messages(range) => {
            let stream = range.stream();
            format!(
                "messages {} to {} from {} in {}",
                range.first(),
                range.last(),
                stream.origin.short(),
                stream.channel
            )
        }
        Loss::Value(channel, key) => format!("the value of {} in {channel}", String::from_utf8_lossy(key)),
        Loss::OutboxMessage(channel) => format!("an outbox message for {channel}"),
        other => format!("{other:?}"),
    };
    let unidentified = has_unidentified.then(|| "records that cannot be identified".to_owned());
    losses
        .iter()
        .map(describe)
        .chain(unidentified)
        .map(|what| format!("lost: {}", printable(&what)))
        .collect()
}

pub(super) fn counts(tally: &Tally) -> String {
    format!("{} and {}", count(tally.messages, "message"), count(tally.values, "value"))
}

pub(super) fn count(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

pub(super) fn channels(channels: &Channels) -> String {
    match channels {
        Channels::All => "all channels".to_owned(),
        Channels::Matching(pattern) => format!("{:?}", pattern.as_str()),
        Channels::One(name) => format!("{:?}", name.as_str()),
    }
}

fn rule(rule: &RuleUsage) -> String {
    let age = match rule.age_max {
        Some(age) if age >= DAY && age.as_secs().is_multiple_of(DAY.as_secs()) => {
            format!(", for {}d", age.as_secs() / DAY.as_secs())
        }
        Some(age) => format!(", for {}", duration_text(age)),
        None => String::new(),
    };
    format!(
        "keeps    {}: {} of {}{age}",
        channels(&rule.channels),
        DecimalBytes(rule.bytes),
        DecimalBytes(rule.bytes_max)
    )
}

fn date(ms: Option<u64>) -> String {
    let time = ms.and_then(|ms| OffsetDateTime::from_unix_timestamp((ms / 1000).cast_signed()).ok());
    time.and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_else(|| "-".to_owned())
}
