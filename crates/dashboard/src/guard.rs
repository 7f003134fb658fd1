//! Access control for the server, and the security headers of its responses.
//!
//! * The token keeps out other users of the machine. It is the first segment of every path rather than a
//!   cookie, because browsers send cookies to all ports of a host.
//! * The `Host` check defeats DNS rebinding. Any port is accepted, so SSH port forwarding works.
//! * The `Origin` check rejects cross-origin requests.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use data_encoding::HEXLOWER;
use subtle::ConstantTimeEq as _;

use crate::failure::Failure;

const HOSTS: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// The access token in the dashboard's URL: a secret of 128 random bits.
#[derive(Clone)]
pub(crate) struct Token(Arc<str>);

impl Token {
    pub(crate) fn generate() -> Self {
        Self(HEXLOWER.encode(&rand::random::<[u8; 16]>()).into())
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

/// Middleware that checks access and adds the security headers on every route.
pub(crate) async fn guard(State(token): State<Token>, request: Request, next: Next) -> Response {
    let mut response = match check(&token, &request) {
        Ok(()) => next.run(request).await,
        Err(why) => Failure::new(StatusCode::FORBIDDEN, why).into_response(),
    };
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // Not `no-referrer`, with which some browsers send `Origin: null` to the page's own server.
        (header::REFERRER_POLICY, "same-origin"),
        (header::CACHE_CONTROL, "no-store"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

fn check(token: &Token, request: &Request) -> Result<(), &'static str> {
    let header = |name| request.headers().get(name).map(|value| value.to_str().unwrap_or_default());
    let host = header(header::HOST).unwrap_or_default();
    let is_loopback =
        |authority: Authority| HOSTS.iter().any(|name| authority.host().eq_ignore_ascii_case(name));
    if host.contains('@') || !host.parse().is_ok_and(is_loopback) {
        return Err("the dashboard is served only as 127.0.0.1 or localhost");
    }
    if header(header::ORIGIN).is_some_and(|origin| origin.strip_prefix("http://") != Some(host)) {
        return Err("requests from other pages are not allowed");
    }
    let given = request.uri().path().split('/').nth(1).unwrap_or_default();
    if !bool::from(given.as_bytes().ct_eq(token.as_str().as_bytes())) {
        return Err("the token is missing or wrong: open the URL that the running command printed");
    }
    Ok(())
}
