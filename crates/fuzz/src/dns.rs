//! A fuzz target for DNS responses. It models an attacker that controls the DNS server, or the path to it,
//! and chooses the records.
//!
//! Responses are well-formed, so that the target tests this project's handling of records and not hickory's
//! parser.

use hickory_proto::op::{Message, OpCode};
use hickory_proto::rr::rdata::{A, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use peerchannel_resolver::{DnsResolver, MeshKey, Resolver as _};
use peerchannel_wire::{is_dialable, limits};
use tokio::net::UdpSocket;

use crate::steps::{push, steps};

const TEXT: u8 = 0;
const SERVICE: u8 = 1;

/// Maximum response size. Longer responses would make the client retry over TCP.
const DATAGRAM_MAX: usize = 1200;

pub(crate) fn run(input: &[u8]) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let server = UdpSocket::bind("127.0.0.1:0").await.expect("loopback");
        let name = format!("dns:mesh.example.org.@{}", server.local_addr().expect("bound"));
        let name = name.trim_start_matches("dns:").parse().expect("a name");
        let found = tokio::select! {
            found = async { DnsResolver::new(name).resolve(MeshKey::from_bytes([7; 32]), 8).await } => found,
            () = serve(&server, input) => return,
        };
        let found = found.unwrap_or_default();
        assert!(found.len() <= 8, "{} of 8", found.len());
        for place in found {
            assert!((1..=limits::NODE_ADDRESSES_MAX).contains(&place.addresses.len()), "{place:?}");
            assert!(place.addresses.iter().all(is_dialable), "{place:?}");
        }
    });
}

/// Answers every query with the input's records of the queried type.
async fn serve(server: &UdpSocket, input: &[u8]) {
    let mut question = [0; 2048];
    loop {
        let Ok((length, client)) = server.recv_from(&mut question).await else { return };
        if let Some(answer) = answer(&question[..length], input) {
            let _ = server.send_to(&answer, client).await;
        }
    }
}

fn answer(question: &[u8], input: &[u8]) -> Option<Vec<u8>> {
    let question = Message::from_vec(question).ok()?;
    let query = question.queries.first()?.clone();
    let mut answer = Message::response(question.metadata.id, OpCode::Query);
    answer.metadata.authoritative = true;
    answer.metadata.recursion_desired = question.metadata.recursion_desired;
    let mut room = DATAGRAM_MAX / 2;
    for data in records(input).filter(|data| data.record_type() == query.query_type()) {
        let record = Record::from_rdata(query.name().clone(), 0, data);
        let Some(left) = room.checked_sub(record.data.to_string().len() + 60) else { break };
        room = left;
        answer.add_answers([record]);
    }
    if query.query_type() == RecordType::A {
        answer.add_answers([Record::from_rdata(query.name().clone(), 0, RData::A(A::new(192, 0, 2, 7)))]);
    }
    answer.add_query(query);
    answer.to_vec().ok().filter(|bytes| bytes.len() <= DATAGRAM_MAX)
}

fn records(input: &[u8]) -> impl Iterator<Item = RData> + '_ {
    steps(input).filter_map(|step| match step.what % 2 {
        TEXT => {
            let strings = step.body.split(|byte| *byte == b'\n').filter(|string| string.len() < 256);
            TXT::try_new(strings).ok().map(RData::TXT)
        }
        _ => {
            let port = step.body.first_chunk().map_or(0, |port| u16::from_be_bytes(*port));
            let target =
                if step.target == 0 { Name::root() } else { Name::from_ascii("a.example.org.").ok()? };
            Some(RData::SRV(SRV::new(step.target.into(), 0, port, target)))
        }
    })
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let node = "02".repeat(32);
    let texts = [
        format!("v=1\nn={node}\na=192.0.2.7:4000,[2001:db8::7]:4000"),
        "v=1\na=192.0.2.7:4000, x, 0.0.0.0:1".to_owned(),
        "v=spf1 include:example.org -all".to_owned(),
    ];
    let mut seeds = Vec::new();
    for text in &texts {
        let mut input = Vec::new();
        push(&mut input, TEXT, 0, text.as_bytes());
        push(&mut input, SERVICE, 1, &4000_u16.to_be_bytes());
        push(&mut input, SERVICE, 0, &[0, 0]);
        seeds.push(input);
    }
    seeds
}
