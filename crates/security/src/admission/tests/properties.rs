//! Property tests of the admission handshake.

use proptest::prelude::*;

use super::*;

fn any_frame() -> impl Strategy<Value = AdmissionFrame> {
    let share = proptest::sample::select(vec![[0; 32], [0xff; 32], [9; 32]]);
    prop_oneof![
        (any::<u64>(), any::<[u8; 32]>(), any::<bool>(), share.clone()).prop_map(
            |(features, mesh_tag, open, share)| {
                AdmissionFrame::Hello(Hello {
                    versions: VersionRange::SUPPORTED,
                    features: Features::from_bits(features),
                    mesh_tag,
                    attempt: 0,
                    credential: if open {
                        HelloCredential::Open
                    } else {
                        HelloCredential::Password { share }
                    },
                })
            }
        ),
        (0u64..2, any::<bool>(), share.clone()).prop_map(|(features, open, share)| {
            let password = ReplyCredential::Password { share, confirmation: share, former: None };
            let credential = if open { ReplyCredential::Nothing } else { password };
            AdmissionFrame::HelloReply(HelloReply {
                version: 1,
                features: Features::from_bits(features),
                credential,
            })
        }),
        share.prop_map(|confirmation| AdmissionFrame::Confirm { confirmation }),
        Just(AdmissionFrame::Admitted),
        Just(AdmissionFrame::Refused { reason: AdmissionRefusal::Busy, retry_after: None }),
    ]
}

proptest! {
    #[test]
    fn arbitrary_frames_never_pass_password_admission(
        frames in proptest::collection::vec(any_frame(), 0..8),
        honest_at in 0usize..8,
    ) {
        let word = password("m", "word");
        let mut opener = OpenerSide::default().start(&word);
        let mut responder_side = ResponderSide::new(vec![word]);
        let mut responder = responder_side.start();
        let (hello, _) = outputs(|| opener.poll_output());
        let (mut opener_ends, mut responder_ends) = (0, 0);
        for (index, frame) in frames.iter().enumerate() {
            opener.handle(frame);
            // Insert one valid hello, which must not make the other frames acceptable.
            responder_side.handle(&mut responder, if index == honest_at { &hello[0] } else { frame });
            for output in std::iter::from_fn(|| opener.poll_output()) {
                prop_assert!(!matches!(output, Output::Admitted(_)));
                opener_ends += u32::from(matches!(output, Output::Refused(_)));
            }
            for output in std::iter::from_fn(|| responder.poll_output()) {
                prop_assert!(!matches!(output, Output::Admitted(_)));
                responder_ends += u32::from(matches!(output, Output::Refused(_)));
            }
        }
        prop_assert!(opener_ends <= 1 && responder_ends <= 1);
        prop_assert_eq!(opener_ends == 1, opener.is_over());
        prop_assert_eq!(responder.is_over(), responder_side.gate.pending() == 0);
    }

    #[test]
    fn any_bit_flip_fails_password_admission(which in 0usize..3, bit in any::<usize>()) {
        let word = password("m", "word");
        let mut count = 0;
        let tamper = |frame: AdmissionFrame| {
            count += 1;
            if count - 1 != which {
                return frame;
            }
            let encoded = frame.encode();
            let mut decoder = peerchannel_wire::FrameDecoder::new(1024);
            decoder.push(&encoded);
            let mut body = decoder.next_frame().unwrap().unwrap().to_vec();
            let bit = bit % (body.len() * 8);
            body[bit / 8] ^= 1 << (bit % 8);
            // Treat undecodable bytes as malformed, as the driver does.
            AdmissionFrame::decode(body.into()).unwrap_or(AdmissionFrame::Refused {
                reason: AdmissionRefusal::Malformed,
                retry_after: None,
            })
        };
        let result = run_with(&OpenerSide::default(), &word, &mut ResponderSide::new(vec![word.clone()]), tamper);
        prop_assert!(!matches!(result.responder, Some(Output::Admitted(_))), "{:?}", result.frames);
    }
}
