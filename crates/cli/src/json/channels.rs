//! The JSON line that lists channels.

use std::time::UNIX_EPOCH;

use peerchannel::channel::{ChannelInfo, ChannelList};
use serde::Serialize;

use super::{Reference, millis, text_of};

/// The reply to `channels`.
#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "channels")]
pub(crate) struct ChannelsLine {
    #[serde(rename = "ref", skip_serializing_if = "Option::is_none")]
    reference: Option<Reference>,
    channels: Vec<ChannelLine>,
    complete: bool,
}

#[derive(Debug, Default, Serialize)]
struct ChannelLine {
    name: String,
    messages: u64,
    values: u64,
    bytes: u64,
    last_published_ms: u64,
    archived: u64,
}

impl ChannelsLine {
    pub(crate) fn new(reference: Option<Reference>, list: &ChannelList) -> Self {
        let line = |info: &ChannelInfo| ChannelLine {
            name: info.name.to_string(),
            messages: info.messages,
            values: info.values,
            bytes: info.bytes,
            last_published_ms: millis(info.last_published.duration_since(UNIX_EPOCH).unwrap_or_default()),
            archived: info.archived,
        };
        Self { reference, channels: list.channels.iter().map(line).collect(), complete: list.complete }
    }

    pub(crate) fn text(&self) -> String {
        text_of(self)
    }

    #[cfg(test)]
    pub(super) fn sample() -> Self {
        Self {
            reference: Some(Reference::new(&1.into())),
            channels: vec![ChannelLine::default()],
            complete: true,
        }
    }
}
