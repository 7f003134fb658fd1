//! Validation of the credential options of a join.

use peerchannel_security::{Password, mesh_id};
use peerchannel_wire::{CredentialKind, MeshName};
use zeroize::Zeroizing;

use super::member::MemberOption;
use crate::credentials::CertificateFiles;
use crate::driver::{CheckedChoice, Secret};
use crate::platform::{Cache, KeyCache, blocking};
use crate::types::{JoinError, StartError};

/// The credential options, as the application set them.
#[derive(Default)]
pub(super) struct Credential {
    pub(super) password: Option<Zeroizing<String>>,
    pub(super) allow_weak_password: bool,
    pub(super) certificate: Option<CertificateFiles>,
    pub(super) open: bool,
    pub(super) member: Option<MemberOption>,
    /// Whether the node breaks its own rights, as an attacker would.
    pub(super) ignores_own_rights: bool,
}

impl Credential {
    /// Checks that a join as an enrolled member has no other credential.
    pub(super) const fn check_unused(&self) -> Result<(), JoinError> {
        if self.password.is_some() || self.certificate.is_some() || self.open {
            return Err(JoinError::MemberAndCredential);
        }
        Ok(())
    }

    /// Validates the options, and returns the password or ticket secret, if the mesh uses one.
    pub(super) async fn secret(
        &self,
        mesh: &MeshName,
        resolvers: &[CheckedChoice],
        cache: Option<&Cache>,
    ) -> Result<Option<Secret>, JoinError> {
        let is_public = resolvers.iter().any(CheckedChoice::is_public);
        match (&self.password, self.open) {
            (_, true) if self.password.is_some() || self.certificate.is_some() => {
                Err(JoinError::TwoCredentials)
            }
            (None, false) if self.certificate.is_some() => Ok(None),
            (_, true) => Ok(None),
            (None, false) => match resolvers.iter().find_map(CheckedChoice::grant) {
                Some(_) if is_public => Err(JoinError::TicketInPublic),
                Some((terms, secret)) => Ok(Some(Secret::Ticket(terms, Zeroizing::new(secret)))),
                None => Err(JoinError::NoCredential { mesh: mesh.as_str().to_owned() }),
            },
            (Some(text), false) => {
                let password = Password::new(text)?;
                let (keys, is_known_strong) = match cache {
                    Some(cache) => self.look_up(cache.clone(), text.clone(), password.clone(), mesh).await?,
                    None => (None, false),
                };
                // The estimate builds dictionaries, which takes longer than the rest of a cached join.
                if !is_known_strong && !self.allow_weak_password {
                    password.check_strength()?;
                } else if !is_known_strong && is_public {
                    password.check_strength().map_err(|_| JoinError::WeakPasswordInPublic)?;
                }
                Ok(Some(Secret::Password(password, keys)))
            }
        }
    }

    /// Returns the password's key cache, and whether a cached key shows that the password is strong.
    async fn look_up(
        &self,
        cache: Cache,
        text: Zeroizing<String>,
        password: Password,
        mesh: &MeshName,
    ) -> Result<(Option<KeyCache>, bool), StartError> {
        let kind = match self.certificate {
            Some(_) => CredentialKind::PasswordAndCertificate,
            None => CredentialKind::Password,
        };
        let mesh = mesh_id(mesh, kind);
        let found = blocking(move || {
            let keys = KeyCache::open(&cache, &text);
            let key = keys.as_ref().and_then(|keys| keys.load(&mesh, &password));
            (keys, key.is_some_and(|key| key.is_strong()))
        });
        Ok(found.await?)
    }
}
