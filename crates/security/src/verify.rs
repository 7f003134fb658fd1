//! Ed25519 signature verification.

use ed25519_dalek::VerifyingKey;
use peerchannel_wire::{NodeId, Signature};

/// Returns whether `signature` is a valid signature by `node` over `transcript`.
///
/// Strict Ed25519 verification (canonical encodings, no small-order keys) is the protocol's only acceptance
/// rule. Looser rules differ between libraries in edge cases, and members must never disagree about a batch
/// (protocol.md section 4). Verification always fails for a node id that is not a curve point.
#[must_use]
pub fn verify(node: &NodeId, transcript: &[u8], signature: &Signature) -> bool {
    #[cfg(feature = "aws-lc-rs")]
    if !is_edge_case(node.as_bytes()) && !signature.as_bytes().first_chunk().is_some_and(is_edge_case) {
        use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};
        let key = UnparsedPublicKey::new(&ED25519, node.as_bytes());
        return key.verify(transcript, signature.as_bytes()).is_ok();
    }
    verify_strict(node, transcript, signature)
}

/// Returns whether an encoded Ed25519 point may have small order or a non-canonical encoding.
///
/// Only for such points can the verifiers of AWS-LC and `ed25519-dalek` (`verify_strict`) disagree. In all
/// other cases they are equivalent, because both check the same cofactorless equation, range of S and
/// encoding of R. Signatures without such points are therefore verified with AWS-LC, which is faster.
#[cfg(feature = "aws-lc-rs")]
fn is_edge_case(point: &[u8; 32]) -> bool {
    /// Bytes 1 to 8 of the two y-coordinates that points of order 8 have.
    const ORDER_8: [[u8; 8]; 2] =
        [[0x17, 0x6a, 0x70, 0x3d, 0x4d, 0xd8, 0x4f, 0xba], [0xe8, 0x95, 0x8f, 0xc2, 0xb2, 0x27, 0xb0, 0x45]];
    let sample = &point[1..9];
    // The other small orders have y of 0, 1 or p - 1, and a non-canonical y is p or more.
    [[0; 8], [0xff; 8]].iter().chain(&ORDER_8).any(|bytes| bytes == sample)
}

fn verify_strict(node: &NodeId, transcript: &[u8], signature: &Signature) -> bool {
    let signature = ed25519_dalek::Signature::from_bytes(signature.as_bytes());
    VerifyingKey::from_bytes(node.as_bytes())
        .is_ok_and(|key| key.verify_strict(transcript, &signature).is_ok())
}

#[cfg(test)]
mod tests {
    use curve25519_dalek::constants::EIGHT_TORSION;
    use curve25519_dalek::{EdwardsPoint, Scalar};
    use ed25519_dalek::Verifier as _;
    use sha2::{Digest as _, Sha512};

    use super::*;
    use crate::Identity;

    /// Tries every small-order point as the public key and as the signature's R component. Each point is
    /// tried both alone and added to an ordinary point.
    #[test]
    fn verification_agrees_with_the_strict_rule_on_every_torsion_component() {
        let secrets = [Scalar::ZERO, Scalar::from(12_345_u32)];
        let points = || {
            secrets.iter().flat_map(|secret| {
                EIGHT_TORSION
                    .map(|torsion| (*secret, (EdwardsPoint::mul_base(secret) + torsion).compress().0))
            })
        };
        let (mut accepted, mut only_lax) = (0, 0);
        for ((a, key), (r, commitment)) in points().flat_map(|key| points().map(move |r| (key, r))) {
            for message in [b"one", b"two"] {
                let hash = Sha512::new().chain_update(commitment).chain_update(key).chain_update(message);
                let s = r + Scalar::from_bytes_mod_order_wide(&hash.finalize().into()) * a;
                let bytes = [commitment, s.to_bytes()].concat().try_into().unwrap();
                let (node, signature) = (NodeId::from_bytes(key), Signature::from_bytes(bytes));
                let strict = verify_strict(&node, message, &signature);
                assert_eq!(verify(&node, message, &signature), strict, "{node} {bytes:02x?}");
                let lax = VerifyingKey::from_bytes(&key).unwrap().verify(message, &(&bytes).into()).is_ok();
                accepted += usize::from(strict);
                only_lax += usize::from(lax && !strict);
            }
        }
        assert!(accepted > 0 && only_lax > 0, "{accepted} accepted, {only_lax} by the lax rule alone");
    }

