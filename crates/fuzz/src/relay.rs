//! A fuzz target for the NAT traversal input that comes from relays, their clients and unauthenticated peers:
//! frames, probes, echoes and addresses.

use std::net::{Ipv6Addr, SocketAddr};

use bytes::Bytes;
use peerchannel_wire::limits::RELAY_FRAME_MAX;
use peerchannel_wire::{
    Echo, FrameDecoder, MeshKey, NodeId, PathOffer, PathProbe, RelayAddress, RelayFrame, SessionId,
    is_dialable,
};

pub(crate) fn run(input: &[u8]) {
    for frame in frames(input) {
        assert_eq!(frames(&frame.encode()), [frame], "a frame survives another round");
    }
    if let Ok(probe) = PathProbe::decode(input) {
        assert_eq!(PathProbe::decode(&probe.encode(0)), Ok(probe));
    }
    if let Ok(echo) = Echo::decode(input) {
        assert_eq!(Echo::decode(&echo.encode(0)), Ok(echo));
        let reply =
            Echo { observed: Some(SocketAddr::from((Ipv6Addr::from_bits(u128::MAX), u16::MAX))), ..echo };
        assert_eq!(reply.encode(input.len()).len(), input.len(), "a reply amplifies nothing");
    }
    if let Some(octets) = input.first_chunk::<16>() {
        let entry = SocketAddr::from((*octets, 4400));
        if let Some(relay) = RelayAddress::from_entry(entry) {
            assert!(is_dialable(&relay.get()) && !relay.get().ip().is_loopback(), "{relay:?}");
            assert_eq!(relay.to_entry(), entry);
        }
    }
}

/// Decodes the frames of a stream, up to the first error.
fn frames(stream: &[u8]) -> Vec<RelayFrame> {
    let mut decoder = FrameDecoder::new(RELAY_FRAME_MAX);
    decoder.push(stream);
    std::iter::from_fn(|| RelayFrame::decode(decoder.next_frame().ok()??).ok()).collect()
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let (observed, session) = (SocketAddr::from(([192, 0, 2, 7], 4000)), SessionId(7));
    let offer = PathOffer {
        node: NodeId::from_bytes([2; 32]),
        session,
        answer: true,
        probe_key: [3; 32],
        candidates: vec![observed, SocketAddr::from(([0x2001, 0xdb8, 0, 0, 0, 0, 0, 7], 4000))],
        observed: Some(observed),
    };
    let frames = [
        RelayFrame::Hello { mesh: MeshKey::from_bytes([1; 32]) },
        RelayFrame::Welcome { observed, reachable: true },
        RelayFrame::Offer(offer),
        RelayFrame::Packet { session, datagram: Bytes::from_static(b"datagram") },
        RelayFrame::SessionEnded(session),
    ];
    let mut seeds: Vec<Vec<u8>> = frames.iter().map(|frame| frame.encode().to_vec()).collect();
    seeds.push(seeds.concat());
    seeds.push(PathProbe { route: 1, challenge: 2, response: 3, ready: true, mac: [4; 32] }.encode(0));
    seeds.push(Echo { nonce: 1, observed: Some(observed) }.encode(0));
    seeds.push(Ipv6Addr::new(0x100, 0, 0, 0, 0x7265, 0x6c79, 0xc000, 0x207).octets().to_vec());
    seeds.push(Ipv6Addr::new(0x4001, 0xdb8, 0, 0, 0, 0, 0, 7).octets().to_vec());
    seeds
}
