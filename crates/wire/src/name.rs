//! User-chosen names of meshes, channels and members.

use std::fmt;
use std::sync::Arc;

use thiserror::Error;
use unicode_normalization::UnicodeNormalization as _;

use crate::limits::{CHANNEL_NAME_MAX, MEMBER_NAME_MAX, MESH_NAME_MAX};

/// The reason that a text is not a valid name.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum NameError {
    /// The name is empty or only whitespace.
    #[error("a {kind} name must not be empty")]
    Empty {
        /// The kind of name: "mesh", "channel" or "member".
        kind: &'static str,
    },
    /// Longer than the limit.
    #[error("the {kind} name has {length} bytes, the limit is {limit}: choose a shorter one")]
    TooLong {
        /// The kind of name.
        kind: &'static str,
        /// The name's length in UTF-8 bytes.
        length: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The name contains a control character.
    #[error("the {kind} name {name:?} contains the control character {character:?}: remove it")]
    Control {
        /// The kind of name.
        kind: &'static str,
        /// The name.
        name: String,
        /// The character.
        character: char,
    },
    /// The name begins or ends with whitespace, which a user who retypes it would miss.
    #[error("the {kind} name {name:?} begins or ends with white space: remove it")]
    Padded {
        /// The kind of name.
        kind: &'static str,
        /// The name.
        name: String,
    },
}

fn check(kind: &'static str, name: &str, limit: usize) -> Result<(), NameError> {
    if name.trim().is_empty() {
        return Err(NameError::Empty { kind });
    }
    if name.len() > limit {
        return Err(NameError::TooLong { kind, length: name.len(), limit });
    }
    if let Some(character) = name.chars().find(|c| c.is_control()) {
        return Err(NameError::Control { kind, name: name.to_owned(), character });
    }
    if name.trim() != name {
        return Err(NameError::Padded { kind, name: name.to_owned() });
    }
    Ok(())
}

/// Returns whether two texts are canonically equivalent in Unicode, like a composed and a decomposed accent.
pub(crate) fn is_equivalent(a: &str, b: &str) -> bool {
    a == b || (!(a.is_ascii() && b.is_ascii()) && a.nfd().eq(b.nfd()))
}

/// The human-readable name of a mesh.
///
/// 1 to 190 bytes of UTF-8, without control characters or surrounding whitespace. As in Peer Channel, names
/// are case-insensitive, and are stored in lower case.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MeshName(Arc<str>);

impl MeshName {
    /// Validates a name and converts it to lower case.
    ///
    /// # Errors
    /// [`NameError`] if the name is invalid.
    pub fn new(name: &str) -> Result<Self, NameError> {
        check("mesh", name, MESH_NAME_MAX)?;
        let lower = name.to_lowercase();
        // Lower case can be longer than the original in a few scripts.
        check("mesh", &lower, MESH_NAME_MAX)?;
        Ok(Self(lower.into()))
    }

    /// Returns the name in Unicode NFC, without the `net.p2p://` and the final `/` of a WCF address.
    ///
    /// ```
    /// use peerchannel_wire::MeshName;
    ///
    /// assert_eq!(MeshName::new("net.p2p://Kitchen/")?.normalized(), MeshName::new("kitchen")?);
    /// # Ok::<(), peerchannel_wire::NameError>(())
    /// ```
    #[must_use]
    pub fn normalized(&self) -> Self {
        let name = self.0.strip_prefix("net.p2p://").map_or(self.as_str(), |name| name.trim_end_matches('/'));
        Self::new(&name.nfc().collect::<String>()).unwrap_or_else(|_| self.clone())
    }

    /// Returns the name in lower case.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The name of a channel inside a mesh: 1 to 127 bytes of UTF-8, case-sensitive, no control
/// characters, no white space at the ends.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChannelName(Arc<str>);

impl ChannelName {
    /// Validates a channel name.
    ///
    /// # Errors
    /// [`NameError`] if the name is invalid.
    pub fn new(name: &str) -> Result<Self, NameError> {
        check("channel", name, CHANNEL_NAME_MAX)?;
        Ok(Self(name.into()))
    }

    /// Returns the name in Unicode NFC, which is equal for all canonically equivalent spellings.
    #[must_use]
    pub fn normalized(&self) -> Self {
        if self.0.is_ascii() {
            return self.clone();
        }
        Self::new(&self.0.nfc().collect::<String>()).unwrap_or_else(|_| self.clone())
    }

    /// Returns whether the name differs from its Unicode NFC or NFD form.
    pub(crate) fn has_other_spellings(&self) -> bool {
        !(self.0.nfc().eq(self.0.chars()) && self.0.nfd().eq(self.0.chars()))
    }

    /// Returns the name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// A member's display name: at most 64 bytes of UTF-8. It need not be unique, and may be empty.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct MemberName(Arc<str>);

impl MemberName {
    /// Validates a member name. The empty name means that none was given.
    ///
    /// # Errors
    /// [`NameError`] if the name is invalid.
    pub fn new(name: &str) -> Result<Self, NameError> {
        if !name.is_empty() {
            check("member", name, MEMBER_NAME_MAX)?;
        }
        Ok(Self(name.into()))
    }

    /// Returns the name in Unicode NFC.
    #[must_use]
    pub fn normalized(&self) -> Self {
        Self::new(&self.0.nfc().collect::<String>()).unwrap_or_else(|_| self.clone())
    }

    /// Returns whether `text` equals this name, in any Unicode normalization form.
    #[must_use]
    pub fn matches(&self, text: &str) -> bool {
        is_equivalent(&self.0, text)
    }

    /// Returns the name, which is empty if none was given.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

macro_rules! show {
    ($($name:ty),*) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:?}", self.as_str())
            }
        }
    )*};
}
show!(MeshName, ChannelName, MemberName);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mesh_names_ignore_case() {
        assert_eq!(MeshName::new("Kitchen").unwrap(), MeshName::new("kitchen").unwrap());
        assert_ne!(ChannelName::new("Chat").unwrap(), ChannelName::new("chat").unwrap());
    }

    #[test]
    fn error_for_invalid_name_states_the_cause() {
        let check = |name: &str, part: &str| {
            let text = MeshName::new(name).unwrap_err().to_string();
            assert!(text.contains(part), "{name:?}: {text}");
        };
        check("", "empty");
        check("   ", "empty");
        check(&"x".repeat(191), "limit is 190");
        check("a\nb", "control character");
        check(" a", "white space");
    }

    #[test]
    fn equivalent_spellings_normalize_to_the_same_name() {
        let mesh = |name: &str| MeshName::new(name).unwrap().normalized().to_string();
        for name in ["K\u{fc}che", "Ku\u{308}che", "NET.P2P://ku\u{308}che/", "net.p2p://k\u{fc}che"] {
            assert_eq!(mesh(name), "k\u{fc}che");
        }
        for name in ["net.p2p://", "kitchen/", "a/b"] {
            assert_eq!(mesh(name), name);
        }
        let zoe = MemberName::new("Zoe\u{308}").unwrap();
        assert!(zoe.matches("Zo\u{eb}") && !zoe.matches("Zoe"));
        assert_eq!(zoe.normalized().as_str(), "Zo\u{eb}");
    }

    #[test]
    fn member_name_may_be_empty() {
        assert_eq!(MemberName::new("").unwrap().as_str(), "");
        assert!(MemberName::new(&"n".repeat(65)).is_err());
    }
}
