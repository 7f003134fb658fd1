//! The benchmark adapter for iroh-gossip, which runs HyParView and Plumtree over iroh's QUIC. Links are
//! authenticated, but messages are not signed by their publisher.
//!
//! The nodes know each other's loopback addresses, and use no relay, discovery service or port mapping.

use std::sync::Arc;

use bytes::Bytes;
use iroh::address_lookup::memory::MemoryLookup;
use iroh::endpoint::{PortmapperConfig, presets};
use iroh::protocol::Router;
use iroh::{Endpoint, EndpointAddr, EndpointId, TransportAddr};
use iroh_gossip::api::{Event, GossipSender, JoinOptions};
use iroh_gossip::{ALPN, Gossip, TopicId};
use n0_future::StreamExt as _;
use tokio::task::JoinSet;

use super::{Contender, Node, Result, contacts};
use crate::tally::Ear;

const TOPIC: [u8; 32] = [7; 32];

/// Maximum message size in bytes: the largest message of any benchmark workload, plus headroom.
const MESSAGE_MAX: usize = 70_000;

/// Number of messages that an iroh-gossip subscription can buffer. It equals the capacity of a Peer Channel
/// subscription.
const SUBSCRIPTION: usize = 65_536;

/// iroh-gossip with default settings, except for the message size and the TLS provider.
#[derive(Debug)]
pub(crate) struct Iroh;

/// A node of the swarm.
#[derive(Debug)]
pub(crate) struct Peer {
    sender: GossipSender,
    _listening: JoinSet<()>,
    _router: Router,
}

impl Contender for Iroh {
    type Node = Peer;

    async fn start(&self, ears: Vec<Ear>) -> Result<Vec<Peer>> {
        let addresses = MemoryLookup::new();
        // Use the same provider as the other systems. The default, ring, lacks the hybrid key exchange.
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut endpoints = Vec::new();
        for _ in &ears {
            let endpoint = Endpoint::builder(presets::Minimal)
                .crypto_provider(provider.clone())
                .clear_ip_transports()
                .bind_addr("127.0.0.1:0")?
                .portmapper_config(PortmapperConfig::Disabled)
                .address_lookup(addresses.clone())
                .bind()
                .await?;
            let bound = endpoint.bound_sockets().into_iter().map(TransportAddr::Ip);
            addresses.add_endpoint_info(EndpointAddr::from_parts(endpoint.id(), bound));
            endpoints.push(endpoint);
        }
        let ids: Vec<EndpointId> = endpoints.iter().map(Endpoint::id).collect();
        let mut peers = Vec::new();
        for (ear, endpoint) in ears.into_iter().zip(endpoints) {
            let gossip = Gossip::builder().max_message_size(MESSAGE_MAX).spawn(endpoint.clone());
            let router = Router::builder(endpoint).accept(ALPN, gossip.clone()).spawn();
            let known = contacts(ear.node(), ids.len()).into_iter().map(|node| ids[node]);
            let mut options = JoinOptions::with_bootstrap(known);
            options.subscription_capacity = SUBSCRIPTION;
            let topic = gossip.subscribe_with_opts(TopicId::from_bytes(TOPIC), options).await?;
            let (sender, mut receiver) = topic.split();
            let mut listening = JoinSet::new();
            listening.spawn(async move {
                while let Some(Ok(event)) = receiver.next().await {
                    if let Event::Received(message) = event {
                        ear.hear(&message.content);
                    }
                }
            });
            peers.push(Peer { sender, _listening: listening, _router: router });
        }
        Ok(peers)
    }
}

impl Node for Peer {
    async fn publish(&self, body: Bytes) -> Result<()> {
        self.sender.broadcast(body).await?;
        Ok(())
    }
}
