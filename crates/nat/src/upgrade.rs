//! Both sides of the HTTP upgrade that opens a WebSocket (RFC 6455 section 4).
//!
//! The handshake of `tokio-websockets` is not used. It buffers a head of any length, and it panics on a
//! request target that is not a valid URI and on an overlong `Sec-WebSocket-Accept`.

use std::io;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use data_encoding::BASE64;
use httparse::{EMPTY_HEADER, Header, Request, Response};
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// Limits on the head of a request or response, in bytes and in header fields, as in common web servers.
const HEAD_BYTES_MAX: u64 = 16 * 1024;
const HEADERS_MAX: usize = 100;

/// The constant that is hashed with the client's key (RFC 6455 section 1.3).
const KEY_SUFFIX: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// The header fields that both sides send.
const UPGRADE: &str = "Upgrade: websocket\r\nConnection: Upgrade\r\n";

/// Requests an upgrade from the server `authority`, which is `HOST:PORT`, and checks its response.
pub(super) async fn request(
    socket: &mut (impl AsyncBufRead + AsyncWrite + Unpin),
    authority: &str,
    path: &str,
) -> io::Result<()> {
    let key = BASE64.encode(&rand::random::<[u8; 16]>());
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: {authority}\r\n{UPGRADE}Sec-WebSocket-Key: {key}\r\n\
         Sec-WebSocket-Version: 13\r\n\r\n"
    );
    send(socket, &request).await?;
    check_response(&read_head(socket).await?, &key)
}

/// Returns whether the head of a request asks for an upgrade, which may still be invalid.
pub(super) fn wants_upgrade(head: &[u8]) -> bool {
    let mut headers = [EMPTY_HEADER; HEADERS_MAX];
    let mut request = Request::new(&mut headers);
    request.parse(head).is_ok() && last_field(request.headers, "sec-websocket-version").is_some()
}

/// Answers an upgrade request for any path. Returns the request's last `X-Forwarded-For` line, which is the
/// one that the nearest proxy wrote.
pub(super) async fn answer(
    socket: &mut (impl AsyncWrite + Unpin),
    head: &[u8],
) -> io::Result<Option<Vec<u8>>> {
    match parse_request(head) {
        Ok(Upgrade { proof, forwarded_for }) => {
            let response =
                format!("HTTP/1.1 101 Switching Protocols\r\n{UPGRADE}Sec-WebSocket-Accept: {proof}\r\n\r\n");
            send(socket, &response).await?;
            Ok(forwarded_for)
        }
        Err(error) => {
            send(socket, "HTTP/1.1 400 Bad Request\r\n\r\n").await?;
            Err(error)
        }
    }
}

/// What a server needs from a valid request.
struct Upgrade {
    /// The value for `Sec-WebSocket-Accept`.
    proof: String,
    forwarded_for: Option<Vec<u8>>,
}

fn parse_request(head: &[u8]) -> io::Result<Upgrade> {
    let mut headers = [EMPTY_HEADER; HEADERS_MAX];
    let mut request = Request::new(&mut headers);
    if request.parse(head).map_err(invalid)?.is_partial() {
        return Err(invalid("the request is incomplete"));
    }
    let field = |name| last_field(request.headers, name);
    let required = [("upgrade", "websocket"), ("connection", "upgrade"), ("sec-websocket-version", "13")];
    for (name, token) in required {
        let mut tokens = field(name).unwrap_or_default().split(|&byte| byte == b',');
        if !tokens.any(|given| given.trim_ascii().eq_ignore_ascii_case(token.as_bytes())) {
            return Err(invalid(format!("the request lacks `{name}: {token}`")));
        }
    }
    let key = field("sec-websocket-key").ok_or_else(|| invalid("the request lacks `sec-websocket-key`"))?;
    Ok(Upgrade { proof: proof_of(key), forwarded_for: field("x-forwarded-for").map(<[u8]>::to_vec) })
}

fn check_response(head: &[u8], key: &str) -> io::Result<()> {
    let mut headers = [EMPTY_HEADER; HEADERS_MAX];
    let mut response = Response::new(&mut headers);
    if response.parse(head).map_err(invalid)?.is_partial() {
        return Err(invalid("the response is incomplete"));
    }
    let code = response.code.unwrap_or_default();
    if code != 101 {
        return Err(invalid(format!("the server answered with HTTP status {code} instead of upgrading")));
    }
    if last_field(response.headers, "sec-websocket-accept") != Some(proof_of(key.as_bytes()).as_bytes()) {
        return Err(invalid("the server's Sec-WebSocket-Accept is missing or wrong"));
    }
    Ok(())
}

fn last_field<'a>(headers: &[Header<'a>], name: &str) -> Option<&'a [u8]> {
    headers.iter().rfind(|header| header.name.eq_ignore_ascii_case(name)).map(|header| header.value)
}

/// Returns the `Sec-WebSocket-Accept` value for a key. It shows only that the server speaks WebSocket.
fn proof_of(key: &[u8]) -> String {
    BASE64.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, &[key, KEY_SUFFIX].concat()).as_ref())
}

