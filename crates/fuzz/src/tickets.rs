//! A fuzz target for the text that users paste: tickets, cursors, resolver addresses and names.
//!
//! The first input byte selects the parser. The target computes ticket checksums itself, as an attacker
//! would.

use std::num::NonZeroU32;

use data_encoding::BASE32_NOPAD;
use peerchannel_resolver::{DnsName, HostPort, ResolverUri};
use peerchannel_wire::{
    ChannelName, Cursor, Epoch, Grant, GrantId, MemberName, MeshName, NodeAddress, NodeId, Sequence,
    Signature, Ticket, TicketFacts,
};

pub(crate) fn run(input: &[u8]) {
    let Some((kind, bytes)) = input.split_first() else { return };
    if kind % 4 == 0 {
        let Ok(ticket) = sealed(bytes).parse::<Ticket>() else { return };
        assert_eq!(ticket.to_string().parse::<Ticket>().as_ref(), Ok(&ticket));
        return;
    }
    if kind % 4 == 1 {
        if let Ok(cursor) = Cursor::from_bytes(bytes) {
            assert_eq!(Cursor::from_bytes(&cursor.to_bytes()).as_ref(), Ok(&cursor));
        }
        return;
    }
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if kind % 4 == 2 {
        drop(text.parse::<Ticket>());
        drop(text.parse::<Cursor>());
        let _ = text.parse::<NodeId>();
        drop((MeshName::new(text), ChannelName::new(text), MemberName::new(text)));
        return;
    }
    drop(text.parse::<HostPort>());
    drop(text.parse::<DnsName>());
    if let Ok(uri) = text.parse::<ResolverUri>() {
        drop(format!("{uri:?}"));
    }
}

/// Encodes `body` as a ticket with a valid checksum.
fn sealed(body: &[u8]) -> String {
    let sum = blake3::derive_key("peerchannel/1 ticket checksum", body);
    format!("pc1{}", BASE32_NOPAD.encode(&[body, &sum[..4]].concat()).to_ascii_lowercase())
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let node = NodeId::from_bytes([7; 32]);
    let addresses = ["192.0.2.7:4000".parse(), "[2001:db8::7]:4000".parse()].map(|a| a.expect("an address"));
    let facts = TicketFacts {
        mesh: MeshName::new("kitchen").expect("a name"),
        nodes: vec![NodeAddress::new(node, addresses).expect("they can be dialed")],
        inviter: node,
        expires_ms: Some(1_800_000_000_000),
        grant: Some(Grant { id: GrantId::from_bytes([3; 16]), uses: NonZeroU32::new(5), secret: [4; 32] }),
    };
    let ticket = facts.unsigned().expect("one node").sign(Signature::from_bytes([7; 64])).to_string();
    let body = BASE32_NOPAD.decode(ticket[3..].to_ascii_uppercase().as_bytes()).expect("base32");
    let origin = (node, Epoch::new(7).expect("small"));
    let cursor = Cursor {
        channel: ChannelName::new("chat").expect("a name"),
        since_ms: 1_760_000_000_000,
        positions: [(origin, Sequence::new(12).expect("small"))].into(),
    };
    let with = |kind: u8, bytes: &[u8]| [&[kind][..], bytes].concat();
    let texts = [
        "static:127.0.0.1:4000",
        "service:0707070707070707070707070707070707070707070707070707070707070707@[2001:db8::7]:4000",
        "dns:nodes.example.org:4000@192.0.2.53",
        "lan",
    ];
    let mut seeds = vec![
        with(0, &body[..body.len() - 4]),
        with(1, &cursor.to_bytes()),
        with(2, ticket.as_bytes()),
        with(2, "07".repeat(32).as_bytes()),
    ];
    seeds.extend(texts.map(|text| with(3, text.as_bytes())));
    seeds
}
