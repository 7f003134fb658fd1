//! The `[tuning]` table of the configuration file: advanced parameters that are rarely needed.
//!
//! [`KEYS`] is their only definition: the parser, `peerchannel config default` and the documentation are
//! derived from it.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use peerchannel::Config;
use peerchannel::options::parse_duration;

use super::duration::{duration_value, parse_bool, parse_size};
use super::unknown_key::unknown_key;

/// A tunable parameter of the library's configuration.
#[derive(Debug)]
pub(crate) struct Key {
    /// The name of the parameter's field in the library's `Config`.
    pub(crate) name: &'static str,
    /// The description shown to the user.
    pub(crate) about: &'static str,
    /// A description of the valid values.
    pub(crate) must: &'static str,
    field: Field,
}

/// An accessor for the parameter's field in `Config`.
#[derive(Debug)]
enum Field {
    Size(fn(&mut Config) -> &mut usize),
    Switch(fn(&mut Config) -> &mut bool),
    Time(fn(&mut Config) -> &mut Duration),
}

use Field::{Size, Switch, Time};

const fn key(name: &'static str, field: Field, must: &'static str, about: &'static str) -> Key {
    Key { name, about, must, field }
}

/// All tunable parameters, the most commonly used first.
#[rustfmt::skip] // A table.
pub(crate) const KEYS: &[Key] = &[
    key("max_message", Size(|c| &mut c.mesh.max_message), "1 to 67108864, at most a quarter of retention_bytes",
        "Maximum size in bytes of a reliable message that this node publishes"),
    key("retention_bytes", Size(|c| &mut c.mesh.retention_bytes), "65536 to 17179869184",
        "Bytes of messages retained for members that missed them"),
    key("hold_back_bytes", Size(|c| &mut c.mesh.hold_back_bytes), "max_message to 17179869184",
        "Buffer in bytes for out-of-order and partly received messages; larger messages are not accepted"),
    key("publish_window_bytes", Size(|c| &mut c.mesh.publish_window_bytes), "max_message to half of retention_bytes",
        "Bytes of published messages that a neighbor may leave unacknowledged before publishing blocks; other members may lag by twice as much"),
    key("held_alone_bytes", Size(|c| &mut c.mesh.held_alone_bytes), "max_message to half of retention_bytes",
        "Bytes of published messages buffered until there is a neighbor; publishing fails when full"),
    key("subscription_bytes", Size(|c| &mut c.subscription_bytes), "at least 1",
        "Bytes of unread messages per subscription; when full, the oldest are dropped and reported as `lagged`"),
    key("subscription_items", Size(|c| &mut c.subscription_items), "at least 1",
        "The same limit as a number of messages"),
    key("trees", Switch(|c| &mut c.mesh.trees), "true or false",
        "Send this node's messages along broadcast trees; false floods every link, which is faster for an infrequent publisher but uses about seven times the bandwidth"),
    key("referrals", Switch(|c| &mut c.mesh.referrals), "true or false",
        "Use referrals from other members to find neighbors; if false, the resolvers determine the topology"),
    key("low_power_connections", Switch(|c| &mut c.low_power_connections), "true or false",
        "Send keep-alives every 27s instead of every 3s, which is one part of the low-power preset"),
    key("intermittent", Switch(|c| &mut c.mesh.intermittent), "true or false",
        "This node may stop at any time, like a browser tab: publishers never wait for it, and it takes no custody"),
    key("selective", Switch(|c| &mut c.mesh.selective), "true or false",
        "Receive only the subscribed channels, unless the mesh needs this node as a full member; part of the low-power preset"),
    key("standalone", Switch(|c| &mut c.mesh.standalone), "true or false",
        "Also work without other members: commit and archive own messages, and serve history, as `mqtt` does"),
    key("full_mesh_members_max", Size(|c| &mut c.mesh.full_mesh_members_max), "1 to 65",
        "Largest mesh in which every member links to every other"),
    key("members_max", Size(|c| &mut c.mesh.members_max), "2 to 1048576",
        "Size of the member table, which holds a sample in a larger mesh; use the same value on all members"),
    key("dialable_high", Size(|c| &mut c.mesh.dialable_high), "max-neighbors to 64",
        "Replaces max-neighbors on a reachable node in a mesh of more than ten members"),
    key("streams_max", Size(|c| &mut c.mesh.streams_max), "16 to 1048576",
        "Maximum number of tracked streams (one publisher in one channel); more are refused, and one publisher may use half of them per join; use the same value on all members"),
    key("channels_per_origin_max", Size(|c| &mut c.mesh.channels_per_origin_max), "0 to 1048576",
        "Maximum channels per publisher with messages in flight; 0 means half of streams_max, at most 16384"),
    key("passive_max", Size(|c| &mut c.mesh.passive_max), "8 to 4096",
        "Size of the passive view: candidate neighbors learned from other members"),
    key("candidates_max", Size(|c| &mut c.mesh.candidates_max), "8 to 65536",
        "Maximum number of candidate neighbors learned from resolvers"),
    key("min_rate", Size(|c| &mut c.mesh.min_rate), "0 to 1073741824",
        "Bytes per second that a member must consume for publishers to wait for it; with 0, any progress is enough"),
    key("slow_after", Time(|c| &mut c.mesh.slow_after), "100ms to 24h",
        "How long a stalled neighbor may block publishers"),
    key("connect_timeout", Time(|c| &mut c.mesh.connect_timeout), "100ms to 24h",
        "Time limit for an admitted node to become a neighbor"),
    key("resolve_interval", Time(|c| &mut c.mesh.resolve_interval), "100ms to 24h",
        "Interval between resolver lookups while this node has enough neighbors"),
    key("audit_interval", Time(|c| &mut c.mesh.audit_interval), "100ms to 24h",
        "Interval between liveness checks of a random member that is not a neighbor"),
    key("repair_limit", Time(|c| &mut c.mesh.repair_limit), "100ms to 24h",
        "How long to try to recover missing messages before reporting a gap"),
    key("leave_timeout", Time(|c| &mut c.mesh.leave_timeout), "0s to 24h; leaving never takes more than 2s",
        "How long a leaving node waits for its last messages to be acknowledged"),
];

