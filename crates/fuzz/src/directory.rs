//! A fuzz target for a directory and its clients. The input supplies requests in any order, replies, and DHT
//! slots.

use std::time::{Duration, Instant};

use bytes::Bytes;
use chacha20::ChaCha8Rng;
use peerchannel_resolver_service::{Answer, Registry, RegistryConfig};
use peerchannel_wire::{
    DhtEntry, DhtSlot, MeshKey, NodeAddress, NodeId, RegistrationId, ResolverReply, ResolverRequest, limits,
};
use rand_core::SeedableRng as _;

use crate::steps::{push, steps};

const REQUEST: u8 = 0;
const REPLY: u8 = 1;
const SLOT: u8 = 2;
const WAIT: u8 = 3;

/// Maximum number of registrations per client. It is low, so that fuzz inputs can reach it.
const CLIENT_MAX: usize = 3;
const MESH_MAX: usize = 4;

pub(crate) fn run(input: &[u8]) {
    let mut config = RegistryConfig::default();
    (config.client_registrations_max, config.mesh_registrations_max) = (CLIENT_MAX, MESH_MAX);
    let mut registry = Registry::new(config);
    let (mut now, mut rng) = (Instant::now(), ChaCha8Rng::seed_from_u64(1));
    for step in steps(input) {
        let bytes = Bytes::copy_from_slice(step.body);
        match step.what % 4 {
            REQUEST => {
                let Ok((number, request)) = ResolverRequest::decode(bytes) else { continue };
                let again = ResolverRequest::decode(unframed(&request.encode(number)));
                assert_eq!(again, Ok((number, request.clone())));
                let client = NodeId::from_bytes([step.target % 8; 32]);
                let reply = match registry.handle(now, client, &request, &mut rng) {
                    Answer::Reply(reply) | Answer::AfterCommit { reply, .. } => reply,
                };
                // Clients must be able to decode every reply.
                let encoded = reply.encode(number);
                assert!(encoded.len() <= limits::RESOLVER_FRAME_MAX + 3, "{} bytes", encoded.len());
                assert_eq!(ResolverReply::decode(unframed(&encoded)), Ok((number, reply)));
            }
            REPLY => drop(ResolverReply::decode(bytes)),
            SLOT => {
                let Ok(slot) = DhtSlot::decode(step.body) else { continue };
                let again = DhtSlot::decode(&slot.encode(900)).expect("just made");
                assert_eq!(again.entries, slot.entries[..slot.fitting(900)]);
            }
            _ => {
                now += Duration::from_secs(u64::from(step.target) * 10);
                drop(registry.expire(now, 100));
            }
        }
    }
    assert!(registry.len() <= 8 * CLIENT_MAX, "{} registrations of 8 clients", registry.len());
}

fn unframed(frame: &Bytes) -> Bytes {
    let prefix = frame.iter().take_while(|byte| **byte >= 0x80).count() + 1;
    frame.slice(prefix..)
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mesh = MeshKey::from_bytes([7; 32]);
    let registration = RegistrationId::from_bytes([1; 16]);
    let addresses = vec!["192.0.2.7:4000".parse().expect("an address")];
    let requests = [
        ResolverRequest::Register { mesh, addresses: addresses.clone() },
        ResolverRequest::Refresh { mesh, registration },
        ResolverRequest::Update { mesh, registration, addresses: addresses.clone() },
        ResolverRequest::Resolve { mesh, nodes_max: 8 },
        ResolverRequest::Settings,
        ResolverRequest::Unregister { mesh, registration },
    ];
    let node = NodeAddress::new(NodeId::from_bytes([9; 32]), addresses).expect("it can be dialed");
    let mut all = Vec::new();
    for (target, request) in (0..).zip(&requests) {
        push(&mut all, REQUEST, target, &unframed(&request.encode(target.into())));
        push(&mut all, WAIT, 1, &[]);
    }
    let mut others = Vec::new();
    let slot = DhtSlot { entries: vec![DhtEntry { node: node.clone(), written_min: 29_900_000 }] };
    push(&mut others, SLOT, 0, &slot.encode(80));
    push(&mut others, REPLY, 0, &unframed(&ResolverReply::Resolved(vec![node]).encode(3)));
    push(&mut others, REPLY, 0, &unframed(&ResolverReply::Unregistered.encode(3)));
    vec![all, others]
}
