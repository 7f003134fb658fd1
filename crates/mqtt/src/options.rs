//! The settings of a listener.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::DuplexStream;

use crate::endpoint::Endpoint;
use crate::mosquitto::MosquittoConf;
use crate::policy::{ClientCertificates, Files, Policy};
use crate::start_error::StartError;

/// Bytes that a store may hold beyond its rules, by default. It equals the limit of the retained messages.
const HELD_BYTES_MAX: u64 = 256 << 20;

/// The settings of a [`Broker`](crate::Broker).
#[derive(Debug, Clone)]
#[must_use = "options do nothing until a broker starts with them"]
pub struct BrokerOptions {
    pub(crate) endpoints: Vec<Endpoint>,
    /// The policy of `endpoints`, and of the streams that the application accepts.
    pub(crate) policy: Policy,
    pub(crate) conf: MosquittoConf,
    pub(crate) copies: Option<usize>,
    pub(crate) sessions_max: usize,
    pub(crate) neighbor_timeout: Duration,
    pub(crate) held_bytes_max: u64,
    pub(crate) dialer: Option<Dialer>,
}

/// Opens the stream of a bridge in place of a TCP connection.
#[derive(Clone)]
pub(crate) struct Dialer(pub(crate) Arc<dyn Fn() -> Option<DuplexStream> + Send + Sync>);

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Dialer")
    }
}

// It keeps the options unwind safe, as they were released.
impl std::panic::UnwindSafe for Dialer {}
impl std::panic::RefUnwindSafe for Dialer {}

impl Default for BrokerOptions {
    fn default() -> Self {
        Self {
            endpoints: Vec::new(),
            policy: Policy::default(),
            conf: MosquittoConf::default(),
            copies: None,
            sessions_max: 100_000,
            neighbor_timeout: Duration::from_secs(2),
            held_bytes_max: HELD_BYTES_MAX,
            dialer: None,
        }
    }
}

impl BrokerOptions {
    /// Accepts clients at an endpoint. May be called repeatedly. Default: none, so the only clients are those of
    /// [`Broker::serve`](crate::Broker::serve).
    pub fn listen(mut self, endpoint: Endpoint) -> Self {
        self.endpoints.push(endpoint);
        self
    }