impl Key {
    /// Returns this parameter's value in `config`.
    pub(crate) fn value(&self, config: &Config) -> Value {
        let mut config = config.clone();
        match self.field {
            Size(field) => Value::Size(*field(&mut config)),
            Switch(field) => Value::Switch(*field(&mut config)),
            Time(field) => Value::Time(*field(&mut config)),
        }
    }

    fn parse(&self, text: &str) -> Result<Value, String> {
        match self.field {
            Size(_) => parse_size(text).and_then(|size| {
                usize::try_from(size)
                    .map(Value::Size)
                    .map_err(|_| format!("{size} is too large for this platform"))
            }),
            Switch(_) => {
                parse_bool(text).map(Value::Switch).ok_or_else(|| "expected true or false".to_owned())
            }
            // The library's validation checks the range.
            Time(_) => parse_duration(text).map(Value::Time).map_err(|error| error.to_string()),
        }
    }

    fn set(&self, config: &mut Config, value: Value) {
        match (&self.field, value) {
            (Size(field), Value::Size(size)) => *field(config) = size,
            (Switch(field), Value::Switch(on)) => *field(config) = on,
            (Time(field), Value::Time(time)) => *field(config) = time,
            // `parse` never yields a value of another type.
            _ => {}
        }
    }
}

/// The value of a parameter. `Display` formats it as TOML.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Value {
    /// Bytes, or a count.
    Size(usize),
    /// On or off.
    Switch(bool),
    /// A duration.
    Time(Duration),
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Size(size) => write!(f, "{size}"),
            Self::Switch(on) => write!(f, "{on}"),
            Self::Time(time) => write!(f, "{:?}", duration_value(*time)),
        }
    }
}

/// A parameter that the user set as `KEY=VALUE`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tuned {
    pub(crate) name: &'static str,
    pub(crate) value: Value,
}

impl FromStr for Tuned {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, value) = text.split_once('=').ok_or("expected KEY=VALUE, such as max_message=65536")?;
        let name = name.trim().replace('-', "_");
        let key =
            KEYS.iter().find(|key| key.name == name).ok_or_else(|| unknown_key(&name, suggestions()))?;
        let fault = |why| match key.field {
            Switch(_) => format!("{name} is {:?}: {why}", value.trim()),
            Size(_) | Time(_) => format!("{name} is {:?}: {why}; it must be {}", value.trim(), key.must),
        };
        let value = key.parse(value).map_err(fault)?;
        Ok(Self { name: key.name, value })
    }
}

/// Returns each key, with the text by which an error suggests it.
pub(super) fn suggestions<'a>() -> impl Iterator<Item = (&'a str, String)> {
    KEYS.iter().map(|key| (key.name, format!("{} in the table [tuning]", key.name)))
}

/// The largest valid `max_message`.
pub(crate) const MESSAGE_MAX: usize = 64 << 20;

/// Returns whether the user has set `max_message`, or a buffer that must hold such a message.
pub(crate) fn limits_messages(tuned: &[Tuned]) -> bool {
    let names =
        ["max_message", "retention_bytes", "publish_window_bytes", "held_alone_bytes", "hold_back_bytes"];
    tuned.iter().any(|tuned| names.contains(&tuned.name))
}

