//! Both sides of the HTTP upgrade that opens a WebSocket (RFC 6455 section 4).
//!
//! The handshake of `tokio-websockets` is not used. It buffers a head of any length, and it panics on a
//! request target that is not a valid URI and on an overlong `Sec-WebSocket-Accept`.

use std::io;
use std::net::IpAddr;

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
#[cfg_attr(peerchannel_omit = "websocket", expect(dead_code, reason = "nothing dials then"))]
pub(crate) async fn request(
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

/// The head of a request that a server has read, which may ask for an upgrade.
#[derive(Debug)]
pub struct UpgradeRequest {
    head: Vec<u8>,
}

impl UpgradeRequest {
    /// Reads the head of a request, for any path. Dropping the future may lose part of the head.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidData`] if the peer does not speak HTTP, or the head is incomplete or too long.
    pub async fn read(socket: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Self> {
        Ok(Self { head: read_head(socket).await? })
    }

    /// Returns the last value of a header field, which is the one that the nearest proxy wrote.
    #[must_use]
    pub fn field(&self, name: &str) -> Option<&[u8]> {
        self.lines(name).pop()
    }

    /// Returns the origin of the web page that has sent the request, unless that page is from this machine.
    #[must_use]
    pub fn remote_origin(&self) -> Option<String> {
        let origin = String::from_utf8_lossy(self.field("origin")?);
        (!is_local(&origin)).then(|| origin.into_owned())
    }

    /// Returns the items of the comma-separated list in all lines of a header field.
    #[must_use]
    pub fn tokens(&self, name: &str) -> Vec<&[u8]> {
        self.lines(name)
            .into_iter()
            .flat_map(|line| line.split(|&byte| byte == b','))
            .map(<[u8]>::trim_ascii)
            .collect()
    }

    /// Upgrades the connection, and selects a subprotocol if one is given. Dropping the future may leave
    /// the response incomplete.
    ///
    /// # Errors
    /// Those of the socket, and [`io::ErrorKind::InvalidData`] after it has refused an invalid request.
    pub async fn accept(
        &self,
        socket: &mut (impl AsyncWrite + Unpin),
        protocol: Option<&str>,
    ) -> io::Result<()> {
        let is_supported = self.tokens("sec-websocket-version").contains(&&b"13"[..]);
        let (Some(key), true) = (self.field("sec-websocket-key"), is_supported) else {
            return Err(Self::refuse(
                socket,
                "the request lacks `sec-websocket-key` or `sec-websocket-version: 13`",
            )
            .await);
        };
        let proof = proof_of(key);
        let protocol = protocol.map_or_default(|name| format!("Sec-WebSocket-Protocol: {name}\r\n"));
        let response = format!(
            "HTTP/1.1 101 Switching Protocols\r\n{UPGRADE}Sec-WebSocket-Accept: {proof}\r\n{protocol}\r\n"
        );
        send(socket, &response).await
    }

    /// Answers with status 400, and returns an error with the text `why`. Dropping the future may leave
    /// the response incomplete.
    pub async fn refuse(socket: &mut (impl AsyncWrite + Unpin), why: &str) -> io::Error {
        // The connection is closed either way.
        let _ = send(socket, "HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n").await;
        invalid(why)
    }

    /// Returns the bytes that were read, for a server of other requests.
    #[must_use]
    pub fn into_head(self) -> Vec<u8> {
        self.head
    }

    fn lines(&self, name: &str) -> Vec<&[u8]> {
        let mut headers = [EMPTY_HEADER; HEADERS_MAX];
        let mut request = Request::new(&mut headers);
        if request.parse(&self.head).is_err() {
            return Vec::new();
        }
        request
            .headers
            .iter()
            .filter(|header| header.name.eq_ignore_ascii_case(name))
            .map(|header| header.value)
            .collect()
    }
}

fn is_local(origin: &str) -> bool {
    let Some((_, authority)) = origin.split_once("://") else { return false };
    let host = match authority.strip_prefix('[') {
        Some(bracketed) => bracketed.split(']').next(),
        None => authority.split(':').next(),
    };
    host.is_some_and(|host| host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()))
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
async fn read_head(socket: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Vec<u8>> {
    // A binary protocol, such as TLS or MQTT, may never send a line break.
    if socket
        .fill_buf()
        .await?
        .first()
        .is_some_and(|byte| !byte.is_ascii_graphic() && !byte.is_ascii_whitespace())
    {
        return Err(invalid("the peer does not speak HTTP"));
    }
    let mut socket = socket.take(HEAD_BYTES_MAX);
    let mut head = Vec::new();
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

#[cfg(all(test, not(peerchannel_omit = "websocket")))]
mod tests {
    use tokio::io::{BufReader, duplex, join};
    use tokio_websockets::{ClientBuilder, ServerBuilder};

    use super::*;

    const PATH: &str = "/peerchannel";

    const FIELDS: &str = "Upgrade: WebSocket\r\nConnection: keep-alive, Upgrade\r\n\
                          Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: a\r\n";

    async fn accept(socket: &mut (impl AsyncBufRead + AsyncWrite + Unpin)) -> io::Result<Option<Vec<u8>>> {
        let request = UpgradeRequest::read(socket).await?;
        request.accept(socket, None).await?;
        Ok(request.field("x-forwarded-for").map(<[u8]>::to_vec))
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
            ("\x16\x03\x01\r\n\r\n".to_owned(), ""),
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

    #[test]
    fn only_loopback_origins_are_local() {
        assert!(["http://localhost:3000", "https://127.0.0.1", "http://[::1]:80"].into_iter().all(is_local));
        assert!(
            !["null", "localhost", "https://localhost.example.org", "http://192.0.2.1"]
                .into_iter()
                .any(is_local)
        );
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