    #[test]
    fn a_signature_with_the_group_order_added_is_refused() {
        let ann = Identity::from_seed(&[1; 32]);
        let mut bytes = *ann.sign(b"hello").as_bytes();
        // Add the group order as the scalar -1 plus an initial carry of 1.
        let mut carry = 1;
        for (byte, order) in bytes[32..].iter_mut().zip((-Scalar::ONE).to_bytes()) {
            let [low, high] = (u16::from(*byte) + u16::from(order) + carry).to_le_bytes();
            (*byte, carry) = (low, u16::from(high));
        }
        assert!(!verify(&ann.node_id(), b"hello", &Signature::from_bytes(bytes)));
    }

    #[cfg(feature = "aws-lc-rs")]
    #[test]
    fn small_order_and_non_canonical_points_are_detected() {
        let non_canonical =
            (0xed..=0xff).map(|low| std::array::from_fn(|at| if at == 0 { low } else { 0xff }));
        for mut point in EIGHT_TORSION.map(|point| point.compress().0).into_iter().chain(non_canonical) {
            assert!(is_edge_case(&point), "{point:02x?}");
            point[31] ^= 0x80;
            assert!(is_edge_case(&point), "{point:02x?}");
        }
        assert!(!is_edge_case(Identity::from_seed(&[1; 32]).node_id().as_bytes()));
    }

    #[test]
    fn verification_fails_if_the_signer_the_message_or_the_signature_is_wrong() {
        let (ann, bob) = (Identity::from_seed(&[1; 32]), Identity::from_seed(&[2; 32]));
        let signature = ann.sign(b"hello");
        assert!(verify(&ann.node_id(), b"hello", &signature));
        assert!(!verify(&ann.node_id(), b"hullo", &signature));
        assert!(!verify(&bob.node_id(), b"hello", &signature));
        let mut bytes = *signature.as_bytes();
        bytes[40] ^= 1;
        assert!(!verify(&ann.node_id(), b"hello", &Signature::from_bytes(bytes)));
    }

    #[test]
    fn verification_fails_for_small_order_key() {
        // The identity point as key with R = identity and s = 0 satisfies the equation of
        // lax verification for every message.
        let mut identity_point = [0; 32];
        identity_point[0] = 1;
        let mut forged = [0; 64];
        forged[0] = 1;
        let forged = Signature::from_bytes(forged);
        assert!(!verify(&NodeId::from_bytes(identity_point), b"anything", &forged));
    }

    #[test]
    fn verification_fails_for_node_id_off_the_curve() {
        let signature = Identity::from_seed(&[1; 32]).sign(b"x");
        let ids = (0..=255).map(|byte| [byte; 32]);
        let off_curve: Vec<_> = ids.filter(|id| VerifyingKey::from_bytes(id).is_err()).collect();
        // About half of all encodings are not points.
        assert!(off_curve.len() > 64, "only {} ids are off the curve", off_curve.len());
        for id in off_curve {
            assert!(!verify(&NodeId::from_bytes(id), b"x", &signature), "{id:?}");
        }
    }

    #[test]
    fn rfc_8032_test_vector_1_verifies() {
        let key = "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a".parse().unwrap();
        let hex = "e5564300c360ac729086e2cc806e828a84877f1eb8e5d974d873e06522490155\
                   5fb8821590a33bacc61e39701cf9b46bd25bf5f0595bbe24655141438e7a100b";
        let bytes: Vec<u8> =
            (0..64).map(|i| u8::from_str_radix(&hex[2 * i..2 * i + 2], 16).unwrap()).collect();
        assert!(verify(&key, b"", &Signature::from_bytes(bytes.try_into().unwrap())));
    }
}
