//! The rights of a member in a mesh with certificates (docs/protocol.md section 12.1).

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use thiserror::Error;

use crate::limits::RIGHTS_TEXT_MAX;
use crate::name::ChannelName;
use crate::pattern::{ChannelPattern, Channels, PatternError};

/// What a member may do: everything, or a set of [`Right`]s.
///
/// The text form lists the rights, separated by spaces. In a pattern, a space is `%20` and `%` is `%25`.
///
/// ```
/// use peerchannel_wire::{ChannelName, Right, Rights};
///
/// let sensor: Rights = "publish:sensors/7/# read:cmd/7/#".parse()?;
/// assert!(sensor.may_publish(&ChannelName::new("sensors/7/temperature")?));
/// assert!(!sensor.may_read(&ChannelName::new("cmd/8")?));
/// assert!(!sensor.holds(&Right::Archive) && Rights::ALL.holds(&Right::Archive));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
// Invariant: sorted, without duplicates.
pub struct Rights(Option<Arc<[Right]>>);

/// One permission.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Right {
    /// Publish messages and send requests in the matching channels.
    Publish(ChannelPattern),
    /// Subscribe to the matching channels, and read their history.
    Read(ChannelPattern),
    /// Be an archive: copy any channel, serve history, and confirm that messages are stored.
    Archive,
    /// Query the diagnostics of other members.
    Diagnostics,
    /// Enroll members and renew their certificates, with at most one's own rights.
    Invite,
    /// Expel members.
    Expel,
}

/// An operation needs a right that a certificate does not grant.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub struct MissingRight {
    /// The right that is needed.
    pub right: Right,
    /// Whether it is the other member that lacks the right, and not this one.
    pub is_remote: bool,
}

/// Why a text is not a list of rights.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ParseRightsError {
    /// A word names no right.
    #[error(
        "{0:?} is no right: expected publish:PATTERN, read:PATTERN, archive, diagnostics, invite or expel"
    )]
    Unknown(String),
    /// A pattern is invalid.
    #[error(transparent)]
    Pattern(#[from] PatternError),
    /// The text form has this number of bytes.
    #[error("the rights take {0} bytes, the limit is {RIGHTS_TEXT_MAX}: combine patterns with + or #")]
    TooLong(usize),
}

impl Rights {
    /// The rights of a certificate without limits, and of every member of a mesh without certificates.
    pub const ALL: Self = Self(None);

    /// Creates a set of only these rights.
    ///
    /// # Errors
    /// [`ParseRightsError::TooLong`] if they do not fit into a certificate.
    pub fn only(rights: impl IntoIterator<Item = Right>) -> Result<Self, ParseRightsError> {
        let mut rights: Vec<_> = rights.into_iter().collect();
        rights.sort();
        rights.dedup();
        let rights = Self(Some(rights.into()));
        match rights.to_string().len() {
            length if length > RIGHTS_TEXT_MAX => Err(ParseRightsError::TooLong(length)),
            _ => Ok(rights),
        }
    }

    /// Returns the individual rights, or `None` if there are no limits.
    #[must_use]
    pub fn limits(&self) -> Option<&[Right]> {
        self.0.as_deref()
    }

    /// Returns whether there are any limits.
    #[must_use]
    pub const fn is_restricted(&self) -> bool {
        self.0.is_some()
    }

    /// Returns whether the member may publish in a channel.
    #[must_use]
    pub fn may_publish(&self, channel: &ChannelName) -> bool {
        self.any(|right| matches!(right, Right::Publish(pattern) if grants(pattern, channel)))
    }

    /// Returns whether the member may read a channel.
    #[must_use]
    pub fn may_read(&self, channel: &ChannelName) -> bool {
        self.any(|right| matches!(right, Right::Read(pattern) if grants(pattern, channel)))
    }

    /// Returns whether the member has `wanted`. One of its patterns must cover the whole pattern of `wanted`.
    #[must_use]
    pub fn holds(&self, wanted: &Right) -> bool {
        self.any(|right| match (right, wanted) {
            (Right::Publish(own), Right::Publish(other)) | (Right::Read(own), Right::Read(other)) => {
                Channels::Matching(own.clone()).covers(&Channels::Matching(other.clone()))
            }
            _ => right == wanted,
        })
    }

