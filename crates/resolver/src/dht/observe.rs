//! Discovery of the public address of a mesh's socket, by asking DHT nodes (BEP 42).
//!
//! The DHT client uses a separate socket, which has a different NAT mapping than the mesh's socket. This
//! module therefore sends a DHT ping from the mesh's endpoint, and reads the `ip` field of the response that
//! arrives on that endpoint.

use std::net::SocketAddr;
use std::time::Duration;

use peerchannel_transport::Endpoint;
use tokio::time::{Instant, timeout_at};

/// The first bytes of a DHT ping response that reports the requester's IPv4 address in its `ip` field. That
/// field comes first, because bencoding sorts the keys of a dictionary.
const RESPONSE_PREFIX: &[u8] = b"d2:ip6:";

/// Retry settings for pinging one DHT node. `ATTEMPTS` is the number of pings, and `WAIT` is the timeout of
/// each ping.
const ATTEMPTS: usize = 3;
const WAIT: Duration = Duration::from_millis(500);

/// Pings the nodes from `endpoint`. Returns each node that answered, with the address that it observed.
pub(super) async fn observe(endpoint: &Endpoint, nodes: &[SocketAddr]) -> Vec<(SocketAddr, SocketAddr)> {
    let mut responses = endpoint.intercept(RESPONSE_PREFIX);
    let transaction: [u8; 4] = rand::random();
    let id: [u8; 20] = rand::random();
    // `ro` keeps this socket out of routing tables (BEP 43).
    let ping = [b"d1:ad2:id20:", &id[..], b"e1:q4:ping2:roi1e1:t4:", &transaction, b"1:y1:qe"].concat();
    let (mut silent, mut observed) = (nodes.to_vec(), Vec::new());
    for _ in 0..ATTEMPTS {
        for node in &silent {
            endpoint.punch(*node, &ping);
        }
        let deadline = Instant::now() + WAIT;
        while !silent.is_empty()
            && let Ok(Some((from, response))) = timeout_at(deadline, responses.recv()).await
        {
            if let Some(address) = parse(&response, transaction).filter(|_| silent.contains(&from)) {
                silent.retain(|node| *node != from);
                observed.push((from, address));
            }
        }
        if !observed.is_empty() {
            break;
        }
    }
    observed
}

fn parse(response: &[u8], transaction: [u8; 4]) -> Option<SocketAddr> {
    let (&[a, b, c, d, high, low], rest) = response.strip_prefix(RESPONSE_PREFIX)?.split_first_chunk()?;
    let ours = [b"1:t4:", &transaction[..]].concat();
    let address = SocketAddr::from(([a, b, c, d], u16::from_be_bytes([high, low])));
    (rest.windows(ours.len()).any(|window| window == ours) && peerchannel_wire::is_dialable(&address))
        .then_some(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_or_foreign_response_is_ignored() {
        let response = b"d2:ip6:\xc0\x00\x02\x07\x0f\xa01:rd2:id20:01234567890123456789e1:t4:abcd1:y1:re";
        assert_eq!(parse(response, *b"abcd"), "192.0.2.7:4000".parse().ok());
        assert_eq!(parse(response, *b"abce"), None);
        for length in 0..response.len() - b"1:y1:re".len() {
            assert_eq!(parse(&response[..length], *b"abcd"), None);
        }
    }
}
