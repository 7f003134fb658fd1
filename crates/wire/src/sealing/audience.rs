//! [`Audience`]: a channel pattern as a path in the tree along which keys are derived.

use prost::Message as _;
use unicode_normalization::UnicodeNormalization as _;

use crate::error::{DecodeError, limit};
use crate::generated as proto;
use crate::id::array;
use crate::name::ChannelName;
use crate::pattern::ChannelPattern;
use crate::rights::is_overflow;

/// Maximum length of a path in bytes. NFC can triple the 127 bytes of a pattern, and each level adds one.
const PATH_MAX: usize = 512;

/// Maximum number of secrets in a grant: more than the patterns that fit into a certificate.
const GRANTED_MAX: usize = 256;

const ANY: &str = "+/";
const END: &str = "./";

/// The members that may read every channel of one pattern, who therefore share a key.
///
/// It is a path of steps that each end in `/`. The first is `S` for channels that begin with `$`, and otherwise `P`.
/// A level becomes `+`, or `=` and its text in NFC. A pattern without `#` ends with the step `.`. A path thus selects
/// every channel that its extensions select.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Audience(String);

impl Audience {
    /// The members with all rights.
    pub const ROOT: Self = Self(String::new());

    /// Returns the audience of a pattern.
    #[must_use]
    pub fn of_pattern(pattern: &ChannelPattern) -> Self {
        let mut audience = Self::class_of(pattern.as_name());
        for level in pattern.as_str().split('/') {
            match level {
                "#" => return audience,
                "+" => audience.0.push_str(ANY),
                level => audience.push_literal(level),
            }
        }
        audience.0.push_str(END);
        audience
    }

    /// Returns the narrowest audience of a channel.
    #[must_use]
    pub fn of_channel(channel: &ChannelName) -> Self {
        let mut audience = Self::class_of(channel);
        if is_overflow(channel) {
            return audience;
        }
        channel.as_str().split('/').for_each(|level| audience.push_literal(level));
        audience.0.push_str(END);
        audience
    }

    fn class_of(name: &ChannelName) -> Self {
        Self(if name.as_str().starts_with('$') { "S/" } else { "P/" }.to_owned())
    }

    fn push_literal(&mut self, level: &str) {
        self.0.push('=');
        self.0.extend(level.nfc());
        self.0.push('/');
    }

    /// Returns the path up to its first `+`.
    #[must_use]
    pub fn literal_prefix(&self) -> Self {
        Self(self.0.split_inclusive('/').take_while(|step| *step != ANY).collect())
    }

    /// Returns the path without its last step, or `None` for the root.
    #[must_use]
    pub fn parent(&self) -> Option<Self> {
        let last = self.0.split_inclusive('/').next_back()?;
        self.0.strip_suffix(last).map(|rest| Self(rest.to_owned()))
    }

    /// Returns the steps from `ancestor` to this audience, or `None` if it is no prefix of this one.
    #[must_use]
    pub fn steps_from(&self, ancestor: &Self) -> Option<impl Iterator<Item = &str> + use<'_>> {
        self.0.strip_prefix(ancestor.0.as_str()).map(|rest| rest.split_inclusive('/'))
    }

    /// Returns the first byte of each step. With a channel that the audience may read, that identifies it.
    pub(super) fn shape(&self) -> impl Iterator<Item = u8> {
        self.0.split_inclusive('/').filter_map(|step| step.bytes().next())
    }

    /// Returns the audience of `channel` with a [shape](Self::shape), if there is one.
    pub(super) fn from_shape(shape: &[u8], channel: &ChannelName) -> Option<Self> {
        let Some((_, steps)) = shape.split_first() else { return Some(Self::ROOT) };
        let (mut audience, mut levels) = (Self::class_of(channel), channel.as_str().split('/'));
        for (index, step) in steps.iter().enumerate() {
            match (step, levels.next()) {
                (b'=', Some(level)) => audience.push_literal(level),
                (b'+', Some(_)) => audience.0.push_str(ANY),
                (b'.', None) if index + 1 == steps.len() => audience.0.push_str(END),
                _ => return None,
            }
        }
        let is_canonical = audience.shape().eq(shape.iter().copied());
        is_canonical.then_some(audience)
    }

    /// Encodes the secrets of a grant. The result is a secret.
    #[must_use]
    pub fn encode_keys<'a>(keys: impl IntoIterator<Item = (&'a Self, &'a [u8; 32])>) -> Vec<u8> {
        proto::AudienceKeys { keys: keys.into_iter().map(Self::key_to_proto).collect() }.encode_to_vec()
    }

    /// Decodes the secrets of a grant.
    ///
    /// # Errors
    /// [`DecodeError`] if they are malformed.
    pub fn decode_keys(bytes: &[u8]) -> Result<Vec<(Self, [u8; 32])>, DecodeError> {
        let keys = proto::AudienceKeys::decode(bytes)?.keys;
        limit("secrets", keys.len(), GRANTED_MAX)?;
        keys.into_iter().map(Self::key_from_proto).collect()
    }

    pub(super) fn key_to_proto((audience, key): (&Self, &[u8; 32])) -> proto::AudienceKey {
        proto::AudienceKey { audience: audience.0.clone(), key: key.to_vec().into() }
    }

    pub(super) fn key_from_proto(message: proto::AudienceKey) -> Result<(Self, [u8; 32]), DecodeError> {
        limit("audience", message.audience.len(), PATH_MAX)?;
        if !message.audience.is_empty() && !message.audience.ends_with('/') {
            return Err(DecodeError::Invalid { field: "audience", why: "it ends within a step" });
        }
        Ok((Self(message.audience), array("key", &message.key)?))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn levels(choices: &'static [&'static str]) -> impl Strategy<Value = String> {
        prop::collection::vec(prop::sample::select(choices), 1..4).prop_map(|levels| levels.join("/"))
    }

    const PATTERN_LEVELS: &[&str] = &["a", "$a", "", "é", "+", "#", "."];
    const CHANNEL_LEVELS: &[&str] = &["a", "$a", "", "e\u{301}", "+", "#", "."];

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4000))]

        #[test]
        fn key_of_a_pattern_derives_only_keys_of_channels_that_it_matches(
            wide in levels(PATTERN_LEVELS),
            narrow in levels(PATTERN_LEVELS),
            channel in levels(CHANNEL_LEVELS),
        ) {
            let (Ok(wide), Ok(narrow), Ok(channel)) =
                (ChannelPattern::new(&wide), ChannelPattern::new(&narrow), ChannelName::new(&channel))
            else {
                return Ok(());
            };
            let mut recipients = vec![Audience::of_channel(&channel)];
            recipients.extend(narrow.matches(&channel).then(|| Audience::of_pattern(&narrow)));
            for recipient in recipients {
                let derives = recipient.steps_from(&Audience::of_pattern(&wide)).is_some();
                prop_assert!(!derives || wide.matches(&channel));
                let shape: Vec<_> = recipient.shape().collect();
                prop_assert_eq!(Audience::from_shape(&shape, &channel), Some(recipient));
            }
        }
    }
}
