//! The primitives: HPKE (RFC 9180) in base mode with X25519, HKDF-SHA256 and ChaCha20-Poly1305, BLAKE3 for the
//! derivation of secrets, and the TLS provider's AES-256-GCM for payloads.

#[cfg(feature = "aws-lc-rs")]
use aws_lc_rs::aead;
use ed25519_dalek::{SigningKey, VerifyingKey};
use hpke::aead::{AeadCtxR, AeadCtxS, ChaCha20Poly1305};
use hpke::kdf::HkdfSha256;
use hpke::kem::X25519HkdfSha256 as Kem;
use hpke::{Deserializable as _, Kem as _, OpModeR, OpModeS, Serializable as _};
#[cfg(all(feature = "ring", not(feature = "aws-lc-rs")))]
use ring::aead;
use zeroize::Zeroizing;

use crate::Identity;

pub(super) const TAG_LEN: usize = 16;

pub(super) type Secret = Zeroizing<[u8; 32]>;

/// Derives the secret of an audience from that of an ancestor.
pub(super) fn descend<'a>(ancestor: &Secret, steps: impl Iterator<Item = &'a str>) -> Secret {
    steps.fold(ancestor.clone(), |secret, step| derive(&secret, step.as_bytes()))
}

pub(super) fn derive(secret: &Secret, input: &[u8]) -> Secret {
    Zeroizing::new(blake3::keyed_hash(secret, input).into())
}

/// An X25519 private key.
pub(super) struct PrivateKey(<Kem as hpke::Kem>::PrivateKey);

impl PrivateKey {
    /// Returns the key pair of an audience.
    pub(super) fn derive(secret: &Secret) -> (Self, [u8; 32]) {
        let (private, public) = Kem::derive_keypair(&secret[..]);
        (Self(private), public.to_bytes().into())
    }

    /// Converts a certificate's Ed25519 key, so that a certificate suffices to encrypt to its member. Using one key
    /// for both is secure with this KEM (Thormarker, IACR ePrint 2021/509).
    pub(super) fn of_member(key: &Identity) -> Option<Self> {
        let scalar = Zeroizing::new(SigningKey::from_bytes(&key.seed()).to_scalar_bytes());
        <Kem as hpke::Kem>::PrivateKey::from_bytes(&scalar[..]).ok().map(Self)
    }

    pub(super) fn decapsulate(&self, encapsulation: &[u8; 32], info: &[u8]) -> Option<Receiver> {
        let encapsulation = <Kem as hpke::Kem>::EncappedKey::from_bytes(encapsulation).ok()?;
        hpke::setup_receiver(&OpModeR::Base, &self.0, &encapsulation, info).ok()
    }
}

/// Returns the X25519 form of a member's Ed25519 key, unless that is invalid or of small order.
pub(super) fn public_key_of_member(key: &[u8; 32]) -> Option<[u8; 32]> {
    VerifyingKey::from_bytes(key).ok().filter(|key| !key.is_weak()).map(|key| key.to_montgomery().to_bytes())
}

type Sender = AeadCtxS<ChaCha20Poly1305, HkdfSha256, Kem>;
type Receiver = AeadCtxR<ChaCha20Poly1305, HkdfSha256, Kem>;

/// Returns a new encapsulation and its context, or `None` if the key is of small order.
pub(super) fn encapsulate(public_key: &[u8; 32], info: &[u8]) -> Option<([u8; 32], Sender)> {
    let public_key = <Kem as hpke::Kem>::PublicKey::from_bytes(public_key).ok()?;
    let (encapsulation, sender): (_, Sender) =
        hpke::setup_sender_with_rng(&OpModeS::Base, &public_key, info, &mut rand::rng()).ok()?;
    Some((encapsulation.to_bytes().into(), sender))
}

/// AES-256-GCM with a counter as the nonce.
pub(super) struct Cipher(aead::LessSafeKey);

impl Cipher {
    pub(super) fn new(key: &Secret) -> Self {
        let key = aead::UnboundKey::new(&aead::AES_256_GCM, &key[..]).expect("the key has 32 bytes");
        Self(aead::LessSafeKey::new(key))
    }

