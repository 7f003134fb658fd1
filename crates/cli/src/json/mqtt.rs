//! The JSON lines of an MQTT listener.

use std::collections::BTreeMap;

use peerchannel_mqtt::{Broker, BrokerStats};
use serde::Serialize;

use super::text_of;

/// One line on stdout about an MQTT listener.
#[derive(Debug, Serialize)]
#[serde(tag = "event")]
pub(crate) enum MqttLine {
    #[serde(rename = "mqtt_listening")]
    Listening { endpoints: Vec<String> },
    #[serde(rename = "mqtt_stats")]
    Stats(BTreeMap<&'static str, u64>),
}

impl MqttLine {
    pub(crate) fn listening(broker: &Broker) -> Self {
        Self::Listening { endpoints: broker.endpoints().iter().map(ToString::to_string).collect() }
    }

    pub(crate) fn stats(stats: &BrokerStats) -> Self {
        Self::Stats(stats.fields().collect())
    }

    pub(crate) fn text(&self) -> String {
        text_of(self)
    }

    /// Returns one line of each kind, with every field.
    #[cfg(test)]
    pub(super) fn samples() -> [Self; 2] {
        [Self::Listening { endpoints: vec!["x".to_owned()] }, Self::stats(&BrokerStats::default())]
    }
}
