//! Channel patterns with MQTT's wildcards (MQTT 5.0 section 4.7), and selections of channels.

use std::fmt;
use std::str::FromStr;

use thiserror::Error;

use crate::name::{ChannelName, NameError, is_equivalent};

/// A pattern over channel names, whose levels are separated by `/`.
///
/// `+` matches one level. `#` comes last and matches any number of levels, including none. A wildcard in
/// the first level does not match names that begin with `$`. Levels match in any Unicode
/// normalization form.
///
/// ```
/// use peerchannel_wire::{ChannelName, ChannelPattern};
///
/// let pattern = ChannelPattern::new("sensors/+/temperature")?;
/// assert!(pattern.matches(&ChannelName::new("sensors/attic/temperature")?));
/// assert!(!pattern.matches(&ChannelName::new("sensors/temperature")?));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChannelPattern(ChannelName);

/// Why a text is not a channel pattern.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum PatternError {
    /// The pattern is not a valid channel name.
    #[error(transparent)]
    Name(#[from] NameError),
    /// A wildcard shares its level with other characters.
    #[error("in the pattern {0:?}, `+` and `#` must each be a whole level, as in \"sensors/+/temperature\"")]
    PartOfLevel(String),
    /// A level follows `#`.
    #[error("in the pattern {0:?}, `#` must be the last level: use `+` for a single level")]
    AfterHash(String),
}

impl ChannelPattern {
    /// Parses a pattern. One without wildcards matches the channel of that name.
    ///
    /// # Errors
    /// [`PatternError`].
    pub fn new(pattern: &str) -> Result<Self, PatternError> {
        let text = ChannelName::new(pattern)?;
        if pattern.split('/').any(|level| level.len() > 1 && level.contains(['+', '#'])) {
            return Err(PatternError::PartOfLevel(pattern.to_owned()));
        }
        if pattern.contains("#/") {
            return Err(PatternError::AfterHash(pattern.to_owned()));
        }
        Ok(Self(text))
    }

    /// Decodes a channel pattern received from a peer. Unlike `new`, this also accepts a channel name that
    /// has `+` or `#` as part of a level, provided that no level is a wildcard.
    pub(crate) fn decode(text: &str) -> Result<Self, PatternError> {
        let name = Self(ChannelName::new(text)?);
        if name.has_wildcards() { Self::new(text) } else { Ok(name) }
    }

    /// Returns the pattern with the text of a channel name, for messages.
    pub(crate) const fn of_name(name: ChannelName) -> Self {
        Self(name)
    }

    /// Returns whether `channel` matches.
    #[must_use]
    pub fn matches(&self, channel: &ChannelName) -> bool {
        if channel.as_str().starts_with('$') && matches!(self.as_str().split('/').next(), Some("+" | "#")) {
            return false;
        }
        let mut levels = channel.as_str().split('/');
        for wanted in self.as_str().split('/') {
            match (wanted, levels.next()) {
                ("#", _) => return true,
                ("+", Some(_)) => {}
                (wanted, Some(level)) if is_equivalent(wanted, level) => {}
                _ => return false,
            }
        }
        levels.next().is_none()
    }

    /// Returns whether any level is `+` or `#`.
    #[must_use]
    pub fn has_wildcards(&self) -> bool {
        self.as_str().split('/').any(|level| matches!(level, "+" | "#"))
    }

    /// Returns the pattern as it was written.
    #[must_use]
    pub fn as_str(&self) -> &str {
        self.0.as_str()
    }

    /// Returns the pattern's text as a channel name. A [`Cursor`](crate::Cursor) stores the pattern in this
    /// form.
    #[must_use]
    pub const fn as_name(&self) -> &ChannelName {
        &self.0
    }
}

impl FromStr for ChannelPattern {
    type Err = PatternError;

    fn from_str(pattern: &str) -> Result<Self, PatternError> {
        Self::new(pattern)
    }
}

impl fmt::Display for ChannelPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A selection of channels.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Channels {
    /// Every channel.
    All,
    /// The channels that match a pattern.
    Matching(ChannelPattern),
    /// One channel. `+` and `#` in its name are ordinary characters.
    One(ChannelName),
}

impl Channels {
    /// Creates a selection of one channel under all Unicode spellings of its name, such as the NFC and NFD
    /// forms. As an exception, if a `/`-separated level of the name is `+` or `#`, only the exact spelling is
    /// selected.
    #[must_use]
    pub fn named(name: ChannelName) -> Self {
        let pattern = ChannelPattern(name);
        if pattern.0.has_other_spellings() && !pattern.has_wildcards() {
            Self::Matching(pattern)
        } else {
            Self::One(pattern.0)
        }
    }

    /// Returns the channel name if the selection is a single channel, whether in one Unicode spelling or in
    /// all.
    #[must_use]
    pub fn name(&self) -> Option<&ChannelName> {
        match self {
            Self::One(name) => Some(name),
            Self::Matching(pattern) if !pattern.has_wildcards() => Some(pattern.as_name()),
            Self::Matching(_) | Self::All => None,
        }
    }

    /// Returns whether `channel` is selected.
    #[must_use]
    pub fn contains(&self, channel: &ChannelName) -> bool {
        match self {
            Self::All => true,
            Self::Matching(pattern) => pattern.matches(channel),
            Self::One(name) => name == channel,
        }
    }

