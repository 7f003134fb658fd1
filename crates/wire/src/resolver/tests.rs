//! Round-trip and malformed-input tests of the directory protocol.

use proptest::prelude::*;

use super::*;
use crate::{Delegation, Epoch, FrameDecoder, NodeId};

fn body(framed: &[u8]) -> Bytes {
    let mut decoder = FrameDecoder::new(RESOLVER_FRAME_MAX);
    decoder.push(framed);
    let body = decoder.next_frame().unwrap().unwrap();
    assert_eq!(decoder.pending(), 0);
    body
}

fn any_mesh() -> impl Strategy<Value = MeshKey> {
    any::<[u8; 32]>().prop_map(MeshKey::from_bytes)
}

fn any_registration() -> impl Strategy<Value = RegistrationId> {
    any::<[u8; 16]>().prop_map(RegistrationId::from_bytes)
}

fn any_addresses() -> impl Strategy<Value = Vec<SocketAddr>> {
    let v4 = (any::<[u8; 4]>(), 1u16..).prop_map(|(ip, port)| SocketAddr::from((ip, port)));
    let v6 = (any::<[u8; 16]>(), 1u16..).prop_map(|(ip, port)| SocketAddr::from((ip, port)));
    let usable = prop_oneof![v4, v6].prop_filter("usable", is_dialable);
    prop::collection::vec(usable, 1..=NODE_ADDRESSES_MAX)
}

fn any_request() -> impl Strategy<Value = ResolverRequest> {
    prop_oneof![
        (any_mesh(), any_addresses())
            .prop_map(|(mesh, addresses)| ResolverRequest::Register { mesh, addresses }),
        (any_mesh(), any_registration())
            .prop_map(|(mesh, registration)| ResolverRequest::Refresh { mesh, registration }),
        (any_mesh(), any_registration(), any_addresses()).prop_map(|(mesh, registration, addresses)| {
            ResolverRequest::Update { mesh, registration, addresses }
        }),
        (any_mesh(), any_registration())
            .prop_map(|(mesh, registration)| ResolverRequest::Unregister { mesh, registration }),
        (any_mesh(), any::<u32>()).prop_map(|(mesh, nodes_max)| ResolverRequest::Resolve { mesh, nodes_max }),
        Just(ResolverRequest::Settings),
    ]
}

fn any_lifetime() -> impl Strategy<Value = Duration> {
    (1_000u64..=86_400_000).prop_map(Duration::from_millis)
}

fn any_node() -> impl Strategy<Value = NodeAddress> {
    (any::<[u8; 32]>(), any_addresses())
        .prop_map(|(node, addresses)| NodeAddress::new(NodeId::from_bytes(node), addresses).unwrap())
}

fn any_certificate() -> impl Strategy<Value = MemberCertificate> {
    let bytes = || prop::collection::vec(any::<u8>(), 1..600).prop_map(Bytes::from);
    (prop::collection::vec(bytes(), 1..=4), any::<u16>(), bytes()).prop_map(|(chain, scheme, signature)| {
        let delegation = Delegation { epoch: Epoch::new(7).unwrap(), expires: 9 };
        MemberCertificate::new(chain, delegation, scheme, signature).unwrap()
    })
}

fn any_reply() -> impl Strategy<Value = ResolverReply> {
    let kind = prop_oneof![
        Just(ResolverRefusalKind::Malformed),
        Just(ResolverRefusalKind::Quota),
        Just(ResolverRefusalKind::NotFound),
        Just(ResolverRefusalKind::Unavailable),
    ];
    prop_oneof![
        (any_registration(), any_lifetime())
            .prop_map(|(registration, lifetime)| ResolverReply::Registered { registration, lifetime }),
        prop::option::of(any_lifetime()).prop_map(ResolverReply::Refreshed),
        Just(ResolverReply::Unregistered),
        prop::collection::vec(any_node(), 0..=RESOLVED_NODES_MAX).prop_map(ResolverReply::Resolved),
        (any::<bool>(), any_lifetime(), prop::option::of(any_certificate())).prop_map(
            |(control_mesh_shape, lifetime, certificate)| {
                ResolverReply::Settings { control_mesh_shape, lifetime, certificate }
            }
        ),
        (kind, "[a-zäöü ]{0,60}")
            .prop_map(|(kind, detail)| ResolverReply::Refused(ResolverRefusal { kind, detail })),
    ]
}

