//! The store id and channel list that an archive advertises in its member record (docs/protocol.md section
//! 9).

use std::num::NonZeroU64;
use std::time::Duration;

use prost::Message as _;

use crate::generated as proto;
use crate::name::ChannelName;
use crate::pattern::{ChannelPattern, Channels};

/// The id of an archive's store, and the channels that it stores.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ArchiveScope {
    /// Identifies the archive across restarts.
    pub store: NonZeroU64,
    /// The archived channels. Empty if the list is too large for a member record.
    pub channels: Vec<Channels>,
    /// The age limit in seconds of each of `channels`, or zero for none. Empty if none is stated.
    age_limits_s: Vec<u64>,
}

impl ArchiveScope {
    /// Maximum number of channel selections that an archive advertises in its member record. Every member
    /// stores the decoded record, and this limit bounds its memory.
    pub(crate) const ADVERTISED_MAX: usize = 64;

    /// Creates the scope of a store that archives `channels`.
    #[must_use]
    pub const fn new(store: NonZeroU64, channels: Vec<Channels>) -> Self {
        Self { store, channels, age_limits_s: Vec::new() }
    }

    /// States the age at which the messages of each of `channels` are evicted, in their order.
    #[must_use]
    pub fn with_age_limits(self, limits: impl IntoIterator<Item = Option<Duration>>) -> Self {
        let seconds = |limit: Option<Duration>| limit.map_or(0, |age| age.as_secs().max(1));
        Self { age_limits_s: limits.into_iter().map(seconds).collect(), ..self }
    }

    /// Returns the age at which a channel's messages are evicted, if the archive has stated one.
    #[must_use]
    pub fn age_limit(&self, channel: &ChannelName) -> Option<Duration> {
        let rule = self.channels.iter().position(|kept| kept.contains(channel))?;
        self.age_limits_s.get(rule).filter(|seconds| **seconds > 0).copied().map(Duration::from_secs)
    }

    /// Encodes the scope for storage in a file.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        self.to_proto().encode_to_vec()
    }

    /// Parses what [`to_bytes`](Self::to_bytes) returned.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::from_proto(&proto::ArchiveScope::decode(bytes).ok()?)
    }

    pub(crate) fn to_proto(&self) -> proto::ArchiveScope {
        let text = |channels: &Channels| match channels {
            Channels::All => String::new(),
            Channels::Matching(pattern) => pattern.as_str().to_owned(),
            Channels::One(name) => name.as_str().to_owned(),
        };
        proto::ArchiveScope {
            store: self.store.get(),
            channels: self.channels.iter().map(text).collect(),
            age_limits_s: self.age_limits_s.clone(),
        }
    }

    /// Decodes the archive scope in a member record. An invalid scope yields `None` rather than an error, so
    /// that the neighbor that sent the record is not blamed. That neighbor may run an older release, which
    /// forwards records without checking the scope.
    pub(crate) fn from_proto(message: &proto::ArchiveScope) -> Option<Self> {
        let parse = |text: &String| match text.as_str() {
            "" => Some(Channels::All),
            text => ChannelPattern::decode(text).ok().map(Channels::Matching),
        };
        Some(Self {
            store: NonZeroU64::new(message.store)?,
            channels: message.channels.iter().map(parse).collect::<Option<_>>()?,
            age_limits_s: message.age_limits_s.iter().take(message.channels.len()).copied().collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Epoch, MemberFacts, MemberName, MemberRecord, NodeId, Signature};

    fn matching(pattern: &str) -> Channels {
        Channels::Matching(ChannelPattern::new(pattern).unwrap())
    }

    #[test]
    fn archive_advertises_only_its_store_id_if_its_channel_list_is_too_large() {
        let few = vec![matching("a/#"), Channels::All];
        let (long, many) = (vec![matching(&"a".repeat(100)); 50], vec![matching("a"); 65]);
        for (channels, stated) in [(few.clone(), few), (long, vec![]), (many, vec![])] {
            let facts = MemberFacts::new(
                NodeId::from_bytes([1; 32]),
                Epoch::new(1).unwrap(),
                0,
                MemberName::default(),
            );
            let unsigned =
                facts.unsigned_archive(None).with_scope(&ArchiveScope::new(NonZeroU64::MIN, channels));
            let record =
                MemberRecord::from_bytes(&unsigned.sign(Signature::from_bytes([0; 64])).to_bytes()).unwrap();
            assert_eq!(record.archive_scope(), Some(&ArchiveScope::new(NonZeroU64::MIN, stated)));
        }
    }

    #[test]
    fn patterns_overlap_if_a_channel_can_match_both() {
        for (a, b, expected) in [
            ("a/+", "+/b", true),
            ("a/+/#", "+/b", true),
            ("a/#", "a", true),
            ("a/#", "b/#", false),
            ("a/+", "a/+/c", false),
            ("d/1", "d/10", false),
        ] {
            assert_eq!(
                [matching(a).may_overlap(&matching(b)), matching(b).may_overlap(&matching(a))],
                [expected; 2],
                "{a} {b}"
            );
        }
    }
}
