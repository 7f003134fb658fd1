//! The benchmark adapter for Peer Channel, which uses the public API as an application would.

use std::net::SocketAddr;

use bytes::Bytes;
use peerchannel::{Channel, Config, Incoming, Mesh, Subscription};
use tokio::task::JoinSet;

use super::{Contender, FIRST, Interest, Node, Result, SECOND, contacts};
use crate::tally::Ear;

/// A password that passes the strength check.
const PASSWORD: &str = "violet anchor tundra pickle orbit lamp";

/// Peer Channel, with the settings that the benchmark varies.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ours {
    /// Whether messages are signed by publishers and verified by receivers.
    pub(crate) signed: bool,
    /// Whether the mesh has a password; open otherwise.
    pub(crate) password: bool,
    /// Whether each node links to all others, however many there are.
    pub(crate) complete: bool,
}

/// A member of the mesh.
#[derive(Debug)]
pub(crate) struct Member {
    mesh: Mesh,
    channel: Channel,
    port: u16,
    // Owns the subscription tasks, which are aborted when the member is dropped.
    _listening: JoinSet<()>,
}

impl Contender for Ours {
    type Node = Member;

    async fn start(&self, ears: Vec<Ear>) -> Result<Vec<Member>> {
        let loopback: SocketAddr = ([127, 0, 0, 1], 0).into();
        let mut nodes = Vec::new();
        for _ in &ears {
            nodes.push(peerchannel::Node::options().listen(loopback).start().await?);
        }
        let mut joining = JoinSet::new();
        for ear in ears {
            let known = contacts(ear.node(), nodes.len());
            let known: Vec<String> = known.iter().map(|n| nodes[*n].local_address().to_string()).collect();
            let mut config = Config::default();
            config.mesh.origin_auth = self.signed;
            config.mesh.selective = ear.interest() == Interest::OnlyFirst;
            if self.complete {
                config.mesh.full_mesh_members_max = nodes.len();
                config.mesh.neighbors_high = nodes.len() - 1;
            }
            let join = nodes[ear.node()].join("rivals").config(config);
            let join = if self.password { join.password(PASSWORD) } else { join.open() };
            let join = join.resolver(format!("static:{}", known.join(",")));
            let port = nodes[ear.node()].local_address().port();
            joining.spawn(async move {
                Ok::<_, peerchannel::JoinError>((ear.node(), member(join.await?, port, ear)))
            });
        }
        let mut members = Vec::new();
        while let Some(member) = joining.join_next().await {
            members.push(member??);
        }
        members.sort_by_key(|(node, _)| *node);
        Ok(members.into_iter().map(|(_, member)| member).collect())
    }
}

impl Node for Member {
    async fn publish(&self, body: Bytes) -> Result<()> {
        self.channel.publish(body).await?;
        Ok(())
    }

    async fn publish_second(&self, body: Bytes) -> Result<()> {
        self.mesh.channel(SECOND).publish(body).await?;
        Ok(())
    }

    fn port(&self) -> Option<u16> {
        Some(self.port)
    }

    async fn neighbors(&self) -> Option<usize> {
        self.mesh.status().await.ok().map(|status| status.neighbors.len())
    }

    async fn batches(&self) -> Option<u64> {
        self.mesh.stats().await.ok().map(|stats| stats.mesh.batches_sent)
    }
}

fn member(mesh: Mesh, port: u16, ear: Ear) -> Member {
    let channel = mesh.channel(FIRST);
    let mut listening = JoinSet::new();
    if ear.interest() == Interest::Both {
        listening.spawn(listen(mesh.channel(SECOND).subscribe(), ear.clone()));
    }
    listening.spawn(listen(channel.subscribe(), ear));
    Member { mesh, channel, port, _listening: listening }
}

async fn listen(mut subscription: Subscription, ear: Ear) {
    while let Some(incoming) = subscription.next().await {
        match incoming {
            Incoming::Message(message) => {
                ear.hear(&message.payload);
                ear.rest(message.payload.len()).await;
            }
            Incoming::Gap(gap) => ear.miss(gap.count()),
            Incoming::Lagged(missed) => ear.miss(missed),
            // Variants that later versions may add.
            _ => {}
        }
    }
}