proptest! {
    #[test]
    fn requests_round_trip(number: u64, request in any_request()) {
        prop_assert_eq!(ResolverRequest::decode(body(&request.encode(number))), Ok((number, request)));
    }

    #[test]
    fn replies_round_trip(number: u64, reply in any_reply()) {
        prop_assert_eq!(ResolverReply::decode(body(&reply.encode(number))), Ok((number, reply)));
    }

    #[test]
    fn truncation_never_panics_nor_reads_past_the_end(
        request in any_request(), reply in any_reply(), cut: prop::sample::Index,
    ) {
        let bytes = body(&request.encode(7));
        let _ = ResolverRequest::decode(bytes.slice(..cut.index(bytes.len())));
        let bytes = body(&reply.encode(7));
        let _ = ResolverReply::decode(bytes.slice(..cut.index(bytes.len())));
    }

    #[test]
    fn a_flipped_bit_yields_an_error_or_a_valid_value(
        request in any_request(), reply in any_reply(), at: prop::sample::Index, bit in 0u8..8,
    ) {
        let mut bytes = body(&request.encode(7)).to_vec();
        let index = at.index(bytes.len());
        bytes[index] ^= 1 << bit;
        if let Ok((number, request)) = ResolverRequest::decode(bytes.into()) {
            prop_assert_eq!(ResolverRequest::decode(body(&request.encode(number))), Ok((number, request)));
        }
        let mut bytes = body(&reply.encode(7)).to_vec();
        let index = at.index(bytes.len());
        bytes[index] ^= 1 << bit;
        if let Ok((number, reply)) = ResolverReply::decode(bytes.into()) {
            prop_assert_eq!(ResolverReply::decode(body(&reply.encode(number))), Ok((number, reply)));
        }
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..400)) {
        let _ = ResolverRequest::decode(bytes.clone().into());
        let _ = ResolverReply::decode(bytes.into());
    }
}

#[test]
fn directory_frames_match_golden_bytes() {
    let mesh = MeshKey::from_bytes([0xab; 32]);
    let registration = RegistrationId::from_bytes([0xcd; 16]);
    let request = ResolverRequest::Refresh { mesh, registration }.encode(5);
    let mut golden = vec![56, 0x08, 5, 0x1a, 52, 0x0a, 32];
    golden.extend([0xab; 32]);
    golden.extend([0x12, 16]);
    golden.extend([0xcd; 16]);
    assert_eq!(request, golden);
    let reply = ResolverReply::Refreshed(Some(Duration::from_mins(10))).encode(5);
    assert_eq!(reply[..], [10, 0x08, 5, 0x1a, 6, 0x08, 1, 0x10, 0xc0, 0xcf, 0x24]);
}

#[test]
fn a_request_without_a_usable_address_is_malformed() {
    let request = ResolverRequest::Register {
        mesh: MeshKey::from_bytes([1; 32]),
        addresses: vec!["0.0.0.0:5".parse().unwrap()],
    };
    let error = DecodeError::Invalid { field: "addresses", why: "none is usable" };
    assert_eq!(ResolverRequest::decode(body(&request.encode(1))), Err(error));
}

#[test]
fn address_list_over_the_limit_is_rejected() {
    let one = socket_to_proto(&"192.0.2.1:5".parse().unwrap());
    assert!(addresses_from_proto(&vec![one.clone(); NODE_ADDRESSES_MAX]).is_ok());
    let error = addresses_from_proto(&vec![one; NODE_ADDRESSES_MAX + 1]).unwrap_err();
    assert!(error.to_string().contains("addresses"), "{error}");
}

#[test]
fn the_largest_reply_fits_its_frame() {
    let addresses = (1..=16).map(|port| SocketAddr::from(([0xff - 0x80; 16], 60_000 + port)));
    let node = NodeAddress::new(NodeId::from_bytes([9; 32]), addresses).unwrap();
    let reply = ResolverReply::Resolved(vec![node; RESOLVED_NODES_MAX + 5]);
    let (_, decoded) = ResolverReply::decode(body(&reply.encode(u64::MAX))).unwrap();
    assert!(matches!(decoded, ResolverReply::Resolved(nodes) if nodes.len() == RESOLVED_NODES_MAX));
}

#[test]
fn long_refusal_text_is_truncated_at_a_character_boundary() {
    let detail = "ä".repeat(300);
    let refusal = ResolverRefusal { kind: ResolverRefusalKind::Quota, detail };
    let (_, decoded) = ResolverReply::decode(body(&ResolverReply::Refused(refusal).encode(1))).unwrap();
    assert!(matches!(decoded, ResolverReply::Refused(r) if r.detail == "ä".repeat(128)));
}

#[test]
fn out_of_range_lifetimes_are_rejected() {
    for lifetime_ms in [0, 999, 86_400_001, u64::MAX] {
        assert!(lifetime_from_proto(lifetime_ms).is_err(), "{lifetime_ms}");
    }
}
