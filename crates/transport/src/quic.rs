//! The configuration of quinn, including overrides of its defaults and endpoint keys that stay the same
//! across restarts.

use std::net::SocketAddr;
use std::sync::Arc;

use peerchannel_security::{Identity, Tls, TlsError};
use peerchannel_wire::NodeId;
use quinn::crypto::rustls::{NoInitialCipherSuite, QuicClientConfig, QuicServerConfig};
use quinn::{IdleTimeout, TransportConfig, VarInt};
use quinn_proto::crypto::{CryptoError, HmacKey};
use thiserror::Error;

use crate::config::EndpointConfig;
use crate::connection_id::ConnectionIds;
use crate::liveness::LOW_POWER_INTERVAL;
use crate::mtu::{DATAGRAM_MAX, PathMtus};
use crate::registry::PARKED_MAX;
use crate::windows::Windows;

/// Maximum bytes buffered for all pending incoming handshakes. A client hello with the post-quantum share
/// fills two packets.
const INCOMING_BYTES_MAX: u64 = 512 * 1024;

/// Maximum bytes buffered for one pending incoming handshake.
const INCOMING_BYTES_EACH: u64 = 16 * 1024;

/// Key derivation context for stateless resets (RFC 9000 section 10.3.2).
const RESET_CONTEXT: &str = "peerchannel 2026 transport stateless reset key v1";

/// Key derivation context for validating this node's connection ids.
const CONNECTION_ID_CONTEXT: &str = "peerchannel 2026 transport connection id key v1";

/// An error from building quinn's configuration.
#[derive(Debug, Error)]
pub(crate) enum SetupError {
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("the TLS provider lacks QUIC's initial cipher suite")]
    InitialSuite(#[from] NoInitialCipherSuite),
}

/// Builds quinn's endpoint configuration.
///
/// The keys for stateless resets and connection ids are derived from `identity`, so they stay the same across
/// restarts. A node that restarts on the same port can therefore immediately reset its peers' stale
/// connections (docs/protocol.md section 1).
pub(crate) fn endpoint_config(identity: &Identity, mtus: PathMtus) -> quinn::EndpointConfig {
    let mut config = quinn::EndpointConfig::new(Arc::new(ResetKey(*identity.derive_key(RESET_CONTEXT))));
    let key = *identity.derive_key(CONNECTION_ID_CONTEXT);
    config.cid_generator(move || Box::new(ConnectionIds::new(key)));
    if mtus == PathMtus::Routed {
        config.max_udp_payload_size(DATAGRAM_MAX).expect("the size is within QUIC's limits");
    }
    config
}

/// Builds the server configuration. Each connection overrides the transport settings: see [`for_peer`].
pub(crate) fn server_config(tls: &Tls, config: &EndpointConfig) -> Result<quinn::ServerConfig, SetupError> {
    let protocols = [std::slice::from_ref(&config.alpn), &config.other_protocols].concat();
    let crypto = QuicServerConfig::try_from(tls.with_protocols(protocols).server()?)?;
    let mut server = quinn::ServerConfig::with_crypto(Arc::new(crypto));
    server
        .migration(true)
        .max_incoming(config.handshakes_max.saturating_mul(2))
        .incoming_buffer_size(INCOMING_BYTES_EACH)
        .incoming_buffer_size_total(INCOMING_BYTES_MAX);
    Ok(server)
}

/// Builds the server configuration for one connection from `remote`.
pub(crate) fn for_peer(
    server: &quinn::ServerConfig,
    config: &EndpointConfig,
    remote: SocketAddr,
    windows: &Windows,
    mtus: PathMtus,
) -> Arc<quinn::ServerConfig> {
    let mut server = server.clone();
    server.transport_config(Arc::new(transport_config(config, remote, windows, mtus)));
    Arc::new(server)
}

pub(crate) fn client_config(
    tls: &Tls,
    config: &EndpointConfig,
    expected: Option<NodeId>,
    remote: SocketAddr,
    windows: &Windows,
    mtus: PathMtus,
) -> Result<(quinn::ClientConfig, peerchannel_security::PresentedNode), SetupError> {
    let (crypto, presented) = tls.client(expected)?;
    let mut client = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(crypto)?));
    client.transport_config(Arc::new(transport_config(config, remote, windows, mtus)));
    Ok((client, presented))
}

/// Builds a connection's transport configuration. quinn's defaults suit a server and its clients, but a node
/// has many untrusted peers, so windows and stream limits start small and grow with each established link.
fn transport_config(
    config: &EndpointConfig,
    remote: SocketAddr,
    windows: &Windows,
    mtus: PathMtus,
) -> TransportConfig {
    // The watchdog sends the keep-alives and times out first. QUIC uses the lower of both ends' idle timeouts,
    // so this one must allow for the low-power interval.
    let idle_timeout = config.keep_alive.max(LOW_POWER_INTERVAL) + config.idle_timeout * 2;
    let mtu = mtus.limit(remote);
    let mut transport = TransportConfig::default();
    transport
        .max_idle_timeout(IdleTimeout::try_from(idle_timeout).ok())
        .max_concurrent_bidi_streams(VarInt::from_u32(config.control_streams_max))
        .max_concurrent_uni_streams(VarInt::from_u32(config.data_lanes_max.min(PARKED_MAX)))
        .stream_receive_window(VarInt::from_u32(windows.stream))
        .receive_window(VarInt::from_u32(config.base_window))
        .send_window(u64::from(config.base_window))
        .datagram_receive_buffer_size(Some(config.datagram_buffer))
        .datagram_send_buffer_size(config.datagram_buffer)
        .congestion_controller_factory(config.congestion_control.factory(mtu.initial_window()))
        .mtu_discovery_config(mtu.discovery())
        .enable_segmentation_offload(true);
    transport
}

/// Keyed BLAKE3 as a substitute for HMAC. It gives the same guarantee without a second hash function in this
/// crate.
struct ResetKey([u8; 32]);

impl HmacKey for ResetKey {
    fn sign(&self, data: &[u8], signature_out: &mut [u8]) {
        let hash = blake3::keyed_hash(&self.0, data);
        for (out, byte) in signature_out.iter_mut().zip(hash.as_bytes()) {
            *out = *byte;
        }
    }

    fn signature_len(&self) -> usize {
        blake3::OUT_LEN
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        // `blake3::Hash` compares in constant time.
        let matches = <[u8; 32]>::try_from(signature)
            .is_ok_and(|signature| blake3::keyed_hash(&self.0, data) == blake3::Hash::from_bytes(signature));
        if matches { Ok(()) } else { Err(CryptoError) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reset_key_verifies_only_its_own_signatures() {
        let (key, other) = (ResetKey([1; 32]), ResetKey([2; 32]));
        let mut signature = vec![0; key.signature_len()];
        key.sign(b"connection id", &mut signature);
        assert!(key.verify(b"connection id", &signature).is_ok());
        assert!(key.verify(b"another id", &signature).is_err());
        assert!(other.verify(b"connection id", &signature).is_err());
        assert!(key.verify(b"connection id", &signature[..16]).is_err());
    }
}
