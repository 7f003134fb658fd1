//! What a join asks for.

use bytes::Bytes;
use peerchannel_mesh::{Filter, Role};
use peerchannel_security::{AdmissionRule, Password};
use peerchannel_wire::{CredentialKind, GrantTerms, MemberName, MeshName};
use zeroize::Zeroizing;

use crate::credentials::CertificateSource;
use crate::driver::discovery::CheckedChoice;
use crate::platform::KeyCache;
use crate::types::{Config, StoreOptions};

/// The validated options of a join.
pub(crate) struct Plan {
    pub(crate) mesh: MeshName,
    pub(crate) name: MemberName,
    /// The password or admitting ticket, if the mesh has a password.
    pub(crate) password: Option<Secret>,
    /// Whether passwords that are easy to guess are accepted in a later password change.
    pub(crate) weak_password: bool,
    /// This member's certificate, if the mesh requires certificates. A mesh with neither that nor a
    /// password is open.
    pub(crate) certificate: Option<CertificateSource>,
    /// False only in tests of what other members enforce.
    pub(crate) checks_own_rights: bool,
    /// The entries of the keyring that a newcomer has received from its inviter.
    pub(crate) keyring: Vec<Bytes>,
    /// The application's rule for admitting peers that have a valid credential.
    pub(crate) rule: Option<AdmissionRule>,
    pub(crate) resolvers: Vec<CheckedChoice>,
    pub(crate) filter: Option<Box<dyn Filter>>,
    pub(crate) config: Config,
    pub(crate) role: Role,
    pub(crate) store: Option<StoreOptions>,
    /// Whether the node only dials: it registers with no resolver and admits no incoming peer.
    pub(crate) dials_only: bool,
    /// Whether the mesh's name takes the place of a credential.
    pub(crate) has_secret_name: bool,
    /// Whether the node was created for this mesh alone, and so closes when the mesh is left.
    pub(crate) private: bool,
}

impl Plan {
    /// Returns whether the node is expected to leave soon, as a script's does. A browser tab is transient too, but stays.
    pub(super) fn is_short_lived(&self) -> bool {
        let stays = self.config.mesh.intermittent || self.config.mesh.standalone;
        self.role == Role::Transient && !stays && !self.dials_only && !self.has_secret_name
    }

    pub(crate) const fn credential_kind(&self) -> CredentialKind {
        match (&self.password, &self.certificate) {
            (None, None) => CredentialKind::Open,
            (Some(_), None) => CredentialKind::Password,
            (None, Some(_)) => CredentialKind::Certificate,
            (Some(_), Some(_)) => CredentialKind::PasswordAndCertificate,
        }
    }
}

/// The credential for a mesh with a password.
#[derive(Clone)]
pub(crate) enum Secret {
    /// The password, and the cache of its keys if it is from a file.
    Password(Password, Option<KeyCache>),
    /// The grant of a ticket, which replaces the password.
    Ticket(GrantTerms, Zeroizing<[u8; 32]>),
}
