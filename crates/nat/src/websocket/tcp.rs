//! The TCP connection under a WebSocket: direct, by HTTP `CONNECT` (RFC 9110 section 9.3.6), or by SOCKS5
//! (RFC 1928 and RFC 1929).

use std::error::Error;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};

use data_encoding::BASE64;
use hyper_util::client::legacy::connect::HttpConnector;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, timeout_at};
use tokio_socks::TargetAddr;
use tokio_socks::tcp::Socks5Stream;
use tower_service::Service as _;

use crate::proxy::{Credentials, Proxy, Scheme};

/// Limits on the head of a proxy's response, in bytes and in header fields. A larger one is an error.
const RESPONSE_BYTES_MAX: usize = 16 * 1024;
const RESPONSE_HEADERS_MAX: usize = 100;

/// Maximum number of characters of a proxy's text that an error repeats. `...` replaces the rest.
const PHRASE_CHARS_MAX: usize = 120;

pub(super) type BoxError = Box<dyn Error + Send + Sync>;

/// Why no WebSocket was opened through a proxy. Each message continues a sentence that names the proxy.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ProxyFault {
    #[error("cannot be reached: {0}")]
    Unreachable(String),
    #[error("did not answer the request to connect in time")]
    Silent,
    #[error("answered \"{0}\"")]
    Refused(String),
    #[error("answered \"{0}\": check the user and password in its URL")]
    Unauthorized(String),
    #[error("answered \"{0}\" and does not offer Basic authentication, the only kind supported")]
    NoBasicAuthentication(String),
    #[error("does not speak {protocol} ({cause}): check the scheme and port in its URL")]
    Protocol { protocol: &'static str, cause: String },
    #[error("needs a SOCKS5 user and password of 1 to 255 bytes of UTF-8 each")]
    UnusableCredentials,
    #[error("needs an address, but the name does not resolve on this machine: use socks5h://")]
    Unresolved,
    #[error("connected, but the WebSocket handshake through it failed: {0}")]
    Handshake(String),
}

/// Returns `HOST:PORT`, with an IPv6 address in brackets.
pub(super) fn authority(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Returns the message of an error, followed by those of its sources.
pub(super) fn with_causes(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| (*error).source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

/// Connects to `HOST:PORT`, and races the IPv6 and IPv4 addresses of a name (RFC 8305).
pub(super) async fn connect(authority: &str) -> Result<TcpStream, BoxError> {
    let mut connector = HttpConnector::new();
    poll_fn(|cx| connector.poll_ready(cx)).await?;
    Ok(connector.call(format!("http://{authority}").parse()?).await?.into_inner())
}

/// Connects to `host` through `proxy`. The caller must have checked that `host` is a name or an IP address.
pub(super) async fn connect_through(
    proxy: &Proxy,
    host: &str,
    port: u16,
    deadline: Instant,
) -> Result<TcpStream, ProxyFault> {
    let mut socket = match timeout_at(deadline, connect(&proxy.authority)).await {
        Ok(connected) => connected.map_err(|error| ProxyFault::Unreachable(with_causes(&*error)))?,
        Err(_) => return Err(ProxyFault::Unreachable("the connection timed out".to_owned())),
    };
    let credentials = proxy.credentials.as_ref();
    let requested = if proxy.scheme == Scheme::Http {
        timeout_at(deadline, request_http(&mut socket, &authority(host, port), credentials)).await
    } else {
        let target = timeout_at(deadline, socks_target(proxy, host, port)).await;
        let target = target.ok().flatten().ok_or(ProxyFault::Unresolved)?;
        timeout_at(deadline, request_socks(&mut socket, target, credentials)).await
    };
    requested.map_err(|_| ProxyFault::Silent)??;
    Ok(socket)
}

async fn request_http(
    socket: &mut TcpStream,
    target: &str,
    credentials: Option<&Credentials>,
) -> Result<(), ProxyFault> {
    let authorization = credentials.map_or_else(String::new, |Credentials { user, password }| {
        format!("Proxy-Authorization: Basic {}\r\n", BASE64.encode(&[&user[..], password].join(&b':')))
    });
    let request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{authorization}\r\n");
    socket.write_all(request.as_bytes()).await.map_err(not_http)?;
    read_response(socket).await
}

/// Reads the response to `CONNECT`. Nothing follows a successful one, because a TLS client speaks first.
async fn read_response(socket: impl AsyncRead + Unpin) -> Result<(), ProxyFault> {
    let (mut socket, mut head) = (socket.take(RESPONSE_BYTES_MAX as u64), Vec::new());
    while socket.read_buf(&mut head).await.map_err(not_http)? > 0 {
        let mut headers = [httparse::EMPTY_HEADER; RESPONSE_HEADERS_MAX];
        let mut response = httparse::Response::new(&mut headers);
        if response.parse(&head).map_err(not_http)?.is_complete() {
            return check_response(&response);
        }
    }
    let is_full = head.len() == RESPONSE_BYTES_MAX;
    Err(not_http(if is_full { "its response is too long" } else { "it closed the connection" }))
}

fn check_response(response: &httparse::Response<'_, '_>) -> Result<(), ProxyFault> {
    let code = response.code.unwrap_or_default();
    let answer = format!("{code} {}", printable(response.reason.unwrap_or_default())).trim_end().to_owned();
    let challenges: Vec<_> = (response.headers.iter())
        .filter(|header| header.name.eq_ignore_ascii_case("proxy-authenticate"))
        .map(|header| String::from_utf8_lossy(header.value).to_ascii_lowercase())
        .collect();
    let lacks_basic = !challenges.is_empty() && !challenges.iter().any(|offer| offer.contains("basic"));
    match code {
        200..300 => Ok(()),
        407 if lacks_basic => Err(ProxyFault::NoBasicAuthentication(answer)),
        // Tinyproxy answers a wrong password with 401.
        401 | 407 => Err(ProxyFault::Unauthorized(answer)),
        _ => Err(ProxyFault::Refused(answer)),
    }
}

fn not_http(cause: impl std::fmt::Display) -> ProxyFault {
    ProxyFault::Protocol { protocol: "HTTP", cause: cause.to_string() }
}

/// Shortens a proxy's text, and replaces all but printable ASCII, so that it is safe in a terminal or a log.
pub(super) fn printable(text: &str) -> String {
    let safe = text.chars().map(|c| if c == ' ' || c.is_ascii_graphic() { c } else { '?' });
    let ellipsis = if text.chars().count() > PHRASE_CHARS_MAX { "..." } else { "" };
    safe.take(PHRASE_CHARS_MAX).chain(ellipsis.chars()).collect()
}

/// Returns the address to request from a SOCKS5 proxy, or `None` if this machine must resolve `host` and
/// cannot. IPv4 is preferred, since many proxies have no IPv6 route.
async fn socks_target<'a>(proxy: &Proxy, host: &'a str, port: u16) -> Option<TargetAddr<'a>> {
    if proxy.resolves_names() && host.parse::<IpAddr>().is_err() {
        return Some(TargetAddr::Domain(host.into(), port));
    }
    lookup_host((host, port)).await.ok()?.min_by_key(SocketAddr::is_ipv6).map(TargetAddr::Ip)
}

