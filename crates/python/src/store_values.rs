//! Conversion of the message store's reports to dataclasses of `peerchannel._values`.

use peerchannel::Channels;
use peerchannel::store::{
    ChannelUsage, Contents, Damage, Health, Loss, RuleUsage, StoreStatus, StoredMessage, Tally, Verification,
};
use pyo3::prelude::*;
use pyo3::types::PyDict;

use crate::headers;
use crate::values::{ToPython, damage_fields, dict, seconds, value};

impl ToPython for RuleUsage {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        value!(
            py,
            RuleUsage {
                pattern: if let Channels::Matching(pattern) = &self.channels {
                    Some(pattern.as_str())
                } else {
                    None
                },
                bytes: self.bytes,
                max_bytes: self.bytes_max,
                max_age: self.age_max.map(|age| age.as_secs_f64())
            }
        )
    }
}

impl ToPython for Health {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        value!(
            py,
            StoreHealth {
                rules: self.rules.to_python(py)?,
                disk_bytes: self.disk_bytes,
                free_bytes: self.free_bytes,
                messages: self.messages,
                values: self.values,
                outbox_messages: self.outbox_messages,
                outbox_bytes: self.outbox_bytes,
                damage_count: self.damage_count,
                damaged_messages: self.damaged_messages,
                damaged_values: self.damaged_values,
                unidentified_loss: self.has_unidentified_loss
            }
        )
    }
}

impl ToPython for StoreStatus {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        value!(
            py,
            StoreStatus {
                id: self.id.to_string(),
                health: self.health.to_python(py)?,
                failure: self.failure.map(|error| error.to_string()),
                failures: self.failures,
                syncs: self.syncs,
                sync_time: self.sync_time.as_secs_f64(),
                lag: self.lag.as_secs_f64(),
                is_caught_up: self.is_caught_up
            }
        )
    }
}

impl ToPython for ChannelUsage {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        value!(
            py,
            ChannelUsage {
                messages: self.messages,
                damaged_messages: self.damaged_messages,
                values: self.values,
                bytes: self.bytes,
                oldest: self.oldest_ms.map(seconds),
                newest: self.newest_ms.map(seconds)
            }
        )
    }
}

impl ToPython for Contents {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        let channels = PyDict::new(py);
        for (name, usage) in self.channels {
            channels.set_item(name.as_str(), usage.to_python(py)?)?;
        }
        value!(
            py,
            StoreContents {
                id: self.id.map(|id| format!("{id:016x}")),
                health: self.health.to_python(py)?,
                channels: channels,
                damage: self.damage.to_python(py)?
            }
        )
    }
}

impl ToPython for Verification {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        value!(
            py,
            Verification {
                intact: self.is_intact(),
                bytes: self.bytes,
                damage: self.damage.to_python(py)?,
                losses: self.losses.to_python(py)?,
                unidentified_loss: self.has_unidentified_loss
            }
        )
    }
}

impl ToPython for Tally {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        value!(
            py,
            Tally {
                messages: self.messages,
                values: self.values,
                losses: self.losses.to_python(py)?,
                unidentified_loss: self.has_unidentified_loss,
                omitted_outbox_messages: self.omitted_outbox_messages
            }
        )
    }
}

impl ToPython for StoredMessage {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        let pairs = headers::to_pairs(&self.headers);
        value!(
            py,
            StoredMessage {
                sender: self.stream.origin.to_string(),
                payload: &*self.payload,
                channel: self.stream.channel.as_str(),
                sender_name: self.name.as_str(),
                epoch: self.stream.epoch.get(),
                sequence: self.sequence.get(),
                key: &*self.key,
                timestamp: seconds(self.published_ms),
                stored: seconds(self.stored_ms),
                id: self.id(),
                headers: headers::to_dict(py, &pairs)?,
                header_items: &pairs,
            }
        )
    }
}

impl ToPython for Loss {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        match self {
            Self::Messages(range) => value!(
                py,
                StoreLoss {
                    kind: "messages",
                    channel: range.stream().channel.as_str(),
                    sender: range.stream().origin.to_string(),
                    epoch: range.stream().epoch.get(),
                    first: range.first().get(),
                    last: range.last().get()
                }
            ),
            Self::Value(channel, key) => {
                value!(py, StoreLoss { kind: "value", channel: channel.as_str(), key: &*key })
            }
            Self::OutboxMessage(channel) => {
                value!(py, StoreLoss { kind: "outbox", channel: channel.as_str() })
            }
            _ => value!(py, StoreLoss { kind: "other" }),
        }
    }
}

impl ToPython for Damage {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        py.import("peerchannel._values")?.getattr("Damage")?.call((), Some(&damage_fields(py, &self)?))
    }
}
