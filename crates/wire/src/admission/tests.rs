//! Encoding and decoding tests for admission frames.

use std::num::NonZeroU32;

use proptest::prelude::*;

use super::*;
use crate::certificate::Delegation;
use crate::frame::FrameDecoder;
use crate::grant::GrantId;
use crate::id::{Epoch, NodeId};
use crate::limits::{ADMISSION_FRAME_MAX, CERTIFICATE_FRAME_MAX};

fn body(encoded: &[u8]) -> Bytes {
    let mut decoder = FrameDecoder::new(CERTIFICATE_FRAME_MAX);
    decoder.push(encoded);
    decoder.next_frame().unwrap().unwrap()
}

fn frames() -> impl Strategy<Value = AdmissionFrame> {
    let versions =
        (1..=u32::MAX, 1..=u32::MAX).prop_map(|(a, b)| VersionRange::new(a.min(b), a.max(b)).unwrap());
    let hello_credential = prop_oneof![
        Just(HelloCredential::Open),
        any::<[u8; 32]>().prop_map(|share| HelloCredential::Password { share }),
        any::<([u8; 32], [u8; 16], u64, u32)>().prop_map(|(share, id, expires_ms, uses)| {
            let (id, inviter) = (GrantId::from_bytes(id), NodeId::from_bytes(share));
            let grant = GrantTerms { id, inviter, expires_ms, uses: NonZeroU32::new(uses) };
            HelloCredential::Ticket { share, grant }
        }),
        Just(HelloCredential::Certificate),
        any::<[u8; 32]>().prop_map(|share| HelloCredential::PasswordAndCertificate { share }),
    ];
    let reply_credential = prop_oneof![
        Just(ReplyCredential::Nothing),
        any::<([u8; 32], [u8; 32], Option<([u8; 32], [u8; 32])>)>().prop_map(
            |(share, confirmation, former)| {
                let former = former.map(|(share, confirmation)| FormerProof { share, confirmation });
                ReplyCredential::Password { share, confirmation, former }
            }
        ),
    ];
    let reason = proptest::sample::select(vec![
        AdmissionRefusal::UnknownMesh,
        AdmissionRefusal::BadCredential,
        AdmissionRefusal::Busy,
        AdmissionRefusal::Version,
        AdmissionRefusal::Malformed,
        AdmissionRefusal::TimedOut,
        AdmissionRefusal::Duplicate,
        AdmissionRefusal::UnknownIssuer,
        AdmissionRefusal::Expired,
        AdmissionRefusal::NotYetValid,
        AdmissionRefusal::Revoked,
        AdmissionRefusal::BadCertificate,
        AdmissionRefusal::Declined,
        AdmissionRefusal::Banned,
        AdmissionRefusal::TicketExpired,
        AdmissionRefusal::TicketRevoked,
        AdmissionRefusal::TicketUsedUp,
        AdmissionRefusal::TicketElsewhere,
    ]);
    let der = proptest::collection::vec(any::<u8>(), 0..700);
    let chain = proptest::collection::vec(der.prop_map(Bytes::from), 1..=4);
    let certificate = (chain, 1..1_u64 << 50, any::<u64>(), any::<u16>(), any::<[u8; 16]>()).prop_map(
        |(chain, epoch, expires, scheme, signature)| {
            let delegation = Delegation { epoch: Epoch::new(epoch).unwrap(), expires };
            let signature = Bytes::copy_from_slice(&signature);
            let made = MemberCertificate::new(chain, delegation, scheme, signature);
            AdmissionFrame::Certificate(Arc::new(made.unwrap()))
        },
    );
    let retry = proptest::option::of((1..=u32::MAX).prop_map(|ms| Duration::from_millis(ms.into())));
    prop_oneof![
        (versions, any::<u64>(), any::<[u8; 32]>(), any::<u32>(), hello_credential).prop_map(
            |(versions, features, mesh_tag, attempt, credential)| AdmissionFrame::Hello(Hello {
                versions,
                features: Features::from_bits(features),
                mesh_tag,
                attempt,
                credential
            })
        ),
        (1..=u32::MAX, any::<u64>(), reply_credential).prop_map(|(version, features, credential)| {
            AdmissionFrame::HelloReply(HelloReply {
                version,
                features: Features::from_bits(features),
                credential,
            })
        }),
        any::<[u8; 32]>().prop_map(|confirmation| AdmissionFrame::Confirm { confirmation }),
        certificate,
        any::<[u8; 32]>().prop_map(|key| AdmissionFrame::PasswordKey(PasswordKey(key))),
        Just(AdmissionFrame::Admitted),
        (reason, retry).prop_map(|(reason, retry_after)| AdmissionFrame::Refused { reason, retry_after }),
    ]
}