async fn request_socks(
    socket: &mut TcpStream,
    target: TargetAddr<'_>,
    credentials: Option<&Credentials>,
) -> Result<(), ProxyFault> {
    let requested = match credentials {
        None => Socks5Stream::connect_with_socket(socket, target).await,
        Some(Credentials { user, password }) => {
            let (Ok(user), Ok(password)) = (str::from_utf8(user), str::from_utf8(password)) else {
                return Err(ProxyFault::UnusableCredentials);
            };
            Socks5Stream::connect_with_password_and_socket(socket, target, user, password).await
        }
    };
    requested.map(drop).map_err(socks_fault)
}

fn socks_fault(error: tokio_socks::Error) -> ProxyFault {
    use tokio_socks::Error as E;
    let not_socks = |cause: String| ProxyFault::Protocol { protocol: "SOCKS5", cause };
    let text = error.to_string().to_lowercase();
    match error {
        E::Io(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            not_socks("it closed the connection".to_owned())
        }
        E::Io(_) | E::InvalidResponseVersion | E::InvalidReservedByte | E::UnknownAddressType => {
            not_socks(text)
        }
        E::InvalidAuthValues(_) => ProxyFault::UnusableCredentials,
        E::PasswordAuthFailure(_) => ProxyFault::Unauthorized("authentication failed".to_owned()),
        E::NoAcceptableAuthMethods | E::AuthorizationRequired => ProxyFault::Unauthorized(text),
        _ => ProxyFault::Refused(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn response_to_connect_is_classified_and_sanitized() {
        let long_phrase = format!("HTTP/1.1 502 {}\r\n\r\n", "x".repeat(500));
        let endless = format!("HTTP/1.1 200 OK\r\nA: {}", "x".repeat(RESPONSE_BYTES_MAX));
        for (response, expected) in [
            ("HTTP/1.1 403 Forbidden\r\n\r\nbody", "answered \"403 Forbidden\""),
            ("HTTP/1.1 503\r\n\r\n", "answered \"503\""),
            ("HTTP/1.1 407 No\r\nProxy-Authenticate: Basic realm=x\r\n\r\n", "check the user and password"),
            ("HTTP/1.1 407 No\r\nProxy-Authenticate: NTLM\r\n\r\n", "does not offer Basic"),
            ("HTTP/1.1 500 a\tb\r\n\r\n", "\"500 a?b\""),
            ("HTTP/1.1 500 \x1b[2J\r\n\r\n", "does not speak HTTP"),
            (&long_phrase, "x...\""),
            (&endless, "too long"),
            ("SSH-2.0-OpenSSH\r\n", "does not speak HTTP"),
            ("", "closed the connection"),
        ] {
            let text = read_response(response.as_bytes()).await.unwrap_err().to_string();
            assert!(
                text.contains(expected) && text.len() < 200 && !text.contains(char::is_control),
                "{text}"
            );
        }
        assert_eq!(read_response(b"HTTP/1.0 20".chain(&b"0 OK\r\n\r\n"[..])).await, Ok(()));
    }
}
