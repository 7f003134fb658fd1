//! The key exchange X25519MLKEM768 for a TLS provider that lacks it (draft-ietf-tls-ecdhe-mlkem).
//!
//! Each key share and the shared secret are the ML-KEM part followed by the X25519 part. A page offers no other
//! group, so the browser tests check both roles against AWS-LC.

use ml_kem::ml_kem_768::{DecapsulationKey, EncapsulationKey};
use ml_kem::{Decapsulate as _, Encapsulate as _, KeyExport as _, TryKeyInit as _};
use rustls::crypto::{ActiveKeyExchange, CompletedKeyExchange, SharedSecret, SupportedKxGroup};
use rustls::{Error, NamedGroup, PeerMisbehaved};

const X25519_SHARE_LEN: usize = 32;

/// X25519MLKEM768, built on the provider's X25519.
#[derive(Debug)]
pub(super) struct Hybrid(pub(super) &'static dyn SupportedKxGroup);

impl SupportedKxGroup for Hybrid {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let (classical, key) =
            (self.0.start()?, DecapsulationKey::from_seed(rand::random::<[u8; 64]>().into()));
        let share = [&key.encapsulation_key().to_bytes()[..], classical.pub_key()].concat();
        Ok(Box::new(Client { classical, key, share }))
    }

    fn start_and_complete(&self, client_share: &[u8]) -> Result<CompletedKeyExchange, Error> {
        let (key, classical) = split(client_share)?;
        let key = EncapsulationKey::new_from_slice(key).map_err(|_| PeerMisbehaved::InvalidKeyShare)?;
        let classical = self.0.start_and_complete(classical)?;
        let (ciphertext, secret) = key.encapsulate_with_rng(&mut rand::rng());
        Ok(CompletedKeyExchange {
            group: self.name(),
            pub_key: [&ciphertext[..], &classical.pub_key].concat(),
            secret: [&secret[..], classical.secret.secret_bytes()].concat().into(),
        })
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }
}

/// A client that waits for the server's key share.
struct Client {
    classical: Box<dyn ActiveKeyExchange>,
    key: DecapsulationKey,
    share: Vec<u8>,
}

impl ActiveKeyExchange for Client {
    fn complete(self: Box<Self>, server_share: &[u8]) -> Result<SharedSecret, Error> {
        let (ciphertext, classical) = split(server_share)?;
        let secret = self.key.decapsulate_slice(ciphertext).map_err(|_| PeerMisbehaved::InvalidKeyShare)?;
        Ok([&secret[..], self.classical.complete(classical)?.secret_bytes()].concat().into())
    }

    fn pub_key(&self) -> &[u8] {
        &self.share
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }
}

/// Splits a key share into its ML-KEM and X25519 parts.
fn split(share: &[u8]) -> Result<(&[u8], &[u8]), PeerMisbehaved> {
    let (post_quantum, classical) =
        share.split_last_chunk::<X25519_SHARE_LEN>().ok_or(PeerMisbehaved::InvalidKeyShare)?;
    Ok((post_quantum, classical))
}
