//! Conversion of the library's results to Python objects, most of which are dataclasses of
//! `peerchannel._values`.

use std::net::SocketAddr;
use std::time::UNIX_EPOCH;

use peerchannel::channel::{ChannelInfo, ChannelList};
use peerchannel::store::Damage;
use peerchannel::{
    Bytes, Incoming, IncomingDirect, MemberInfo, MemberLoss, MemberStatus, MeshEvent, NeighborInfo, Reached,
    ResolverInfo, Status, StoreUsage, neighbor_loss_text,
};
use pyo3::IntoPyObjectExt as _;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict};

use crate::message::Message;

/// Conversion to a Python object. This trait stands in for [`IntoPyObject`], which the orphan rule forbids
/// this crate to implement for the library's types.
pub(crate) trait ToPython {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>>;
}

/// `dict!(py, name: value, ..)` is a Python dictionary.
macro_rules! dict {
    ($py:expr, $($name:ident: $value:expr),* $(,)?) => {{
        let dict = PyDict::new($py);
        $(dict.set_item(stringify!($name), $value)?;)*
        dict
    }};
}

/// `value!(py, Class { field: value, .. })` is an instance of a dataclass.
macro_rules! value {
    ($py:expr, $class:ident { $($fields:tt)* }) => {
        $py.import("peerchannel._values")?.getattr(stringify!($class))?.call((), Some(&dict!($py, $($fields)*)))
    };
}

pub(crate) use {dict, value};

/// Like `value!`, but sets the fields directly, because the dataclass's `__init__` is Python code.
macro_rules! report {
    ($py:expr, $class:ident { $($fields:tt)* }) => {
        without_init(stringify!($class), &dict!($py, $($fields)*))
    };
}

fn without_init<'py>(class: &str, fields: &Bound<'py, PyDict>) -> PyResult<Bound<'py, PyAny>> {
    let class = fields.py().import("peerchannel._values")?.getattr(class)?;
    let instance = class.call_method1("__new__", (&class,))?;
    instance.getattr("__dict__")?.call_method1("update", (fields,))?;
    Ok(instance)
}

/// Implements [`ToPython`] for types that PyO3 converts.
macro_rules! converted_by_pyo3 {
    ($($type:ty),*) => {$(
        impl $crate::values::ToPython for $type {
            fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
                pyo3::IntoPyObjectExt::into_bound_py_any(self, py)
            }
        }
    )*};
}

pub(crate) use converted_by_pyo3;

converted_by_pyo3!(bool, u64, String);

impl ToPython for ChannelList {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        value!(py, ChannelList { channels: self.channels.to_python(py)?, complete: self.complete })
    }
}

impl ToPython for ChannelInfo {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        let last_published = self.last_published.duration_since(UNIX_EPOCH).unwrap_or_default();
        value!(
            py,
            ChannelInfo {
                name: self.name.as_str(),
                messages: self.messages,
                values: self.values,
                bytes: self.bytes,
                last_published: last_published.as_secs_f64(),
                archived: self.archived,
            }
        )
    }
}

impl ToPython for Bytes {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        Ok(PyBytes::new(py, &self).into_any())
    }
}

impl ToPython for () {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        Ok(py.None().into_bound(py))
    }
}

impl<T: ToPython> ToPython for Option<T> {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        self.map_or_else(|| ().to_python(py), |value| value.to_python(py))
    }
}

impl<T: ToPython> ToPython for Vec<T> {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        self.into_iter().map(|value| value.to_python(py)).collect::<PyResult<Vec<_>>>()?.into_bound_py_any(py)
    }
}

/// Runs no Python code, so no signal handler can interrupt it once the cursor has passed the item.
impl ToPython for Incoming {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        match self {
            Self::Message(message) => Message::from(message).into_bound_py_any(py),
            Self::Gap(gap) => report!(
                py,
                Gap {
                    description: gap.to_string(),
                    channel: gap.channel.as_str(),
                    sender: gap.from.to_string(),
                    sender_name: gap.name.as_str(),
                    epoch: gap.epoch.get(),
                    first: gap.first.get(),
                    last: gap.last.get(),
                    untrusted: gap.untrusted,
                    damaged: gap.damaged,
                    undecryptable: gap.undecryptable,
                    reason: gap.reason.code(),
                }
            ),
            Self::Lagged(count) => report!(py, Lagged { description: self.to_string(), count: count }),
            Self::Incomplete(report) => report!(
                py,
                Incomplete {
                    description: report.to_string(),
                    channel: report.channel.as_ref().map(|channel| channel.as_str()),
                    reason: report.reason.name(),
                }
            ),
            // A kind of report that is newer than this match must not be dropped.
            _ => {
                report!(py, Incomplete { description: self.to_string(), channel: py.None(), reason: "other" })
            }
        }
    }
}

impl ToPython for IncomingDirect {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        match self {
            Self::Direct(direct) => value!(
                py,
                Direct {
                    sender: direct.from.to_string(),
                    sender_name: direct.name.as_str(),
                    payload: &*direct.payload,
                }
            ),
            Self::Lagged(count) => value!(py, Lagged { description: self.to_string(), count: count }),
            _ => {
                value!(py, Incomplete { description: self.to_string(), channel: py.None(), reason: "other" })
            }
        }
    }
}

