//! The PROXY protocol, versions 1 and 2, by which a load balancer passes on a client's address.

use std::net::SocketAddr;

use proxy_header::{Error, ParseConfig, ProxyHeader};
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// Maximum size of a header in bytes. Those of HAProxy and of cloud load balancers have under 200.
const HEADER_MAX: usize = 1024;

/// Reads the header, and no byte after it. Returns `None` for a connection of the load balancer itself.
pub(super) async fn read_header(stream: &mut (impl AsyncRead + Unpin)) -> Result<Option<SocketAddr>, String> {
    let mut bytes = Vec::new();
    while bytes.len() < HEADER_MAX {
        bytes.push(
            stream.read_u8().await.map_err(|error| format!("it sent no complete PROXY header: {error}"))?,
        );
        match ProxyHeader::parse(&bytes, ParseConfig::default()) {
            Ok((header, _)) => return Ok(header.proxied_address().map(|address| address.source)),
            Err(Error::BufferTooShort) => {}
            Err(_) => return Err("it sent no PROXY header: does it bypass the load balancer?".to_owned()),
        }
    }
    Err(format!("its PROXY header is longer than {HEADER_MAX} bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_1: &[u8] = b"PROXY TCP4 192.0.2.1 192.0.2.2 7 1883\r\n";
    const VERSION_2: &[u8] =
        b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0f\xc0\0\x02\x01\xc0\0\x02\x02\0\x07\x07\x5b\x04\0\0";
    const HEALTH_CHECK: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0";

    #[tokio::test]
    async fn header_yields_the_address_and_leaves_the_rest() {
        let client = "192.0.2.1:7".parse().ok();
        for (header, expected) in [(VERSION_1, client), (VERSION_2, client), (HEALTH_CHECK, None)] {
            let bytes = [header, b"rest"].concat();
            let mut stream = &bytes[..];
            assert_eq!(read_header(&mut stream).await, Ok(expected));
            assert_eq!(stream, b"rest");
        }
    }

    #[tokio::test]
    async fn connect_without_a_header_is_refused() {
        assert!(read_header(&mut &b"\x10\x0c\0\x04MQTT"[..]).await.unwrap_err().contains("bypass"));
    }

    #[tokio::test]
    async fn header_with_any_wrong_byte_is_read_or_refused() {
        for header in [VERSION_1, VERSION_2, HEALTH_CHECK] {
            let mut refused = 0;
            for (index, byte) in (0..header.len()).flat_map(|index| (0..=255).map(move |byte| (index, byte)))
            {
                let mut bytes = [header, &[0; 64]].concat();
                bytes[index] = byte;
                refused += usize::from(read_header(&mut &bytes[..]).await.is_err());
            }
            assert!(refused >= 5 * 255);
        }
    }
}
