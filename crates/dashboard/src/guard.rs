//! Access control for the server, and the security headers of its responses.
//!
//! * The token keeps out other users of the machine or network. It is a segment of every path rather than a
//!   cookie, because browsers send cookies to all ports of a host.
//! * The `Host` check defeats DNS rebinding, which needs a name that the attacker controls. Any port is
//!   accepted, so port forwarding works.
//! * The `Origin` check rejects cross-origin requests.
//!
//! `Forwarded` and `X-Forwarded-*` headers are never read: only the operator states the public URL.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use data_encoding::HEXLOWER;
use subtle::ConstantTimeEq as _;

use crate::connections::Authorized;
use crate::failure::Failure;
use crate::public_url::{PublicUrl, ip_of};

const LOOPBACK_HOSTS: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

const UNKNOWN_HOST: &str = "the dashboard is not served under this host name: use the URL that it printed, or \
                            start it with --public-url (Dashboard::with_public_url) set to this one";

const FOREIGN_ORIGIN: &str = "requests from other pages are not allowed; behind a reverse proxy, start the \
                              dashboard with --public-url (Dashboard::with_public_url) set to the URL in the browser";

/// The URLs under which the server answers.
pub(crate) struct Access {
    /// The secret in every path: 128 random bits.
    token: String,
    pub(crate) address: SocketAddr,
    pub(crate) public: Option<PublicUrl>,
}

impl Access {
    /// Generates the token for a server that is bound to `address`.
    pub(crate) fn new(address: SocketAddr) -> Self {
        Self { token: HEXLOWER.encode(&rand::random::<[u8; 16]>()), address, public: None }
    }

    pub(crate) fn url(&self) -> String {
        let (token, port) = (&self.token, self.address.port());
        match (&self.public, self.address.ip()) {
            (Some(public), _) => format!("{public}/{token}/"),
            // Browsers refuse the unspecified address.
            (None, IpAddr::V4(ip)) if ip.is_unspecified() => format!("http://127.0.0.1:{port}/{token}/"),
            (None, IpAddr::V6(ip)) if ip.is_unspecified() => format!("http://localhost:{port}/{token}/"),
            (None, ip) => format!("http://{}/{token}/", SocketAddr::new(ip, port)),
        }
    }

    pub(crate) fn token(&self) -> &str {
        &self.token
    }

    /// Returns the paths that may precede the token. A reverse proxy may or may not strip the public prefix.
    pub(crate) fn prefixes(&self) -> impl Iterator<Item = &str> {
        let public = self.public.iter().map(|public| public.prefix.as_str());
        public.filter(|prefix| !prefix.is_empty()).chain([""])
    }

    pub(crate) fn is_plain_http_beyond_loopback(&self) -> bool {
        let is_plain = |public: &PublicUrl| !public.is_https() && !is_loopback(&public.host);
        !self.address.ip().is_loopback() || self.public.as_ref().is_some_and(is_plain)
    }

    fn check(&self, request: &Request) -> Result<(), &'static str> {
        let header = |name| request.headers().get(name).map(|value| value.to_str().unwrap_or_default());
        let host = header(header::HOST).filter(|host| !host.contains('@')).unwrap_or_default();
        let authority: Authority = host.parse().map_err(|_| UNKNOWN_HOST)?;
        let (is_direct, public) = (self.is_own(authority.host()), self.public.as_ref());
        if !is_direct && !public.is_some_and(|public| public.host.eq_ignore_ascii_case(authority.host())) {
            return Err(UNKNOWN_HOST);
        }
        let is_own_page = |origin: &str| {
            public.is_some_and(|public| public.origin == origin)
                || (is_direct && origin.strip_prefix("http://") == Some(host))
        };
        if !header(header::ORIGIN).is_none_or(is_own_page) {
            return Err(FOREIGN_ORIGIN);
        }
        let mut given =
            self.prefixes().filter_map(|prefix| request.uri().path().strip_prefix(prefix)?.split('/').nth(1));
        if !given.any(|given| given.as_bytes().ct_eq(self.token.as_bytes()).into()) {
            return Err("the token is missing or wrong: open the URL that the running command printed");
        }
        Ok(())
    }

    /// Returns whether `host` can name this server without the help of DNS. Beyond loopback any IP address
    /// can, because a NAT or a container runtime may translate it.
    fn is_own(&self, host: &str) -> bool {
        let bound = self.address.ip();
        is_loopback(host) || ip_of(host).is_some_and(|ip| ip == bound || !bound.is_loopback())
    }
}

/// Middleware that checks access and adds the security headers on every route.
pub(crate) async fn guard(State(access): State<Arc<Access>>, request: Request, next: Next) -> Response {
    let mut response = match access.check(&request) {
        Ok(()) => {
            if let Some(authorized) = request.extensions().get::<Authorized>() {
                authorized.set();
            }
            next.run(request).await
        }
        Err(why) => Failure::new(StatusCode::FORBIDDEN, why).into_response(),
    };
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // Not `no-referrer`, with which some browsers send `Origin: null` to the page's own server.
        (header::REFERRER_POLICY, "same-origin"),
        (header::CACHE_CONTROL, "no-store"),
        // Without this, nginx holds back the stream of updates until its buffer is full.
        (HeaderName::from_static("x-accel-buffering"), "no"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

fn is_loopback(host: &str) -> bool {
    LOOPBACK_HOSTS.iter().any(|name| host.eq_ignore_ascii_case(name))
}