    /// Requires a user and a password from a file that `mosquitto_passwd` has written. Default: none.
    pub fn password_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.policy.files.passwords = Some(path.into());
        self
    }

    /// Limits what clients may read and write by an ACL file in Mosquitto's format. Default: no limits.
    pub fn acl_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.policy.files.acl = Some(path.into());
        self
    }

    /// Sets the certificate chain and the unencrypted key of the TLS endpoints. They may be one file. Default: none.
    pub fn certificate(mut self, chain: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.policy.files.identity = Some((chain.into(), key.into()));
        self
    }

    /// Accepts client certificates of the authorities in a file, in place of a password. The common name becomes the
    /// user name. Default: none.
    pub fn client_ca(mut self, path: impl Into<PathBuf>) -> Self {
        self.policy.files.client_ca = Some(path.into());
        self
    }

    /// Refuses clients without a certificate at the TLS endpoints. Default: they can log in as at other endpoints.
    pub const fn require_certificate(mut self) -> Self {
        self.policy.certificates = ClientCertificates::Required;
        self
    }

    /// Also accepts client certificates of X.509 version 1, if an authority of the client CA file has signed them
    /// itself. Default: they are refused.
    pub const fn allow_x509v1(mut self) -> Self {
        self.policy.allows_x509v1 = true;
        self
    }

    /// Requires a header of the PROXY protocol, version 1 or 2, on each connection to an endpoint, and logs the address
    /// in it as the client's. Default: no header.
    pub const fn proxy_protocol(mut self) -> Self {
        self.policy.is_proxied = true;
        self
    }

    /// Adds the endpoints of a `mosquitto.conf`, each with its own users and certificates, applies its limits,
    /// runs its bridges, and imports its `mosquitto.db` once. The options for users and certificates do not affect those endpoints. Default: none.
    pub fn mosquitto_conf(mut self, conf: MosquittoConf) -> Self {
        self.policy.limits = Arc::new(conf.limits.clone());
        self.conf = conf;
        self
    }

    /// Refuses the client certificates that the revocation lists in a file name. Default: none.
    pub fn crl(mut self, path: impl Into<PathBuf>) -> Self {
        self.policy.files.crl = Some(path.into());
        self
    }

    /// Accepts clients without a password or a certificate on every endpoint. Default: they are accepted only if
    /// there is neither a password file nor a client CA, and then all endpoints must be on loopback.
    pub const fn allow_anonymous(mut self) -> Self {
        self.policy.allows_anonymous = true;
        self
    }

    /// Acknowledges a message only once this many archives have it on disk. Default: 1 for the channels that this
    /// node's store keeps, and 0 for others.
    pub const fn copies(mut self, copies: usize) -> Self {
        self.copies = Some(copies);
        self
    }

    /// Sets the maximum number of sessions, connected or not. Default: 100,000.
    pub const fn max_sessions(mut self, sessions: usize) -> Self {
        self.sessions_max = sessions;
        self
    }

    /// Sets how long a listener that starts without a neighbor waits for one, before it serves clients alone. Until it
    /// has met the others, it lacks their sessions and retained messages. Default: 2 s.
    pub const fn neighbor_timeout(mut self, timeout: Duration) -> Self {
        self.neighbor_timeout = timeout;
        self
    }

    /// Sets the bytes that the store holds for absent clients, for tests.
    #[doc(hidden)]
    pub const fn held_bytes(mut self, bytes: u64) -> Self {
        self.held_bytes_max = bytes;
        self
    }

    /// Connects bridges through pipes, for tests on a simulated network. `None` is a refused connection.
    #[doc(hidden)]
    pub fn dial_with(mut self, dial: impl Fn() -> Option<DuplexStream> + Send + Sync + 'static) -> Self {
        self.dialer = Some(Dialer(Arc::new(dial)));
        self
    }

    /// Returns the files that the listener reads while it runs, for the command's change of user.
    #[doc(hidden)]
    #[must_use]
    pub fn files(&self) -> Vec<&Path> {
        let mut files = self.policy.files.paths();
        files.extend(self.conf.policies().flat_map(|policy| policy.files.paths()));
        files.extend(self.conf.bridges.iter().flat_map(|bridge| bridge.tls.paths()));
        files.extend(self.conf.database.as_deref().filter(|path| path.exists()));
        files
    }

    /// Returns the TCP ports that the listener binds, for the command's change of user.
    #[doc(hidden)]
    #[must_use]
    pub fn ports(&self) -> Vec<u16> {
        let of_conf = self.conf.endpoints.iter().map(|(endpoint, _)| endpoint);
        self.endpoints.iter().chain(of_conf).map(|endpoint| endpoint.address.port()).collect()
    }

    /// Checks that the options fit together. [`Broker::start`](crate::Broker::start) does so too.
    ///
    /// # Errors
    /// [`StartError::Unauthenticated`] or [`StartError::Conflict`].
    pub fn validate(&self) -> Result<(), StartError> {
        let Files { passwords, identity, client_ca, crl, .. } = &self.policy.files;
        let has_tls = self.endpoints.iter().any(Endpoint::is_tls);
        let has_plain = !self.endpoints.iter().all(Endpoint::is_tls);
        let conflict = if has_tls && identity.is_none() {
            "an mqtts:// or wss:// endpoint needs a certificate"
        } else if !has_tls && (identity.is_some() || client_ca.is_some()) {
            "certificates need an endpoint that begins with mqtts:// or wss://"
        } else if crl.is_some() && client_ca.is_none() {
            "a CRL needs a client CA"
        } else if client_ca.is_none()
            && (self.policy.certificates != ClientCertificates::Optional || self.policy.allows_x509v1)
        {
            "the options for client certificates need a client CA"
        } else if has_plain && client_ca.is_some() && passwords.is_none() && !self.policy.allows_anonymous {
            "no client could log in at an endpoint without TLS: remove it, or add a password file"
        } else if self.sessions_max == 0 {
            "the maximum number of sessions must be at least 1"
        } else {
            let is_exposed = |endpoint: &&Endpoint| !endpoint.address.ip().to_canonical().is_loopback();
            let exposed = self.endpoints.iter().find(is_exposed).filter(|_| self.policy.is_open_by_default());
            return exposed.map_or(Ok(()), |endpoint| Err(StartError::Unauthenticated(*endpoint)));
        };
        Err(StartError::Conflict(conflict))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listening(endpoint: &str) -> BrokerOptions {
        BrokerOptions::default().listen(endpoint.parse().unwrap())
    }

    #[test]
    fn endpoint_beyond_loopback_needs_authentication_or_consent() {
        assert!(listening("localhost:1883").validate().is_ok());
        for endpoint in ["0.0.0.0:1883", ":1883", "ws://192.0.2.1:80/"] {
            assert!(matches!(listening(endpoint).validate(), Err(StartError::Unauthenticated(_))));
            assert!(matches!(
                listening(endpoint).acl_file("acl").validate(),
                Err(StartError::Unauthenticated(_))
            ));
            assert!(listening(endpoint).allow_anonymous().validate().is_ok());
            assert!(listening(endpoint).password_file("users").validate().is_ok());
        }
    }

    #[test]
    fn options_that_would_have_no_effect_are_refused() {
        let tls = || listening("mqtts://[::1]:8883").certificate("chain", "key");
        let plain_too = tls().client_ca("ca").listen("[::1]:1883".parse().unwrap());
        for options in [
            listening("wss://[::1]:1"),
            listening("[::1]:1").client_ca("ca"),
            tls().crl("crl"),
            tls().require_certificate(),
            tls().allow_x509v1(),
            plain_too,
        ] {
            assert!(matches!(options.validate(), Err(StartError::Conflict(_))), "{options:?}");
        }
    }
}
