//! [`Origins`]: the web pages that may open a WebSocket to this node.
//!
//! A browser lets any page connect to any address that it can reach, including loopback and the LAN. That is harmless
//! if the mesh has a credential, but would let every website into an open one.

use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerchannel_runtime::time::Instant;
use peerchannel_wire::WebSocketUrl;

/// Minimum interval between warnings of refused pages.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// What keeps strangers out of a node's meshes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protection {
    /// The node has yet to join a mesh, which may be open.
    Unknown,
    /// Every mesh needs a secret.
    Credentials,
    /// One mesh is open.
    None,
}

impl Protection {
    /// `are_public` says for each mesh whether it needs no secret.
    pub(super) fn of(are_public: impl Iterator<Item = bool>) -> Self {
        match are_public.max() {
            None => Self::Unknown,
            Some(false) => Self::Credentials,
            Some(true) => Self::None,
        }
    }
}

#[derive(Debug)]
pub(super) struct Origins {
    /// In the form that browsers send, or `*`.
    allowed: Vec<String>,
    is_tls: bool,
    protection: Mutex<Protection>,
    warned: Mutex<Option<Instant>>,
}

impl Origins {
    /// The page at the listener's configured `url` is allowed too.
    pub(super) fn new(allowed: &[String], url: Option<&WebSocketUrl>, is_tls: bool) -> Self {
        let own = url.map(|url| url.to_string().replacen("ws", "http", 1));
        Self {
            allowed: allowed.iter().chain(&own).map(|url| origin_of(url)).collect(),
            is_tls,
            protection: Mutex::new(Protection::Unknown),
            warned: Mutex::default(),
        }
    }

    pub(super) fn set_protection(&self, protection: Protection) {
        *lock(&self.protection) = protection;
    }

    /// Decides on a page from another machine, by the `Origin` and `Host` fields of its request.
    pub(super) fn accepts(&self, origin: &str, host: &str) -> bool {
        let protection = *lock(&self.protection);
        if protection == Protection::Credentials
            || self.allowed.iter().any(|allowed| allowed == "*" || allowed == origin)
            || self.is_own_page(origin, host)
        {
            return true;
        }
        let mut warned = lock(&self.warned);
        if protection == Protection::None && warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *warned = Some(Instant::now());
            tracing::warn!(
                "a page from {origin:?} may not join an open mesh: if the page is yours, name it in --ws-allow-origin"
            );
        }
        false
    }

    /// A website can point its own name at this machine (DNS rebinding), so the name must be one that it cannot have.
    fn is_own_page(&self, origin: &str, host: &str) -> bool {
        let name = match host.strip_prefix('[') {
            Some(bracketed) => bracketed.split(']').next().unwrap_or_default(),
            None => host.split(':').next().unwrap_or_default(),
        };
        let is_private =
            name.parse::<IpAddr>().is_ok() || name.rsplit_once('.').is_none_or(|(_, top)| top == "local");
        (self.is_tls || is_private)
            && origin.split_once("://").is_some_and(|(_, authority)| authority == host)
    }
}

/// Reduces a URL to its origin: in lower case, and without a path or the scheme's default port.
fn origin_of(url: &str) -> String {
    let url = url.to_ascii_lowercase();
    let Some((scheme, rest)) = url.split_once("://") else { return url };
    let authority = rest.split('/').next().unwrap_or_default();
    let default_port = if scheme == "https" { ":443" } else { ":80" };
    format!("{scheme}://{}", authority.strip_suffix(default_port).unwrap_or(authority))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_mesh_accepts_only_its_own_and_the_allowed_pages() {
        let url = "wss://chat.example/peerchannel".parse().unwrap();
        let origins = Origins::new(&["HTTP://App.example:80/index.html".to_owned()], Some(&url), false);
        for (origin, host, is_accepted) in [
            ("https://chat.example", "127.0.0.1:4580", true),
            ("http://app.example", "127.0.0.1:4580", true),
            ("http://192.0.2.1:4580", "192.0.2.1:4580", true),
            ("http://[2001:db8::1]:4580", "[2001:db8::1]:4580", true),
            ("http://pi.local:4580", "pi.local:4580", true),
            ("http://192.0.2.9:4580", "192.0.2.1:4580", false),
            ("http://rebound.example:4580", "rebound.example:4580", false),
            ("https://app.example", "127.0.0.1:4580", false),
            ("null", "127.0.0.1:4580", false),
        ] {
            for protection in [Protection::Unknown, Protection::None] {
                origins.set_protection(protection);
                assert_eq!(origins.accepts(origin, host), is_accepted, "{origin}");
            }
            origins.set_protection(Protection::Credentials);
            assert!(origins.accepts(origin, host), "{origin}");
        }
    }
}
