//! [`MemberRole`]: the rights that the common kinds of member need for the product's own channels.

use std::str::FromStr;

use peerchannel_wire::{ParseRightsError, Rights};
use thiserror::Error;

/// A named set of rights. Most members also need rights in the application's channels.
///
/// ```
/// use peerchannel::security::MemberRole;
///
/// let rights = MemberRole::Worker.add_to(&"read:jobs".parse()?)?;
/// assert_eq!(rights.to_string(), "publish:$dead/# publish:$groups/# read:$groups/# read:jobs");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberRole {
    /// Stores and serves every channel.
    Archive,
    /// Works in consumer groups, on the channels that it may read.
    Worker,
    /// Runs an MQTT listener, for the topics that it may read or publish in.
    Mqtt,
    /// Uses the chat and the whiteboard of `peerchannel web`.
    Browser,
}

/// A text is not the name of a [`MemberRole`].
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0:?} is no role: expected archive, worker, mqtt or browser")]
#[non_exhaustive]
pub struct ParseRoleError(String);

impl MemberRole {
    /// Returns `rights` together with those of this role.
    ///
    /// # Errors
    /// [`ParseRightsError::TooLong`] if the result does not fit into a certificate.
    pub fn add_to(self, rights: &Rights) -> Result<Rights, ParseRightsError> {
        let Some(given) = rights.limits() else { return Ok(Rights::ALL) };
        let own = match self {
            Self::Archive => "archive",
            Self::Worker => "read:$groups/# publish:$groups/# publish:$dead/#",
            Self::Mqtt => "read:$mqtt/# publish:$mqtt/#",
            Self::Browser => "read:chat publish:chat read:whiteboard publish:whiteboard",
        };
        let own: Rights = own.parse()?;
        Rights::only(given.iter().chain(own.limits().unwrap_or_default()).cloned())
    }
}

impl FromStr for MemberRole {
    type Err = ParseRoleError;

    fn from_str(name: &str) -> Result<Self, ParseRoleError> {
        match name {
            "archive" => Ok(Self::Archive),
            "worker" => Ok(Self::Worker),
            "mqtt" => Ok(Self::Mqtt),
            "browser" => Ok(Self::Browser),
            _ => Err(ParseRoleError(name.to_owned())),
        }
    }
}
