//! The benchmark adapter for libp2p's gossipsub over QUIC. Messages are signed, which is gossipsub's default.
//!
//! gossipsub has no discovery of its own, so each node dials the contacts that it is given.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use libp2p::gossipsub::{Behaviour, ConfigBuilder, Event, IdentTopic, MessageAuthenticity, PublishError};
use libp2p::swarm::SwarmEvent;
use libp2p::swarm::dial_opts::DialOpts;
use libp2p::{Multiaddr, PeerId, Swarm, SwarmBuilder};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use super::{Contender, Node, Result, contacts};
use crate::tally::Ear;

const TOPIC: &str = "rivals";

/// Maximum message size in bytes: the largest message of any benchmark workload, plus headroom.
const MESSAGE_MAX: usize = 70_000;

/// Delay before gossipsub's first heartbeat, which maintains a topic's mesh. The default of 5 s is longer
/// than the warm-up of the shortest benchmark runs.
const FIRST_HEARTBEAT: Duration = Duration::from_millis(500);

/// Idle connection timeout. By default, connections without an active stream close after 10 s.
const IDLE: Duration = Duration::from_secs(600);

/// Capacity of the queue of publish requests to the swarm's task.
const ORDERS: usize = 64;

/// gossipsub with default settings, except for the message size and the first heartbeat.
#[derive(Debug)]
pub(crate) struct Gossipsub;

/// A gossipsub node, whose swarm runs in a separate task.
#[derive(Debug)]
pub(crate) struct Peer {
    orders: mpsc::Sender<Order>,
    _swarm: JoinSet<()>,
}

type Order = (Bytes, oneshot::Sender<std::result::Result<(), PublishError>>);

impl Contender for Gossipsub {
    type Node = Peer;

    async fn start(&self, ears: Vec<Ear>) -> Result<Vec<Peer>> {
        let mut swarms = Vec::new();
        let mut addresses: Vec<(PeerId, Multiaddr)> = Vec::new();
        for _ in &ears {
            let mut swarm = swarm()?;
            swarm.listen_on("/ip4/127.0.0.1/udp/0/quic-v1".parse()?)?;
            let address = loop {
                if let SwarmEvent::NewListenAddr { address, .. } = swarm.select_next_some().await {
                    break address;
                }
            };
            addresses.push((*swarm.local_peer_id(), address));
            swarms.push(swarm);
        }
        let mut peers = Vec::new();
        for (ear, mut swarm) in ears.into_iter().zip(swarms) {
            let known = contacts(ear.node(), addresses.len());
            let known: Vec<_> = known.into_iter().map(|node| addresses[node].clone()).collect();
            for (peer, address) in &known {
                swarm.dial(dial(*peer, address))?;
            }
            let (orders, queue) = mpsc::channel(ORDERS);
            let mut task = JoinSet::new();
            task.spawn(drive(swarm, known, queue, ear));
            peers.push(Peer { orders, _swarm: task });
        }
        Ok(peers)
    }
}

impl Node for Peer {
    async fn publish(&self, body: Bytes) -> Result<()> {
        let (reply, answer) = oneshot::channel();
        self.orders.send((body, reply)).await?;
        Ok(answer.await??)
    }
}

fn swarm() -> Result<Swarm<Behaviour>> {
    let config = ConfigBuilder::default()
        .max_transmit_size(MESSAGE_MAX)
        .heartbeat_initial_delay(FIRST_HEARTBEAT)
        .build()?;
    let mut swarm = SwarmBuilder::with_new_identity()
        .with_tokio()
        .with_quic()
        .with_behaviour(|key| -> Result<_> {
            Ok(Behaviour::new(MessageAuthenticity::Signed(key.clone()), config)?)
        })?
        .with_swarm_config(|config| config.with_idle_connection_timeout(IDLE))
        .build();
    swarm.behaviour_mut().subscribe(&IdentTopic::new(TOPIC))?;
    Ok(swarm)
}

fn dial(peer: PeerId, address: &Multiaddr) -> DialOpts {
    DialOpts::peer_id(peer).addresses(vec![address.clone()]).build()
}

async fn drive(
    mut swarm: Swarm<Behaviour>,
    known: Vec<(PeerId, Multiaddr)>,
    mut orders: mpsc::Receiver<Order>,
    ear: Ear,
) {
    let topic = IdentTopic::new(TOPIC).hash();
    loop {
        tokio::select! {
            event = swarm.select_next_some() => match event {
                SwarmEvent::Behaviour(Event::Message { message, .. }) => ear.hear(&message.data),
                // Handshakes can time out on a busy machine, and libp2p does not redial.
                SwarmEvent::OutgoingConnectionError { peer_id: Some(failed), .. } => {
                    for (peer, address) in known.iter().filter(|(peer, _)| *peer == failed) {
                        let _ = swarm.dial(dial(*peer, address));
                    }
                }
                _ => {}
            },
            order = orders.recv() => {
                let Some((body, reply)) = order else { return };
                let published = swarm.behaviour_mut().publish(topic.clone(), body);
                let _ = reply.send(published.map(|_| ()));
            }
        }
    }
}