impl ToPython for MeshEvent {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        let fields = event_fields(py, &self)?;
        let field = |name| fields.call_method1("pop", (name, py.None()));
        value!(
            py,
            Event {
                kind: self.name(),
                description: self.to_string(),
                node_id: field("node_id")?,
                name: field("name")?,
                details: &fields,
            }
        )
    }
}

/// Returns the event's machine-readable fields. Other details are only in its description.
fn event_fields<'py>(py: Python<'py>, event: &MeshEvent) -> PyResult<Bound<'py, PyDict>> {
    use MeshEvent as E;
    Ok(match event {
        E::MemberUp { node, name, suspended, metadata, .. }
        | E::MemberChanged { node, name, suspended, metadata } => {
            dict!(py, node_id: node.to_string(), name: name.as_str(), suspended: suspended, metadata: &**metadata)
        }
        E::MemberDown { node, name, reason } => {
            let reason = match reason {
                MemberLoss::Left => "left",
                MemberLoss::Failed => "failed",
                MemberLoss::Expelled => "expelled",
            };
            dict!(py, node_id: node.to_string(), name: name.as_str(), reason: reason)
        }
        E::Expelled { node, name, reason } => {
            dict!(py, node_id: node.to_string(), name: name.as_str(), reason: reason.to_string())
        }
        E::NeighborUp { node, address } => dict!(py, node_id: node.to_string(), address: address.to_string()),
        E::NeighborDown { node, reason } => {
            dict!(py, node_id: node.to_string(), reason: neighbor_loss_text(reason))
        }
        E::Refused { node, address, reason } => {
            dict!(py, node_id: text(*node), address: text(*address), reason: reason.to_string())
        }
        E::TurnedAway { node, address, reason, .. } => {
            dict!(py, node_id: node.to_string(), address: address.to_string(), reason: reason.to_string())
        }
        E::Unreachable { node, address, detail } => {
            dict!(py, node_id: text(*node), address: text(*address), reason: detail)
        }
        E::AdmittedByTicket { node, left } => dict!(py, node_id: node.to_string(), uses_left: left),
        E::MembersKnown { size } => dict!(py, count: size.members),
        E::Lagged(count) => dict!(py, count: count),
        E::ResolverFailed { resolver, error } => dict!(py, resolver: resolver, reason: error),
        E::ResolverRecovered { resolver } => dict!(py, resolver: resolver),
        E::StoreFailed { error } | E::CertificatesUnusable { error } | E::CredentialNotSaved { error } => {
            dict!(py, reason: error)
        }
        E::StoreDamaged { damage, .. } => damage_fields(py, damage)?,
        E::Uncommitted { channel, first, last } => {
            dict!(py, channel: channel.as_str(), first: first.get(), last: last.get())
        }
        E::HandoffFailed { channel, from, first, last, .. } => {
            dict!(py, node_id: from.to_string(), channel: channel.as_str(), first: first.get(), last: last.get())
        }
        _ => PyDict::new(py),
    })
}

impl ToPython for MemberInfo {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        value!(
            py,
            Member {
                node_id: self.node.to_string(),
                name: self.name.as_str(),
                status: match self.status {
                    MemberStatus::Alive => "alive",
                    MemberStatus::Left => "left",
                    MemberStatus::Failed => "failed",
                },
                addresses: addresses(&self.addresses),
                metadata: &*self.metadata,
                suspended: self.suspended,
                own: self.own,
                archive: self.archive,
                intermittent: self.intermittent,
                websocket_url: self.websocket_url.as_ref().map(ToString::to_string),
                rights: self.rights.to_string(),
            }
        )
    }
}

impl ToPython for Status {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        value!(
            py,
            Status {
                online: self.online,
                members: self.size.members,
                advertised: addresses(&self.advertised),
                neighbors: self.neighbors.to_python(py)?,
                resolvers: self.resolvers.to_python(py)?,
            }
        )
    }
}

impl ToPython for NeighborInfo {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        value!(
            py,
            Neighbor {
                node_id: self.node.to_string(),
                address: self.address.to_string(),
                path: self.path.name(),
                rtt: self.rtt.as_secs_f64(),
            }
        )
    }
}

impl ToPython for ResolverInfo {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        value!(py, ResolverStatus { resolver: self.resolver, error: self.error, found: self.found })
    }
}

impl ToPython for StoreUsage {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        value!(
            py,
            StoreUsage {
                archive_bytes: self.archive_bytes,
                streams: self.streams,
                values: self.values,
                outbox_messages: self.outbox_messages,
                outbox_bytes: self.outbox_bytes,
            }
        )
    }
}

impl ToPython for Reached {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        value!(py, Reached { members: self.members, of: self.of })
    }
}

fn text(value: Option<impl ToString>) -> Option<String> {
    value.map(|value| value.to_string())
}

fn addresses(all: &[SocketAddr]) -> Vec<String> {
    all.iter().map(ToString::to_string).collect()
}

pub(crate) fn damage_fields<'py>(py: Python<'py>, damage: &Damage) -> PyResult<Bound<'py, PyDict>> {
    Ok(dict!(
        py,
        file: &damage.file,
        found: seconds(damage.found_ms),
        bytes: damage.bytes,
        messages: damage.messages,
        values: damage.values,
        outbox_messages: damage.outbox_messages,
    ))
}

pub(crate) fn seconds(ms: u64) -> f64 {
    ms as f64 / 1000.0
}
