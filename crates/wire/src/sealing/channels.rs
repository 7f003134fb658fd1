//! The selection of channels that a mesh seals.

use std::sync::Arc;

use prost::Message as _;

use crate::error::{DecodeError, limit};
use crate::generated as proto;
use crate::limits::RIGHTS_TEXT_MAX;
use crate::name::ChannelName;
use crate::pattern::{ChannelPattern, Channels};

/// The channels whose messages only their readers can decrypt. The default has none. Cheap to clone.
///
/// If there is any pattern, the channels that begin with `$`, and those whose last level begins with `~`, are sealed
/// too. Dead letters, and MQTT topics that are no valid channel names, put content of any channel into them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SealedChannels(Arc<[ChannelPattern]>);

impl SealedChannels {
    /// Selects the channels that match any of `patterns`.
    ///
    /// # Errors
    /// [`DecodeError::TooLong`] if the patterns do not fit into a certificate.
    pub fn new(patterns: impl IntoIterator<Item = ChannelPattern>) -> Result<Self, DecodeError> {
        let mut patterns: Vec<_> = patterns.into_iter().collect();
        patterns.sort();
        patterns.dedup();
        let sealed = Self(patterns.into());
        limit("the list of sealed patterns", sealed.encode().len(), RIGHTS_TEXT_MAX)?;
        Ok(sealed)
    }

    /// Returns the patterns.
    #[must_use]
    pub fn patterns(&self) -> &[ChannelPattern] {
        &self.0
    }

    /// Returns whether no channel is sealed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether a channel is sealed.
    #[must_use]
    pub fn contains(&self, channel: &ChannelName) -> bool {
        let is_built_in =
            || channel.as_str().starts_with('$') || last_level(channel.as_str()).starts_with('~');
        !self.is_empty() && (is_built_in() || self.0.iter().any(|pattern| pattern.matches(channel)))
    }

    /// Returns whether `pattern` may match a sealed channel. May give false positives.
    #[must_use]
    pub fn may_overlap(&self, pattern: &ChannelPattern) -> bool {
        let is_built_in =
            pattern.as_str().starts_with('$') || last_level(pattern.as_str()).starts_with(['~', '+', '#']);
        let channels = Channels::Matching(pattern.clone());
        self.0.iter().any(|own| is_built_in || channels.may_overlap(&Channels::Matching(own.clone())))
    }

    /// Encodes the selection.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        proto::SealedChannels { patterns: self.0.iter().map(ToString::to_string).collect() }.encode_to_vec()
    }

    /// Decodes a selection.
    ///
    /// # Errors
    /// [`DecodeError`] if it is malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let patterns = proto::SealedChannels::decode(bytes)?.patterns;
        let patterns: Result<Vec<_>, _> = patterns.iter().map(|text| ChannelPattern::decode(text)).collect();
        Self::new(patterns.map_err(|_| DecodeError::Invalid { field: "sealed channels", why: "no pattern" })?)
    }
}

fn last_level(name: &str) -> &str {
    name.rsplit_once('/').map_or(name, |(_, level)| level)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_pattern_also_seals_the_channels_that_carry_content_of_others() {
        let sealed = SealedChannels::new(["s/+/secret".parse().unwrap()]).unwrap();
        for (channel, reader) in
            [("s/~00ff", "s/+"), ("_app/~00ff", "_app/#"), ("~", "#"), ("$dead/g", "$dead/g")]
        {
            let channel = ChannelName::new(channel).unwrap();
            assert!(sealed.contains(&channel) && sealed.may_overlap(&reader.parse().unwrap()), "{channel}");
            assert!(!SealedChannels::default().contains(&channel));
        }
        assert!(!sealed.contains(&ChannelName::new("s/~a/b").unwrap()));
    }
}