    /// Returns whether these rights include all of `other`.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        other.limits().map_or(!self.is_restricted(), |rights| rights.iter().all(|right| self.holds(right)))
    }

    /// Checks that the member has `right`.
    ///
    /// # Errors
    /// [`MissingRight`] if not.
    pub fn check(&self, right: Right) -> Result<(), MissingRight> {
        require(self.holds(&right), || right)
    }

    /// Checks that the member may publish in a channel, which includes sending requests.
    ///
    /// # Errors
    /// [`MissingRight`] if not.
    pub fn check_publish(&self, channel: &ChannelName) -> Result<(), MissingRight> {
        require(self.may_publish(channel), || Right::Publish(pattern_for(channel)))
    }

    /// Checks that the member may read at least some of `channels`.
    ///
    /// # Errors
    /// [`MissingRight`] if not.
    pub fn check_read(&self, channels: &Channels) -> Result<(), MissingRight> {
        let overlaps = |pattern: &ChannelPattern| channels.may_overlap(&Channels::Matching(pattern.clone()));
        let may_read = match channels.name() {
            Some(channel) => self.may_read(channel),
            None => self.any(|right| matches!(right, Right::Read(pattern) if overlaps(pattern))),
        };
        require(may_read, || {
            Right::Read(match channels {
                Channels::One(channel) => pattern_for(channel),
                Channels::Matching(pattern) => pattern.clone(),
                Channels::All => everything(),
            })
        })
    }

    /// Checks that the member may both read and publish in a channel. That is needed to answer requests, and at
    /// both ends of a byte stream.
    ///
    /// # Errors
    /// [`MissingRight`] if not.
    pub fn check_exchange(&self, channel: &ChannelName) -> Result<(), MissingRight> {
        require(self.may_read(channel), || Right::Read(pattern_for(channel)))?;
        self.check_publish(channel)
    }

    /// Checks that a member with these rights may send a direct message to one with those of `recipient`.
    ///
    /// # Errors
    /// [`MissingRight`] unless the sender may publish in the channel `$direct`, and the recipient may read it.
    pub fn check_direct(&self, recipient: &Self) -> Result<(), MissingRight> {
        if !self.is_restricted() && !recipient.is_restricted() {
            return Ok(());
        }
        let channel = direct_channel();
        self.check_publish(&channel)?;
        recipient.check_read(&Channels::One(channel)).map_err(MissingRight::remote)
    }

    fn any(&self, suffices: impl FnMut(&Right) -> bool) -> bool {
        self.limits().is_none_or(|rights| rights.iter().any(suffices))
    }
}

/// Returns whether this is the channel in which MQTT listeners carry the topics that have no channel of their own.
/// Its messages can be of any topic, so only a right for `#` applies to it.
pub(crate) fn is_overflow(channel: &ChannelName) -> bool {
    channel.as_str() == "~"
}

fn grants(pattern: &ChannelPattern, channel: &ChannelName) -> bool {
    if is_overflow(channel) { pattern.as_str() == "#" } else { pattern.matches(channel) }
}

/// Returns the narrowest pattern that grants a right in a channel.
fn pattern_for(channel: &ChannelName) -> ChannelPattern {
    if is_overflow(channel) { everything() } else { ChannelPattern::of_name(channel.clone()) }
}

fn everything() -> ChannelPattern {
    ChannelPattern::new("#").expect("a valid pattern")
}

/// Returns the channel whose rights apply to direct messages, which have no channel of their own.
fn direct_channel() -> ChannelName {
    ChannelName::new("$direct").expect("a valid name")
}

fn require(is_held: bool, right: impl FnOnce() -> Right) -> Result<(), MissingRight> {
    if is_held { Ok(()) } else { Err(MissingRight { right: right(), is_remote: false }) }
}

impl MissingRight {
    /// Attributes the lack to the other member.
    #[must_use]
    pub const fn remote(mut self) -> Self {
        self.is_remote = true;
        self
    }
}

impl fmt::Display for MissingRight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let whose = if self.is_remote { "the other" } else { "this" };
        write!(
            f,
            "{whose} member lacks the right `{}`: it needs an invitation or a certificate with it, which \
             `peerchannel set-rights` gives to an enrolled member",
            self.right
        )
    }
}

/// `all` if there are no limits, and `none` if there are no rights.
impl fmt::Display for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.limits() {
            None => f.write_str("all"),
            Some([]) => f.write_str("none"),
            Some([first, rest @ ..]) => {
                write!(f, "{first}")?;
                rest.iter().try_for_each(|right| write!(f, " {right}"))
            }
        }
    }
}

