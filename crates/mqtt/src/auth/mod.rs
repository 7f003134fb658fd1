//! Users and their rights, from the password and ACL files of Mosquitto.

mod acl;
mod passwords;
mod source;

use std::sync::Arc;

pub(crate) use self::acl::{Access, Acl, Client};
pub(crate) use self::passwords::{PasswordHash, Passwords};
pub(crate) use self::source::RetainSource;

/// The index of a [`Policy`](crate::policy::Policy) among those of a listener.
pub(crate) type PolicyId = usize;

/// How a client has proved who it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Login {
    /// It has not. The user name, if any, is what the client claims.
    Anonymous(Option<Arc<str>>),
    Password(Arc<str>, Arc<PasswordHash>),
    /// By a certificate with this common name.
    Certificate(Arc<str>),
}

impl Login {
    pub(crate) fn user(&self) -> Option<&str> {
        match self {
            Self::Anonymous(user) => user.as_deref(),
            Self::Password(user, _) | Self::Certificate(user) => Some(user),
        }
    }
}
