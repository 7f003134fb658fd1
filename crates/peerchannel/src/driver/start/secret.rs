//! The password or ticket of a join, and the admission of peers that follows from it.

use peerchannel_security::{Admission, Certification, Password, StretchError, StretchedPassword, mesh_id};
use peerchannel_wire::{CredentialKind, GrantTerms, MeshName};
use zeroize::Zeroizing;

use super::plan::Secret;
use crate::platform::{KeyCache, blocking};
use crate::types::{JoinError, StartError, log_target};

/// A [`Secret`] that is ready for handshakes.
pub(super) enum Key {
    None,
    Password(StretchedPassword, Option<KeyCache>),
    Ticket(GrantTerms, Zeroizing<[u8; 32]>),
}

impl Key {
    pub(super) async fn derive(
        secret: Option<Secret>,
        mesh: MeshName,
        kind: CredentialKind,
    ) -> Result<Self, JoinError> {
        Ok(match secret {
            Some(Secret::Password(password, cache)) => {
                let stretched = stretch(password, mesh, kind, cache.clone()).await;
                Self::Password(stretched.map_err(StartError::from)??, cache)
            }
            Some(Secret::Ticket(terms, secret)) => Self::Ticket(terms, secret),
            None => Self::None,
        })
    }

    pub(super) const fn password(&self) -> Option<&StretchedPassword> {
        match self {
            Self::Password(password, _) => Some(password),
            Self::None | Self::Ticket(..) => None,
        }
    }

    pub(super) fn cache(&self) -> Option<KeyCache> {
        match self {
            Self::Password(_, cache) => cache.clone(),
            Self::None | Self::Ticket(..) => None,
        }
    }

    pub(super) fn into_admission(self, mesh: &MeshName, certification: Option<Certification>) -> Admission {
        match (self, certification) {
            (Self::None, None) => Admission::open(mesh),
            (Self::Ticket(terms, secret), None) => Admission::ticket(mesh, terms, *secret),
            (Self::Password(password, _), None) => Admission::password(password),
            (Self::None | Self::Ticket(..), Some(certification)) => {
                Admission::certificate(mesh, certification)
            }
            (Self::Password(password, _), Some(certification)) => {
                Admission::password_and_certificate(password, certification)
            }
        }
    }
}

/// Stretches a password on a blocking thread. Takes about 0.2 s and 64 MiB, unless `cache` has the key.
pub(crate) async fn stretch(
    password: Password,
    name: MeshName,
    kind: CredentialKind,
    cache: Option<KeyCache>,
) -> std::io::Result<Result<StretchedPassword, StretchError>> {
    if let Some(character) = password.invisible_character() {
        tracing::warn!(
            "the password has {character}, which is part of it: remove it unless every member has it"
        );
    }
    let stretched = blocking(move || {
        if let Some(key) = cache.as_ref().and_then(|cache| cache.load(&mesh_id(&name, kind), &password)) {
            tracing::debug!(target: log_target::CACHE, event = "key_recalled", "using the cached key");
            return Ok(key);
        }
        let key = match kind {
            CredentialKind::PasswordAndCertificate => {
                StretchedPassword::stretch_beside_certificate(&password, &name)?
            }
            _ => StretchedPassword::stretch(&password, &name)?,
        };
        if let Some(cache) = cache {
            cache.store(&key, &password);
        }
        Ok(key)
    });
    stretched.await
}