impl FromStr for Rights {
    type Err = ParseRightsError;

    fn from_str(text: &str) -> Result<Self, ParseRightsError> {
        match text.trim_matches(' ') {
            _ if text.len() > RIGHTS_TEXT_MAX => Err(ParseRightsError::TooLong(text.len())),
            "all" => Ok(Self::ALL),
            "none" => Self::only([]),
            "" => Err(ParseRightsError::Unknown(String::new())),
            text => {
                let words = text.split(' ').filter(|word| !word.is_empty());
                Self::only(words.map(str::parse).collect::<Result<Vec<_>, _>>()?)
            }
        }
    }
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let escape = |pattern: &ChannelPattern| pattern.as_str().replace('%', "%25").replace(' ', "%20");
        match self {
            Self::Publish(pattern) => write!(f, "publish:{}", escape(pattern)),
            Self::Read(pattern) => write!(f, "read:{}", escape(pattern)),
            Self::Archive => f.write_str("archive"),
            Self::Diagnostics => f.write_str("diagnostics"),
            Self::Invite => f.write_str("invite"),
            Self::Expel => f.write_str("expel"),
        }
    }
}

impl FromStr for Right {
    type Err = ParseRightsError;

    fn from_str(word: &str) -> Result<Self, ParseRightsError> {
        let pattern = |text: &str| ChannelPattern::decode(&text.replace("%20", " ").replace("%25", "%"));
        Ok(match word.split_once(':') {
            Some(("publish", text)) => Self::Publish(pattern(text)?),
            Some(("read", text)) => Self::Read(pattern(text)?),
            None if word == "archive" => Self::Archive,
            None if word == "diagnostics" => Self::Diagnostics,
            None if word == "invite" => Self::Invite,
            None if word == "expel" => Self::Expel,
            _ => return Err(ParseRightsError::Unknown(word.to_owned())),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rights(text: &str) -> Rights {
        text.parse().unwrap()
    }

    #[test]
    fn text_form_round_trips() {
        for text in
            ["all", "none", "publish:a/+ read:a%20b/%2520/# read:x:y archive diagnostics invite expel"]
        {
            assert_eq!(rights(text).to_string(), text);
        }
        assert_eq!(rights(" expel  read:a expel").to_string(), "read:a expel");
        assert!(rights("read:a%20b/%2520").may_read(&ChannelName::new("a b/%20").unwrap()));
    }

    #[test]
    fn unknown_invalid_and_oversized_rights_are_rejected() {
        let long: String =
            (0..200).flat_map(|n| ["read:".to_owned(), n.to_string(), " ".to_owned()]).collect();
        for text in ["", "publsh:a", "publish:", "read:#/a", "archive:a", "all archive", &long] {
            assert!(text.parse::<Rights>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn rights_cover_only_what_they_include() {
        for (wide, narrow, covers) in [
            ("all", "all", true),
            ("all", "expel", true),
            ("read:# publish:# archive diagnostics invite expel", "all", false),
            ("read:a/#", "read:a/+/b read:a", true),
            ("read:a/+", "read:a/#", false),
            ("read:a/b", "read:a/+", false),
            ("read:#", "read:$groups/#", false),
            ("read:#", "publish:a", false),
            ("invite", "none", true),
            ("invite", "expel", false),
        ] {
            assert_eq!(rights(wide).covers(&rights(narrow)), covers, "{wide} and {narrow}");
        }
    }

    #[test]
    fn only_a_right_for_every_channel_applies_to_the_mqtt_overflow_channel() {
        let (overflow, narrow) =
            (ChannelName::new("~").unwrap(), rights("publish:+ publish:~ read:+/# read:~"));
        assert!(!narrow.may_read(&overflow) && rights("read:#").may_read(&overflow));
        assert!(narrow.check_publish(&overflow).unwrap_err().to_string().contains("`publish:#`"));
    }

    #[test]
    fn error_names_the_right_and_who_lacks_it() {
        let (sensor, channel) = (rights("publish:a/#"), ChannelName::new("a/b").unwrap());
        let missing = sensor.check_exchange(&channel).unwrap_err();
        assert!(missing.to_string().starts_with("this member lacks the right `read:a/b`"));
        let missing = Rights::ALL.check_direct(&sensor).unwrap_err();
        assert!(missing.to_string().starts_with("the other member lacks the right `read:$direct`"));
    }
}
