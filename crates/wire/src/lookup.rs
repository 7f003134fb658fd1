//! A request for the latest values of named keys (docs/protocol.md section 9.1).

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;

use crate::error::{DecodeError, limit};
use crate::frame::count_field;
use crate::generated as proto;
use crate::limits::{KEY_MAX, LOOKUP_KEYS_MAX};
use crate::name::ChannelName;
use crate::pattern::Channels;
use crate::replay::{ReplayQuery, Window};
use crate::stream::channel;

/// Field number of `ReplayLookup.keys`.
const KEYS_FIELD: u32 = 1;

/// The keys whose latest values a reader wants.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lookup {
    /// At most [`LOOKUP_KEYS_MAX`] channels and keys. Each has the publish time before which its value is of no interest,
    /// in ms since 1970.
    pub keys: BTreeMap<(ChannelName, Bytes), u64>,
}

impl Lookup {
    /// Returns a query whose answer includes that of this lookup, for a member that does not support lookups.
    pub(crate) fn covering_query(&self) -> ReplayQuery {
        let (Some((first_channel, first_key)), Some((last_channel, _))) =
            (self.keys.keys().next(), self.keys.keys().next_back())
        else {
            return ReplayQuery::new(Channels::All);
        };
        let channels =
            if first_channel == last_channel { Channels::One(first_channel.clone()) } else { Channels::All };
        ReplayQuery {
            window: Window::Since(self.keys.values().copied().min().unwrap_or_default()),
            after: Some((first_channel.clone(), key_before(first_key))),
            ..ReplayQuery::new(channels)
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let keys = self.keys.iter().map(|((channel, key), since_ms)| proto::ReplayKey {
            channel: channel.to_string(),
            key: key.clone(),
            since_ms: *since_ms,
        });
        proto::ReplayLookup { keys: keys.collect() }.encode_to_vec().into()
    }

    pub(crate) fn decode(encoded: Bytes) -> Result<Self, DecodeError> {
        limit("keys", count_field(&encoded, KEYS_FIELD)?, LOOKUP_KEYS_MAX)?;
        let mut keys = BTreeMap::new();
        for wanted in proto::ReplayLookup::decode(encoded)?.keys {
            limit("key", wanted.key.len(), KEY_MAX)?;
            keys.insert((channel(&wanted.channel)?, wanted.key), wanted.since_ms);
        }
        Ok(Self { keys })
    }
}

/// Returns a key that sorts shortly before `key`, as the exclusive start of a query that must include `key`.
fn key_before(key: &[u8]) -> Bytes {
    let mut before = key.to_vec();
    let last = before.pop().and_then(|last| last.checked_sub(1));
    before.extend(last);
    before.into()
}
