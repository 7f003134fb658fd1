//! The fields of [`Config`] by name, for configuration files and for other languages.
//!
//! [`KEYS`] is their only table: the command's `[tuning]`, its documentation and the settings of every binding are
//! derived from it.

use std::time::Duration;

use thiserror::Error;

use self::Field::{Size, Switch, Time};
use super::config::Config;
use super::quantity::{ParseQuantityError, parse_duration, parse_size};

/// A value for a field of [`Config`], parsed from text. [`Config::apply`] sets it.
///
/// # Examples
/// ```
/// use peerchannel::Config;
/// use peerchannel::options::Setting;
///
/// let mut config = Config::default();
/// config.apply(&[Setting::new("max_message", "20MB")?, Setting::new("slow_after", "30s")?]);
/// assert_eq!(config.mesh.max_message, 20_000_000);
/// assert!(config.validate().is_ok(), "the buffers have grown to fit");
/// # Ok::<(), peerchannel::Error>(())
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Setting {
    name: &'static str,
    value: SettingValue,
}

impl Setting {
    /// Parses the value of the setting `name`: a size as in [`parse_size`], a duration as in [`parse_duration`], or
    /// `true` or `false`. [`Config::validate`] checks its range, and so does a join.
    ///
    /// # Errors
    /// [`SettingError`].
    pub fn new(name: &str, value: &str) -> Result<Self, SettingError> {
        let key = SettingKey::find(name)?;
        match key.parse(value) {
            Ok(value) => Ok(Self { name: key.name, value }),
            Err(reason) => {
                Err(SettingError::Invalid { name: key.name, value: value.trim().to_owned(), reason })
            }
        }
    }

    /// Returns the name of the field.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.name
    }
}

impl Config {
    /// Sets fields by name, and adjusts the other buffers where they would conflict with `max_message` or with each
    /// other. For a repeated name, the later value wins.
    ///
    /// The given values are never adjusted. If they conflict, [`validate`](Self::validate) reports it.
    pub fn apply(&mut self, settings: &[Setting]) {
        let size = |name| {
            settings.iter().rev().find_map(|setting| match setting.value {
                SettingValue::Size(size) if setting.name == name => Some(size),
                _ => None,
            })
        };
        let lower = |field: &mut usize, bounds: &[Option<usize>]| {
            *field = bounds.iter().flatten().fold(*field, |size, bound| size.min(*bound));
        };
        let mesh = &mut self.mesh;
        let retention = size("retention_bytes");
        let half = [retention.map(|bytes| bytes / 2)];
        lower(&mut mesh.publish_window_bytes, &half);
        lower(&mut mesh.held_alone_bytes, &half);
        // Grow the buffers to fit a larger `max_message`. Explicit sizes override this below.
        if let Some(message) = size("max_message") {
            mesh.retention_bytes = mesh.retention_bytes.max(message.saturating_mul(4));
            for buffer in
                [&mut mesh.publish_window_bytes, &mut mesh.held_alone_bytes, &mut mesh.hold_back_bytes]
            {
                *buffer = (*buffer).max(message);
            }
        }
        // The largest message must fit in each buffer, and four times in the retention.
        let buffers = ["publish_window_bytes", "held_alone_bytes", "hold_back_bytes"].map(size);
        lower(&mut mesh.max_message, &buffers);
        lower(&mut mesh.max_message, &[retention.map(|bytes| bytes / 4)]);
        for setting in settings {
            if let Ok(key) = SettingKey::find(setting.name) {
                key.set(self, setting.value);
            }
        }
    }
}

/// The value of a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum SettingValue {
    /// Bytes, or a count.
    Size(usize),
    /// On or off.
    Switch(bool),
    /// A duration.
    Time(Duration),
}

/// The reason why a name and a text are not a [`Setting`].
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum SettingError {
    /// No setting has this name.
    #[error("unknown setting {0:?}: the settings are {names}", names = names())]
    Unknown(String),
    /// The text is not a value of the setting's type.
    #[error("{name} is {value:?}: {reason}")]
    #[non_exhaustive]
    Invalid {
        /// The setting's name.
        name: &'static str,
        /// The text.
        value: String,
        /// What was expected.
        reason: String,
    },
}

fn names() -> String {
    let mut names: Vec<_> = KEYS.iter().map(SettingKey::name).collect();
    names.sort_unstable();
    names.join(", ")
}

/// The name and the description of a setting.
#[derive(Debug)]
pub struct SettingKey {
    name: &'static str,
    about: &'static str,
    range: &'static str,
    field: Field,
}