/// Reads up to the first empty line, and leaves any frames after it in the socket.
pub(super) async fn read_head(socket: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Vec<u8>> {
    let (mut socket, mut head) = (socket.take(HEAD_BYTES_MAX), Vec::new());
    while socket.read_until(b'\n', &mut head).await? > 0 {
        if head.ends_with(b"\n\r\n") || head.ends_with(b"\n\n") {
            return Ok(head);
        }
    }
    let is_full = socket.limit() == 0;
    Err(invalid(if is_full { "the HTTP head is too long" } else { "the peer closed the connection" }))
}

async fn send(socket: &mut (impl AsyncWrite + Unpin), head: &str) -> io::Result<()> {
    socket.write_all(head.as_bytes()).await?;
    socket.flush().await
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

#[cfg(test)]
mod tests {
    use tokio::io::{BufReader, duplex, join};
    use tokio_websockets::{ClientBuilder, ServerBuilder};

    use super::*;
    use crate::websocket::PATH;

    const FIELDS: &str = "Upgrade: WebSocket\r\nConnection: keep-alive, Upgrade\r\n\
                          Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: a\r\n";

    async fn accept(socket: &mut (impl AsyncBufRead + AsyncWrite + Unpin)) -> io::Result<Option<Vec<u8>>> {
        let head = read_head(socket).await?;
        answer(socket, &head).await
    }

    #[tokio::test]
    async fn each_side_works_with_the_handshake_of_older_releases() {
        let (near, far) = duplex(1024);
        let (mut near, server) = (BufReader::new(near), ServerBuilder::new());
        let (requested, accepted) = tokio::join!(request(&mut near, "a:443", PATH), server.accept(far));
        requested.unwrap();
        assert_eq!(accepted.unwrap().0.uri(), PATH);

        let (near, far) = duplex(1024);
        let client = ClientBuilder::new().uri("wss://a:443/peerchannel").unwrap();
        let mut far = BufReader::new(far);
        let (requested, accepted) = tokio::join!(client.connect_on(near), accept(&mut far));
        assert_eq!(requested.unwrap().1.status(), 101);
        assert_eq!(accepted.unwrap(), None);
    }

    #[tokio::test]
    async fn server_answers_or_drops_malformed_requests() {
        for (request, expected) in [
            ("GET /peerchannel?< HTTP/1.1\r\n\r\n".to_owned(), "HTTP/1.1 400"),
            (format!("GET /peerchannel?< HTTP/1.1\r\n{FIELDS}\r\n"), "HTTP/1.1 101"),
            (format!("GET http://[ HTTP/1.1\r\n{FIELDS}\r\n"), "HTTP/1.1 101"),
            (format!("GET / HTTP/1.1\r\n{}\r\n", FIELDS.replace("13", "8")), "HTTP/1.1 400"),
            (format!("GET / HTTP/1.1\r\n{}\r\n", FIELDS.replace("Key", "Other")), "HTTP/1.1 400"),
            (format!("GET / HTTP/1.1\r\n{FIELDS}{}\r\n", "A: b\r\n".repeat(HEADERS_MAX)), "HTTP/1.1 400"),
            ("\r\n\r\n".to_owned(), "HTTP/1.1 400"),
            (format!("GET / HTTP/1.1\r\n{FIELDS}A: {}\r\n\r\n", "b".repeat(20_000)), ""),
            (format!("GET / HTTP/1.1\r\n{FIELDS}"), ""),
        ] {
            let mut response = Vec::new();
            let accepted = accept(&mut join(request.as_bytes(), &mut response)).await;
            let response = String::from_utf8(response).unwrap();
            assert_eq!(response.get(..12).unwrap_or_default(), expected, "{request:.200}");
            assert_eq!(accepted.is_ok(), expected.ends_with("101"), "{request:.200}");
        }
    }

    #[tokio::test]
    async fn server_takes_the_last_forwarded_line_and_leaves_frames_unread() {
        let request =
            format!("GET / HTTP/1.1\r\n{FIELDS}X-Forwarded-For: a\r\nx-forwarded-for: b\r\n\r\nframe");
        let mut socket = join(request.as_bytes(), Vec::new());
        assert_eq!(accept(&mut socket).await.unwrap().unwrap(), b"b");
        assert_eq!(*socket.reader(), b"frame");
    }

    #[tokio::test]
    async fn client_rejects_malformed_responses() {
        let proving = |proof: String| format!("HTTP/1.1 101 OK\r\nSec-WebSocket-Accept: {proof}\r\n\r\n");
        for (response, expected) in [
            (proving("A".repeat(64)), "missing or wrong"),
            (proving("A".repeat(20_000)), "too long"),
            ("HTTP/1.1 101 OK\r\n\r\n".to_owned(), "missing or wrong"),
            ("HTTP/1.1 502 Bad Gateway\r\n\r\n".to_owned(), "status 502"),
            ("\r\n\r\n".to_owned(), "incomplete"),
            ("HTTP/1.1 101".to_owned(), "closed"),
        ] {
            let error = request(&mut join(response.as_bytes(), Vec::new()), "a:443", PATH).await.unwrap_err();
            assert!(error.to_string().contains(expected), "{expected}: {error}");
        }
    }
}