    /// Fills `sealed` with the ciphertext and the tag. The caller must not repeat a counter.
    pub(super) fn seal(
        &self,
        counter: [u8; 3],
        aad: &[u8],
        plaintext: &[u8],
        sealed: &mut [u8],
    ) -> Option<()> {
        let (nonce, aad) = (nonce(counter), aead::Aad::from(aad));
        let (ciphertext, tag) = sealed.split_last_chunk_mut::<TAG_LEN>()?;
        #[cfg(feature = "aws-lc-rs")]
        self.0.seal_out_of_place_scatter(nonce, aad, plaintext, ciphertext, &[], tag).ok()?;
        #[cfg(not(feature = "aws-lc-rs"))]
        {
            ciphertext.copy_from_slice(plaintext);
            tag.copy_from_slice(self.0.seal_in_place_separate_tag(nonce, aad, ciphertext).ok()?.as_ref());
        }
        Some(())
    }

    /// Decrypts a ciphertext with its tag into a `buffer` of the same length, and returns the length of the plaintext.
    pub(super) fn open(
        &self,
        counter: [u8; 3],
        aad: &[u8],
        sealed: &[u8],
        buffer: &mut [u8],
    ) -> Option<usize> {
        let (nonce, aad) = (nonce(counter), aead::Aad::from(aad));
        let length = sealed.len().checked_sub(TAG_LEN)?;
        #[cfg(feature = "aws-lc-rs")]
        {
            let (ciphertext, tag) = sealed.split_at(length);
            self.0.open_separate_gather(nonce, aad, ciphertext, tag, &mut buffer[..length]).ok()?;
        }
        #[cfg(not(feature = "aws-lc-rs"))]
        {
            buffer.copy_from_slice(sealed);
            self.0.open_in_place(nonce, aad, buffer).ok()?;
        }
        Some(length)
    }
}

fn nonce([high, middle, low]: [u8; 3]) -> aead::Nonce {
    aead::Nonce::assume_unique_for_key([0, 0, 0, 0, 0, 0, 0, 0, 0, high, middle, low])
}

#[cfg(test)]
mod tests {
    use data_encoding::HEXLOWER;

    use super::*;

    fn hex(text: &str) -> Vec<u8> {
        HEXLOWER.decode(text.as_bytes()).unwrap()
    }

    fn key(text: &str) -> [u8; 32] {
        hex(text).try_into().unwrap()
    }

    #[test]
    fn hpke_matches_rfc_9180_appendix_a_2_1() {
        let ikm = key("1ac01f181fdf9f352797655161c58b75c656a6cc2716dcb66372da835542e1df");
        let (private, public) = PrivateKey::derive(&ikm.into());
        assert_eq!(public, key("4310ee97d88cc1f088a5576c77ab0cf5c3ac797f3d95139c6c84b5429c59662a"));
        let encapsulation = key("1afa08d3dec047a643885163f1180476fa7ddb54c6a8029ea33f95796bf2ac4a");
        let mut receiver = private.decapsulate(&encapsulation, b"Ode on a Grecian Urn").unwrap();
        let ciphertext =
            hex("1c5250d8034ec2b784ba2cfd69dbdb8af406cfe3ff938e131f0def8c8b60b4db21993c62ce81883d2dd1b51a28");
        assert_eq!(receiver.open(&ciphertext, b"Count-0").unwrap(), b"Beauty is truth, truth beauty");
        let mut exported = [0; 32];
        receiver.export(b"TestContext", &mut exported).unwrap();
        assert_eq!(exported, key("5acb09211139c43b3090489a9da433e8a30ee7188ba8b0a9a1ccf0c229283e53"));
    }

    #[test]
    fn cipher_matches_test_case_14_of_the_gcm_specification() {
        let (cipher, mut sealed, mut opened) = (Cipher::new(&Secret::default()), [1; 32], [1; 32]);
        cipher.seal([0; 3], b"", &[0; 16], &mut sealed).unwrap();
        assert_eq!(sealed, key("cea7403d4d606b6e074ec5d3baf39d18d0d1c8a799996bf0265b98b5d48ab919"));
        assert_eq!(cipher.open([0, 0, 1], b"", &sealed, &mut opened), None);
        assert_eq!(cipher.open([0; 3], b"", &sealed[..15], &mut opened[..15]), None);
        assert_eq!(cipher.open([0; 3], b"", &sealed, &mut opened), Some(16));
        assert_eq!(opened[..16], [0; 16]);
    }
}
