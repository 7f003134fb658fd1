//! The authentication, TLS settings and limits of an endpoint.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::limits::Limits;

/// Who may connect to an endpoint, and how.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Policy {
    pub(crate) files: Files,
    pub(crate) allows_anonymous: bool,
    pub(crate) certificates: ClientCertificates,
    pub(crate) certificate_dates: CertificateDates,
    pub(crate) allows_x509v1: bool,
    pub(crate) requires_tls13: bool,
    /// Whether each connection begins with a header of the PROXY protocol.
    pub(crate) is_proxied: bool,
    pub(crate) limits: Arc<Limits>,
}

impl Policy {
    /// Returns whether clients can prove who they are.
    pub(crate) fn has_logins(&self) -> bool {
        self.files.passwords.is_some()
            || (self.files.client_ca.is_some()
                && self.certificates != ClientCertificates::RequiredBesideLogin)
    }

    /// Returns whether anybody may connect, although the options do not say so.
    pub(crate) fn is_open_by_default(&self) -> bool {
        !self.allows_anonymous && !self.has_logins()
    }
}

/// The part that certificates of the client CA play at a TLS endpoint.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum ClientCertificates {
    /// One names the user, and a client without one logs in as at any other endpoint.
    #[default]
    Optional,
    /// One names the user, and a client without one is refused.
    Required,
    /// A client needs one, and then logs in as at any other endpoint.
    RequiredBesideLogin,
}

/// Whether a client's certificate must be current.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum CertificateDates {
    #[default]
    Checked,
    /// Its chain is checked for the nearest time at which the certificate itself is valid.
    Ignored,
}

/// The files that a listener reads again when they change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Files {
    pub(crate) passwords: Option<PathBuf>,
    pub(crate) acl: Option<PathBuf>,
    /// The certificate chain and its key.
    pub(crate) identity: Option<(PathBuf, PathBuf)>,
    pub(crate) client_ca: Option<PathBuf>,
    pub(crate) crl: Option<PathBuf>,
}

impl Files {
    pub(crate) fn paths(&self) -> Vec<&Path> {
        let identity = self.identity.iter().flat_map(|(chain, key)| [chain, key]);
        let others = [&self.passwords, &self.acl, &self.client_ca, &self.crl].into_iter().flatten();
        identity.chain(others).map(PathBuf::as_path).collect()
    }
}
