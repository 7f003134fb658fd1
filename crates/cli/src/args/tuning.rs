//! The `[tuning]` table of the configuration file: the library's settings that have no option of their own.

use std::str::FromStr;

use peerchannel::Config;
use peerchannel::options::{Setting, SettingKey, SettingValue};

use super::duration::duration_value;
use super::unknown_key::unknown_key;

/// The settings that are options of the command instead.
const OPTIONS: [&str; 5] =
    ["neighbors_low", "neighbors_target", "neighbors_high", "origin_auth", "diagnostics"];

/// Returns the keys of the table, the most commonly used first.
pub(crate) fn keys() -> impl Iterator<Item = &'static SettingKey> {
    SettingKey::all().iter().filter(|key| !OPTIONS.contains(&key.name()))
}

/// Returns a key's value in `config`, as TOML.
pub(crate) fn value_text(key: &SettingKey, config: &Config) -> String {
    match key.value(config) {
        SettingValue::Size(size) => size.to_string(),
        SettingValue::Switch(on) => on.to_string(),
        SettingValue::Time(time) => format!("{:?}", duration_value(time)),
        other => format!("{other:?}"),
    }
}

/// A parameter that the user set as `KEY=VALUE`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tuned(pub(crate) Setting);

impl FromStr for Tuned {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, value) = text.split_once('=').ok_or("expected KEY=VALUE, such as max_message=65536")?;
        let name = name.trim().replace('-', "_");
        if !keys().any(|key| key.name() == name) {
            return Err(unknown_key(&name, suggestions()));
        }
        Setting::new(&name, value).map(Self).map_err(|error| error.to_string())
    }
}

/// Returns each key, with the text by which an error suggests it.
pub(super) fn suggestions<'a>() -> impl Iterator<Item = (&'a str, String)> {
    keys().map(|key| (key.name(), format!("{} in the table [tuning]", key.name())))
}

/// The largest valid `max_message`.
pub(crate) const MESSAGE_MAX: usize = 64 << 20;

/// Returns whether the user has set `max_message`, or a buffer that must hold such a message.
pub(crate) fn limits_messages(tuned: &[Tuned]) -> bool {
    let names =
        ["max_message", "retention_bytes", "publish_window_bytes", "held_alone_bytes", "hold_back_bytes"];
    tuned.iter().any(|tuned| names.contains(&tuned.0.name()))
}

/// Applies the tuning values that the user set to `config`.
pub(crate) fn apply(tuned: &[Tuned], config: &mut Config) {
    let settings: Vec<Setting> = tuned.iter().map(|tuned| tuned.0).collect();
    config.apply(&settings);
}

#[cfg(test)]
mod tests {
    use super::*;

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
        for key in keys() {
            let text = value_text(key, &Config::default());
            let tuned = format!("{}={}", key.name(), text.trim_matches('"'));
            let mut config = Config::default();
            apply(&[tuned.parse().unwrap()], &mut config);
            assert_eq!(config, Config::default(), "{tuned}");
        }
    }
}