/// An accessor for a setting's field in `Config`.
#[derive(Debug)]
enum Field {
    Size(fn(&mut Config) -> &mut usize),
    Switch(fn(&mut Config) -> &mut bool),
    Time(fn(&mut Config) -> &mut Duration),
}

impl SettingKey {
    /// Returns all settings, the most commonly used first.
    #[must_use]
    pub const fn all() -> &'static [Self] {
        KEYS
    }

    /// Returns the setting with this name.
    ///
    /// # Errors
    /// [`SettingError::Unknown`].
    pub fn find(name: &str) -> Result<&'static Self, SettingError> {
        KEYS.iter().find(|key| key.name == name).ok_or_else(|| SettingError::Unknown(name.to_owned()))
    }

    /// Returns the name of the field in [`Config`] or [`MeshConfig`](crate::options::MeshConfig).
    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.name
    }

    /// Returns a description for people.
    #[must_use]
    pub const fn about(&self) -> &'static str {
        self.about
    }

    /// Returns a description of the valid values.
    #[must_use]
    pub const fn range(&self) -> &'static str {
        self.range
    }

    /// Returns this setting's value in `config`.
    #[must_use]
    pub fn value(&self, config: &Config) -> SettingValue {
        let mut config = config.clone();
        match self.field {
            Size(field) => SettingValue::Size(*field(&mut config)),
            Switch(field) => SettingValue::Switch(*field(&mut config)),
            Time(field) => SettingValue::Time(*field(&mut config)),
        }
    }

    fn parse(&self, text: &str) -> Result<SettingValue, String> {
        let parsed = match self.field {
            Size(_) => parse_count(text).map(SettingValue::Size),
            Time(_) => parse_duration(text).map(SettingValue::Time).map_err(|error| error.to_string()),
            Switch(_) => return parse_switch(text).map(SettingValue::Switch),
        };
        parsed.map_err(|reason| format!("{reason}; it must be {}", self.range))
    }

    fn set(&self, config: &mut Config, value: SettingValue) {
        match (&self.field, value) {
            (Size(field), SettingValue::Size(size)) => *field(config) = size,
            (Switch(field), SettingValue::Switch(on)) => *field(config) = on,
            (Time(field), SettingValue::Time(time)) => *field(config) = time,
            // `parse` never yields a value of another type.
            _ => {}
        }
    }
}

fn parse_count(text: &str) -> Result<usize, String> {
    let size = parse_size(text).map_err(|error| match error {
        ParseQuantityError::TooLarge => "expected a size below 16384PiB".to_owned(),
        error => error.to_string(),
    })?;
    usize::try_from(size).map_err(|_| format!("{size} is too large for this platform"))
}

fn parse_switch(text: &str) -> Result<bool, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "1" | "true" | "yes" | "on" => Ok(true),
        "0" | "false" | "no" | "off" => Ok(false),
        _ => Err("expected true or false".to_owned()),
    }
}

const fn key(name: &'static str, field: Field, range: &'static str, about: &'static str) -> SettingKey {
    SettingKey { name, about, range, field }
}

/// All settings, the most commonly used first.
#[rustfmt::skip] // A table.
const KEYS: &[SettingKey] = &[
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
    key("neighbors_low", Size(|c| &mut c.mesh.neighbors_low), "1 to neighbors_target",
        "Number of links below which repair starts at once"),
    key("neighbors_target", Size(|c| &mut c.mesh.neighbors_target), "neighbors_low to neighbors_high",
        "Number of links to aim for"),
    key("neighbors_high", Size(|c| &mut c.mesh.neighbors_high), "neighbors_target to 64",
        "Number of links above which new ones are refused"),
    key("origin_auth", Switch(|c| &mut c.mesh.origin_auth), "true or false",
        "Sign and verify messages; use the same value on all members"),
    key("diagnostics", Switch(|c| &mut c.diagnostics), "true or false",
        "Answer other members' requests for this node's links, counters and version"),
];

#[cfg(test)]
mod tests {
    use super::*;

    fn applied(text: &str) -> Config {
        let pairs = text.split_whitespace().map(|item| item.split_once('=').unwrap());
        let settings: Vec<_> = pairs.map(|(name, value)| Setting::new(name, value).unwrap()).collect();
        let mut config = Config::default();
        config.apply(&settings);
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
    fn unknown_name_is_answered_with_the_known_ones() {
        let error = Setting::new("maxMessage", "1").unwrap_err().to_string();
        assert!(error.contains("\"maxMessage\"") && error.contains("max_message, "), "{error}");
    }

    /// Echo is an option of the join in every language.
    #[test]
    fn every_config_field_is_settable() {
        let options = ["mesh", "echo"];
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
