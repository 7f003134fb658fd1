//! The library's settings by name.

use peerchannel::Config;
use peerchannel::options::{Setting, SettingKey, SettingValue};
use serde_json::{Map, Value};

use crate::failure::Failure;

/// Applies a JSON object of settings. A number is a duration in milliseconds, if the setting is one.
pub(crate) fn apply(settings: &Map<String, Value>, config: &mut Config) -> Result<(), Failure> {
    let mut parsed = Vec::new();
    for (name, value) in settings {
        let key = SettingKey::find(name).map_err(Failure::invalid)?;
        let text = match (value, key.value(config)) {
            (Value::String(text), _) => text.clone(),
            (Value::Number(millis), SettingValue::Time(_)) => format!("{millis}ms"),
            (value, _) => value.to_string(),
        };
        parsed.push(Setting::new(name, &text).map_err(Failure::invalid)?);
    }
    config.apply(&parsed);
    Ok(())
}
