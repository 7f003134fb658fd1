//! The JSON form of a channel's message.

use std::time::UNIX_EPOCH;

use peerchannel::Message;
use peerchannel::channel::Headers;
use serde::ser::SerializeMap as _;
use serde::{Serialize, Serializer};

use super::{Body, is_false};

/// The fields of a `message` event.
#[derive(Debug, Serialize)]
pub(crate) struct MessageLine {
    pub(super) channel: String,
    pub(super) from: String,
    pub(super) name: String,
    pub(super) epoch: u64,
    pub(super) seq: u64,
    pub(super) lane: String,
    pub(super) hops: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) hops_left: Option<u32>,
    /// The publish time in ms since 1970.
    pub(super) published: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) key: Option<String>,
    #[serde(flatten)]
    pub(super) attributes: Attributes,
    #[serde(flatten)]
    pub(super) body: Body,
    #[serde(skip_serializing_if = "is_false")]
    pub(super) own: bool,
    #[serde(skip_serializing_if = "is_false")]
    pub(super) history: bool,
}

impl MessageLine {
    pub(super) fn new(message: &Message) -> Self {
        let published = message.published.duration_since(UNIX_EPOCH).unwrap_or_default();
        Self {
            channel: message.channel.as_str().to_owned(),
            from: message.from.to_string(),
            name: message.name.as_str().to_owned(),
            epoch: message.epoch.get(),
            seq: message.sequence.get(),
            lane: message.lane.to_string(),
            hops: message.hops,
            hops_left: message.hops_left,
            published: u64::try_from(published.as_millis()).unwrap_or(u64::MAX),
            key: (!message.key.is_empty()).then(|| String::from_utf8_lossy(&message.key).into_owned()),
            attributes: Attributes::new(message.id(), &message.headers),
            body: Body::new(&message.payload),
            own: message.own,
            history: message.history,
        }
    }
}

/// The fields `id` and `headers` of a message, each omitted if the message has none.
#[derive(Debug, Serialize)]
pub(crate) struct Attributes {
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    #[serde(skip_serializing_if = "Headers::is_empty", serialize_with = "serialize_headers")]
    headers: Headers,
}

impl Attributes {
    pub(crate) fn new(id: Option<&str>, headers: &Headers) -> Self {
        Self { id: id.map(str::to_owned), headers: headers.clone() }
    }
}

/// Writes headers as an object. A name that repeats has an array of its values, because JSON parsers discard
/// duplicate names.
fn serialize_headers<S: Serializer>(headers: &Headers, serializer: S) -> Result<S::Ok, S::Error> {
    let mut groups: Vec<(&str, Vec<&str>)> = Vec::new();
    for (name, value) in headers.iter() {
        match groups.iter_mut().find(|(known, _)| *known == name) {
            Some((_, values)) => values.push(value),
            None => groups.push((name, vec![value])),
        }
    }
    let mut object = serializer.serialize_map(Some(groups.len()))?;
    for (name, values) in &groups {
        match values[..] {
            [value] => object.serialize_entry(name, value)?,
            _ => object.serialize_entry(name, values)?,
        }
    }
    object.end()
}
