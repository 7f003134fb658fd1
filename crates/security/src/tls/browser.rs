//! The TLS provider of a page. It has only what connections between nodes need, which keeps RSA and ECDSA out of
//! the download.

use std::sync::Arc;

use rand::Rng as _;
use rustls::crypto::ring::{cipher_suite, kx_group, sign};
use rustls::crypto::{CryptoProvider, GetRandomFailed, KeyProvider, SecureRandom, WebPkiSupportedAlgorithms};
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::SigningKey;
use rustls::{Error, SignatureScheme};

use super::hybrid::Hybrid;

static HYBRID: Hybrid = Hybrid(kx_group::X25519);

static ALGORITHMS: WebPkiSupportedAlgorithms = WebPkiSupportedAlgorithms {
    all: &[webpki::ring::ED25519],
    mapping: &[(SignatureScheme::ED25519, &[webpki::ring::ED25519])],
};

pub(super) fn provider() -> CryptoProvider {
    CryptoProvider {
        // The only group, so that no connection of a page can lack the post-quantum part.
        kx_groups: vec![&HYBRID],
        // WebAssembly has no AES instructions. QUIC needs AES-128 for its initial packets.
        cipher_suites: vec![
            cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
            cipher_suite::TLS13_AES_128_GCM_SHA256,
        ],
        signature_verification_algorithms: ALGORITHMS,
        secure_random: &Page,
        key_provider: &Page,
    }
}

#[derive(Debug)]
struct Page;

impl SecureRandom for Page {
    fn fill(&self, buffer: &mut [u8]) -> Result<(), GetRandomFailed> {
        rand::rng().fill_bytes(buffer);
        Ok(())
    }
}

impl KeyProvider for Page {
    fn load_private_key(&self, key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        match key {
            PrivateKeyDer::Pkcs8(key) => sign::any_eddsa_type(&key),
            _ => Err(Error::General("a page has only Ed25519 keys".to_owned())),
        }
    }
}