proptest! {
    #[test]
    fn every_frame_round_trips_within_the_limit(frame in frames()) {
        let encoded = frame.encode();
        let certificate = matches!(frame, AdmissionFrame::Certificate(_));
        let limit = if certificate { CERTIFICATE_FRAME_MAX } else { ADMISSION_FRAME_MAX };
        prop_assert!(encoded.len() <= limit);
        prop_assert_eq!(AdmissionFrame::decode(body(&encoded)), Ok(frame));
    }

    #[test]
    fn a_truncated_frame_never_panics(frame in frames(), keep in 0.0..1.0f64) {
        let body = body(&frame.encode());
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, clippy::cast_precision_loss)]
        let cut = (body.len() as f64 * keep) as usize;
        let _ = AdmissionFrame::decode(body.slice(..cut));
    }

    #[test]
    fn bit_flip_yields_error_or_valid_frame(frame in frames(), bit in any::<usize>()) {
        let mut bytes = body(&frame.encode()).to_vec();
        if !bytes.is_empty() {
            let bit = bit % (bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
        if let Ok(other) = AdmissionFrame::decode(bytes.into()) {
            prop_assert_eq!(AdmissionFrame::decode(body(&other.encode())), Ok(other));
        }
    }

    #[test]
    fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..256)) {
        let _ = AdmissionFrame::decode(bytes.into());
    }
}

#[test]
fn pake_share_is_rejected_for_an_open_mesh() {
    let hello = proto::Hello {
        version_min: 1,
        version_max: 1,
        mesh_tag: bytes_of(&[1; 32]),
        credential: proto::CredentialKind::Open.into(),
        share: bytes_of(&[2; 32]),
        ..proto::Hello::default()
    };
    assert!(decode_hello(&hello).is_err());
    let reply = proto::HelloReply { version: 1, confirmation: bytes_of(&[2; 32]), ..Default::default() };
    assert!(decode_reply(&reply).is_err());
}

#[test]
fn pake_share_of_the_wrong_length_is_rejected() {
    for length in [0, 31, 33, 64] {
        let hello = proto::Hello {
            version_min: 1,
            version_max: 1,
            mesh_tag: bytes_of(&[1; 32]),
            credential: proto::CredentialKind::Password.into(),
            share: vec![7; length].into(),
            ..proto::Hello::default()
        };
        assert!(decode_hello(&hello).is_err(), "{length}");
    }
    let half = proto::HelloReply { version: 1, share: bytes_of(&[2; 32]), ..Default::default() };
    assert!(decode_reply(&half).is_err());
}

#[test]
fn admission_frames_match_golden_bytes() {
    let hello = AdmissionFrame::Hello(Hello {
        versions: VersionRange::SUPPORTED,
        features: Features::from_bits(5),
        mesh_tag: [0xaa; 32],
        attempt: 3,
        credential: HelloCredential::Open,
    });
    let mut golden = vec![46, 0x0a, 44, 0x08, 1, 0x10, 1, 0x18, 5, 0x22, 32];
    golden.extend([0xaa; 32]);
    golden.extend([0x28, 1, 0x30, 3]);
    assert_eq!(hello.encode(), golden);
    let refused = AdmissionFrame::Refused {
        reason: AdmissionRefusal::Busy,
        retry_after: Some(Duration::from_micros(1_500)),
    };
    assert_eq!(&refused.encode()[..], [6, 0x2a, 4, 0x08, 3, 0x10, 2]);
}

#[test]
fn negotiation_picks_the_highest_common_version() {
    let range = |min, max| VersionRange::new(min, max).unwrap();
    assert_eq!(range(1, 3).highest_common(range(2, 5)), Some(3));
    assert_eq!(range(2, 5).highest_common(range(1, 3)), Some(3));
    assert_eq!(range(1, 2).highest_common(range(3, 5)), None);
    assert_eq!(range(4, 4).highest_common(range(1, 9)), Some(4));
    assert_eq!(VersionRange::new(0, 1), None);
    assert_eq!(VersionRange::new(2, 1), None);
}
