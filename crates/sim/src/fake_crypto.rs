//! A cheap fake signature scheme for simulations. A signature depends on the signer and the content, and the
//! core relies on nothing more. The scheme is insecure: anyone who knows a node id can forge its signatures.

use bytes::Bytes;
use peerchannel_wire::{
    Delegation, Epoch, MemberCertificate, MemberName, MemberRecord, MeshId, NodeId, Signature, Transcript,
};

use crate::rng::mix;

/// Returns the fake signature of `signer` over `transcript`.
pub(crate) fn sign(signer: &NodeId, transcript: &Transcript) -> Signature {
    let mut bytes = [0; 64];
    let seal = digest(signer, transcript.as_bytes());
    for (index, part) in (0u64..).zip(bytes.as_chunks_mut().0) {
        *part = mix(seal ^ index).to_le_bytes();
    }
    Signature::from_bytes(bytes)
}

/// Checks that `signature` matches the signer and the transcript.
pub(crate) fn verify(signer: &NodeId, transcript: &Transcript, signature: &Signature) -> bool {
    sign(signer, transcript) == *signature
}

/// Returns a fake certificate that holds only the name.
pub(crate) fn certificate(name: &MemberName) -> Option<MemberCertificate> {
    let delegation = Delegation { epoch: Epoch::new(0)?, expires: u64::MAX };
    let own = Bytes::copy_from_slice(name.as_str().as_bytes());
    MemberCertificate::new(vec![own], delegation, 0, Bytes::new()).ok()
}

/// Checks that a record is signed by its node and has the name in its certificate.
pub(crate) fn verify_member(mesh: &MeshId, record: &MemberRecord) -> bool {
    let facts = record.facts();
    let certified =
        facts.certificate.as_ref().is_some_and(|shown| **shown.own() == *facts.name.as_str().as_bytes());
    certified && verify(&facts.node, &record.transcript(mesh), record.signature())
}

fn digest(signer: &NodeId, content: &[u8]) -> u64 {
    let mut state = content.len() as u64;
    for bytes in [signer.as_bytes().as_slice(), content] {
        let (words, remainder) = bytes.as_chunks();
        for word in words {
            state = (state ^ u64::from_le_bytes(*word)).wrapping_mul(0x9fb2_1c65_1e98_df25).rotate_left(29);
        }
        for byte in remainder {
            state = (state ^ u64::from(*byte)).wrapping_mul(0x9fb2_1c65_1e98_df25).rotate_left(29);
        }
    }
    mix(state)
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::{MeshId, Sequence, UnsignedBatch};

    use super::*;

    #[test]
    fn verify_rejects_wrong_signer_content_or_bytes() {
        let stream = peerchannel_wire::StreamId {
            origin: NodeId::from_bytes([1; 32]),
            epoch: Epoch::new(1).unwrap(),
            channel: peerchannel_wire::ChannelName::new("c").unwrap(),
        };
        let mesh = MeshId::from_bytes([1; 32]);
        let transcript = |text: &'static str| {
            let first = Sequence::new(1).unwrap();
            UnsignedBatch::new(first, 0, vec![text.into()]).unwrap().transcript(&mesh, &stream)
        };
        let (ann, bob) = (NodeId::from_bytes([1; 32]), NodeId::from_bytes([2; 32]));
        let seal = sign(&ann, &transcript("a"));
        assert!(verify(&ann, &transcript("a"), &seal));
        assert!(!verify(&bob, &transcript("a"), &seal));
        assert!(!verify(&ann, &transcript("b"), &seal));
        let mut bytes = *seal.as_bytes();
        bytes[63] ^= 1;
        assert!(!verify(&ann, &transcript("a"), &Signature::from_bytes(bytes)));
    }
}
