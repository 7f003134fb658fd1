//! The directives that limit what clients may do.
//!
//! An invalid value is only a warning, because a file with one must keep working.

use mqtt_proto::{Protocol, QoS};

use super::{MosquittoConf, Objection, Value};
use crate::limits::{Limits, Quota};

/// The limits that each `listener` has for itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ListenerLimits {
    versions: Option<Vec<Protocol>>,
    id_prefix: Option<String>,
    clients_max: Option<usize>,
    qos_max: Option<QoS>,
    aliases_max: Option<u16>,
}

impl ListenerLimits {
    /// Applies a directive. Returns `false` if it is none of these.
    pub(super) fn set(&mut self, name: &str, value: Value<'_>) -> Result<bool, Objection> {
        match name {
            "accept_protocol_versions" => self.versions = Some(versions(value)?),
            "listener_auto_id_prefix" => self.id_prefix = Some(id_prefix(value)?),
            "max_connections" => self.clients_max = count(value)?,
            "max_qos" | "maximum_qos" => {
                self.qos_max = Some(QoS::from_u8(number(value)?).map_err(|_| ignored("0, 1 or 2"))?);
            }
            "max_topic_alias" => self.aliases_max = Some(number(value)?),
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Applies these limits to the global ones, for the listener with this index.
    pub(super) fn apply(&self, listener: usize, limits: &mut Limits) {
        if let Some(versions) = &self.versions {
            limits.versions.clone_from(versions);
        }
        if let Some(prefix) = &self.id_prefix {
            limits.id_prefix.clone_from(prefix);
        }
        limits.quota = self.clients_max.map(|clients_max| Quota { listener, clients_max });
        limits.qos_max = self.qos_max.unwrap_or(limits.qos_max);
        limits.aliases_max = self.aliases_max.unwrap_or(limits.aliases_max);
    }
}

/// The directives about clients without an id, which are global unless `per_listener_settings` is true.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct EmptyIds {
    are_refused: bool,
    prefix: Option<String>,
}

impl EmptyIds {
    /// Applies a directive. Returns `false` if it is none of these.
    pub(super) fn set(&mut self, name: &str, value: Value<'_>) -> Result<bool, Objection> {
        match name {
            "allow_zero_length_clientid" => self.are_refused = !switch(value)?,
            "auto_id_prefix" => self.prefix = Some(id_prefix(value)?),
            _ => return Ok(false),
        }
        Ok(true)
    }

    pub(super) fn apply(&self, limits: &mut Limits) {
        limits.allows_empty_id = !self.are_refused;
        if let Some(prefix) = &self.prefix {
            limits.id_prefix.clone_from(prefix);
        }
    }
}

/// Applies a directive that concerns all listeners. Returns `false` if it is none of these.
pub(super) fn set_global(conf: &mut MosquittoConf, name: &str, value: Value<'_>) -> Result<bool, Objection> {
    let limits = &mut conf.limits;
    match name {
        "allow_duplicate_messages" => limits.sends_duplicates = switch(value)?,
        "check_retain_source" => conf.rules.checks_sources = switch(value)?,
        "global_max_clients" => conf.sessions_max = count(value)?,
        "global_max_connections" => limits.clients_max = count(value)?,
        "max_inflight_bytes" => limits.inflight_bytes_max = Some(number(value)?).filter(|bytes| *bytes > 0),
        "max_inflight_messages" => {
            let messages = number(value)?;
            limits.inflight_max = Some(if messages == 0 { u16::MAX } else { messages });
        }
        // Both values have been Mosquitto's default.
        "max_keepalive" => {
            limits.keep_alive_max_s =
                Some(number(value)?).filter(|seconds| !matches!(*seconds, 0 | u16::MAX));
        }
        "max_queued_bytes" => limits.queue.bytes_max = count(value)?,
        "max_queued_messages" => limits.queue.messages_max = count(value)?,
        "persistent_client_expiration" => limits.expiry_max_s = expiration_s(value)?,
        "queue_qos0_messages" => limits.queue.keeps_qos0 = switch(value)?,
        "retain_available" => limits.allows_retain = switch(value)?,
        "sys_interval" => conf.sys_interval_s = Some(number(value)?),
        "upgrade_outgoing_qos" => conf.rules.upgrades_qos = switch(value)?,
        _ => return Ok(false),
    }
    Ok(true)
}

fn ignored(expected: &str) -> Objection {
    Objection::Warning(format!("ignored, because its value is not {expected}"))
}

pub(super) fn number<T: std::str::FromStr>(value: Value<'_>) -> Result<T, Objection> {
    value.number().map_err(|_| ignored("a number in its range"))
}

pub(super) fn switch(value: Value<'_>) -> Result<bool, Objection> {
    value.switch().map_err(|_| ignored("true or false"))
}

/// Returns a number, or `None` for one that is not positive, which sets no limit.
fn count(value: Value<'_>) -> Result<Option<usize>, Objection> {
    Ok(usize::try_from(number::<i64>(value)?).ok().filter(|count| *count > 0))
}

fn id_prefix(value: Value<'_>) -> Result<String, Objection> {
    if (1..=50).contains(&value.0.len()) {
        Ok(value.0.to_owned())
    } else {
        Err(ignored("a text of 1 to 50 bytes"))
    }
}

fn versions(value: Value<'_>) -> Result<Vec<Protocol>, Objection> {
    let parse = |word| match word {
        "3" => Some(Protocol::V310),
        "4" => Some(Protocol::V311),
        "5" => Some(Protocol::V500),
        _ => None,
    };
    let words = value.0.split([',', ' ', '\t']).filter(|word| !word.is_empty());
    let versions: Option<Vec<_>> = words.take_while(|word| !word.starts_with('#')).map(parse).collect();
    versions.filter(|versions| !versions.is_empty()).ok_or_else(|| ignored("a list of 3, 4 and 5"))
}

/// Parses a time such as `14d`. Here `m` is a month of 30 days, and 0 means never.
fn expiration_s(value: Value<'_>) -> Result<u32, Objection> {
    const DAY_S: u32 = 86_400;
    let units =
        [('s', 1), ('h', 3600), ('d', DAY_S), ('w', 7 * DAY_S), ('m', 30 * DAY_S), ('y', 365 * DAY_S)];
    let parse = |(unit, unit_s): (char, u32)| {
        let count: u32 = value.word().strip_suffix(unit)?.parse().ok()?;
        Some(if count == 0 { u32::MAX } else { count.saturating_mul(unit_s) })
    };
    units.into_iter().find_map(parse).ok_or_else(|| ignored("a number with s, h, d, w, m or y"))
}