    /// Returns whether this selection includes every channel of `other`.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::All, _) => true,
            (_, Self::One(channel)) => self.contains(channel),
            // Match `narrow` as a name. Its `#` is covered only by a `#` at the same or an earlier level.
            (Self::Matching(wide), Self::Matching(narrow)) => {
                let hash_level =
                    |pattern: &ChannelPattern| pattern.as_str().split('/').position(|level| level == "#");
                wide.matches(narrow.as_name())
                    && hash_level(narrow).is_none_or(|at| hash_level(wide).is_some_and(|own| own <= at))
            }
            _ => false,
        }
    }

    /// Returns whether a channel may be in both selections. May give false positives, but no false negatives.
    #[must_use]
    pub fn may_overlap(&self, other: &Self) -> bool {
        let (a, b) = match (self, other) {
            (Self::All, _) | (_, Self::All) => return true,
            (Self::One(name), wide) | (wide, Self::One(name)) => return wide.contains(name),
            (Self::Matching(a), Self::Matching(b)) => (a, b),
        };
        // A wildcard in the first level does not match a name that begins with `$`.
        if a.as_str().starts_with('$') != b.as_str().starts_with('$') {
            return false;
        }
        let (mut a, mut b) = (a.as_str().split('/'), b.as_str().split('/'));
        // A level that is not ASCII has other spellings.
        let is_open = |level: &str| level == "+" || !level.is_ascii();
        loop {
            match (a.next(), b.next()) {
                (None, None) | (Some("#"), _) | (_, Some("#")) => return true,
                (Some(a), Some(b)) if a == b || is_open(a) || is_open(b) => {}
                _ => return false,
            }
        }
    }

    /// Returns a prefix that all selected channel names share. Use it to narrow a search in a sorted list of
    /// names.
    #[must_use]
    pub fn prefix(&self) -> &str {
        match self {
            Self::All => "",
            Self::Matching(pattern) => {
                let literal = pattern.as_str().split(['+', '#']).next().unwrap_or_default();
                // A combining accent also changes the letter before the first non-ASCII character.
                let stable = literal.find(|c: char| !c.is_ascii()).map(|at| at.saturating_sub(1));
                let literal = &literal[..stable.unwrap_or(literal.len())];
                // `a/#` also matches `a`.
                literal.strip_suffix('/').unwrap_or(literal)
            }
            Self::One(name) => name.as_str(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_follow_mqtt() {
        let check = |pattern: &str, matching: &[&str], others: &[&str]| {
            let channels = Channels::Matching(pattern.parse().unwrap());
            for name in matching {
                assert!(channels.contains(&ChannelName::new(name).unwrap()), "{pattern} and {name}");
                assert!(name.starts_with(channels.prefix()), "prefix of {pattern}");
            }
            for name in others {
                assert!(!channels.contains(&ChannelName::new(name).unwrap()), "{pattern} and {name}");
            }
        };
        check("a/#", &["a", "a/", "a/b", "a/b/c"], &["ab", "b/a", "A/b"]);
        check("a/+", &["a/b", "a/", "a/#"], &["a", "a/b/c"]);
        check("+/+", &["/a", "a/b"], &["a"]);
        check("+", &["a"], &["/a", "$a"]);
        check("a/+/c/#", &["a/b/c", "a//c/d"], &["a/c", "a/b/d"]);
        check("#", &["a", "/", "a/$b"], &["$sys/a"]);
        check("$sys/#", &["$sys/a"], &["sys/a"]);
        check("a/k\u{fc}che/#", &["a/k\u{fc}che", "a/ku\u{308}che/b"], &["a/kuche"]);
        check("a/ku\u{308}che", &["a/k\u{fc}che", "a/ku\u{308}che"], &["a/ku"]);
        check("a/b", &["a/b"], &["a/b/", "a"]);
    }

    #[test]
    fn a_pattern_covers_another_if_it_matches_all_of_its_channels() {
        let covers = |a: &str, b: &str| {
            Channels::Matching(a.parse().unwrap()).covers(&Channels::Matching(b.parse().unwrap()))
        };
        assert!(covers("a/#", "a/+/b") && covers("a/#", "a/#") && covers("#", "a/#") && covers("+/+", "a/+"));
        assert!(
            !covers("a/+", "a/#") && !covers("a/b", "a/+") && !covers("a/#", "#") && !covers("a/+/#", "a/#")
        );
    }

    #[test]
    fn misplaced_wildcards_are_rejected() {
        for pattern in ["a#", "a/b+", "+a/b", "##"] {
            assert_eq!(ChannelPattern::new(pattern), Err(PatternError::PartOfLevel(pattern.into())));
        }
        assert_eq!(ChannelPattern::new("a/#/b"), Err(PatternError::AfterHash("a/#/b".into())));
        assert!(matches!(ChannelPattern::new(""), Err(PatternError::Name(_))));
    }

    #[test]
    fn leading_wildcard_does_not_overlap_reserved_channels() {
        let matching = |pattern| Channels::Matching(ChannelPattern::new(pattern).unwrap());
        for (a, b, overlap) in
            [("#", "$dead/#", false), ("$dead/#", "+/x", false), ("$dead/+", "$dead/#", true)]
        {
            assert_eq!(matching(a).may_overlap(&matching(b)), overlap, "{a} and {b}");
        }
    }
}