/// Applies the tuning values that the user set to `config`, and adjusts any defaults that would conflict with
/// them. For a repeated key, the later value wins. The user's values are never adjusted; if they conflict
/// with each other, the library's validation reports it.
pub(crate) fn apply(tuned: &[Tuned], config: &mut Config) {
    let size = |name| {
        tuned.iter().rev().find_map(|tuned| match tuned.value {
            Value::Size(size) if tuned.name == name => Some(size),
            _ => None,
        })
    };
    let lower = |field: &mut usize, bounds: &[Option<usize>]| {
        *field = bounds.iter().flatten().fold(*field, |size, bound| size.min(*bound));
    };
    let mesh = &mut config.mesh;
    let retention = size("retention_bytes");
    let half = [retention.map(|bytes| bytes / 2)];
    lower(&mut mesh.publish_window_bytes, &half);
    lower(&mut mesh.held_alone_bytes, &half);
    // Grow the buffers to fit a larger `max_message`. Explicit sizes override this below.
    if let Some(message) = size("max_message") {
        mesh.retention_bytes = mesh.retention_bytes.max(message.saturating_mul(4));
        for buffer in [&mut mesh.publish_window_bytes, &mut mesh.held_alone_bytes, &mut mesh.hold_back_bytes]
        {
            *buffer = (*buffer).max(message);
        }
    }
    // The largest message must fit in each buffer, and four times in the retention.
    let buffers = ["publish_window_bytes", "held_alone_bytes", "hold_back_bytes"].map(size);
    lower(&mut mesh.max_message, &buffers);
    lower(&mut mesh.max_message, &[retention.map(|bytes| bytes / 4)]);
    for tuned in tuned {
        if let Some(key) = KEYS.iter().find(|key| key.name == tuned.name) {
            key.set(config, tuned.value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn applied(text: &str) -> Config {
        let mut config = Config::default();
        let tuned: Vec<Tuned> = text.split_whitespace().map(|item| item.parse().unwrap()).collect();
        apply(&tuned, &mut config);
        config
    }

    #[test]
    fn defaults_adjust_to_avoid_conflict_with_explicit_values() {
        assert!(applied("").mesh.trees && !applied("trees=false").mesh.trees);
        for text in [
            "max_message=20000000",
            "retention_bytes=100000",
            "hold_back_bytes=1000",
            "held_alone_bytes=500",
            "streams_max=16",
        ] {
            assert_eq!(applied(text).validate(), Ok(()), "{text}");
        }
        let mesh = applied("retention_bytes=100000").mesh;
        assert_eq!(
            (mesh.max_message, mesh.publish_window_bytes, mesh.held_alone_bytes),
            (25_000, 50_000, 50_000)
        );
        assert_eq!(applied("retention_bytes=1GB").mesh.max_message, Config::default().mesh.max_message);
        assert_eq!(applied("slow_after=5s slow_after=7s").mesh.slow_after, Duration::from_secs(7));
    }

    #[test]
    fn explicit_values_are_never_adjusted() {
        let check = |text: &str, part: &str| {
            let error = applied(text).validate().unwrap_err().to_string();
            assert!(error.contains(part), "{text}: {error}");
        };
        check("retention_bytes=100000 max_message=30000", "max_message is 30000");
        check("max_message=2000 held_alone_bytes=1000", "held_alone_bytes is 1000");
        check("retention_bytes=1000", "retention_bytes is 1000, it must be 65536 to");
    }

    #[test]
    fn invalid_tuning_error_shows_expected_syntax() {
        let check = |text: &str, part: &str| {
            let error = text.parse::<Tuned>().unwrap_err();
            assert!(error.contains(part), "{text}: {error}");
        };
        check("max_mesage=1", "did you mean max_message");
        check("max_message", "expected KEY=VALUE");
        check("max_message=lots", "max_message is \"lots\": expected a size");
        check("trees=perhaps", "expected true or false");
        check("slow_after=soon", "expected a time");
    }

    #[test]
    fn default_values_round_trip() {
        for key in KEYS {
            let text = key.value(&Config::default()).to_string();
            let tuned = format!("{}={}", key.name, text.trim_matches('"'));
            assert_eq!(applied(&tuned), Config::default(), "{tuned}");
        }
    }

    /// Every field of the library's `Config` is either a tuning key or an option.
    #[test]
    fn every_config_field_is_settable() {
        let options = [
            "mesh",
            "neighbors_low",
            "neighbors_target",
            "neighbors_high",
            "origin_auth",
            "echo",
            "diagnostics",
        ];
        let debug = format!("{:?}", Config::default());
        let fields = debug
            .split(['{', ',', '('])
            .filter_map(|part| part.split_once(": "))
            .map(|(name, _)| name.trim());
        let missing: Vec<_> = fields
            .filter(|name| !options.contains(name) && KEYS.iter().all(|key| key.name != *name))
            .collect();
        assert_eq!(missing, [""; 0]);
    }
}
