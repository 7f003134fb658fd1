//! The election of a group's dispatcher: a task that drives a [`Ledger`] with a standing task.
//!
//! The ledger's ranking, claims and leases apply unchanged. A lease is renewed by repeating the claim, so that
//! the dispatchers of two partitions learn of each other when the partition heals.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use peerchannel::channel::Lane;
use peerchannel::membership::MemberStatus;
use peerchannel::{Channel, Epoch, Events, Incoming, Mesh, MeshEvent, Message, NodeId, Subscription};
use prost::Message as _;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Settings;
use super::names::Names;
use crate::frames::{News, Notice, RestFrame};
use crate::ledger::{Action, Ledger, STEP};
use crate::task::TaskId;

/// Timeout for publishing a notice, and for delivering a worker's first one to all members.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(1);

/// The group's workers as this node knows them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Lineup {
    pub(super) dispatcher: Option<NodeId>,
    pub(super) workers: BTreeSet<NodeId>,
}

pub(super) struct Election {
    mesh: Mesh,
    channel: Channel,
    names: Names,
    notices: Subscription,
    events: Events,
    ledger: Ledger,
    began: Instant,
    lineup: watch::Sender<Lineup>,
}

impl Election {
    pub(super) fn new(settings: &Arc<Settings>, lineup: watch::Sender<Lineup>) -> Self {
        let (mesh, id) = (settings.mesh.clone(), settings.names.id());
        let channel = mesh.channel(settings.names.workers());
        let (notices, events) = (channel.subscribe(), mesh.events());
        let ledger = Ledger::with_standing_task(mesh.node_id(), id);
        Self {
            mesh,
            channel,
            names: settings.names.clone(),
            notices,
            events,
            ledger,
            began: Instant::now(),
            lineup,
        }
    }

    /// Runs until this node leaves the mesh. `absent` names members that turned out to have no worker.
    pub(super) async fn run(mut self, mut absent: mpsc::Receiver<NodeId>) {
        self.announce().await;
        // The other workers need a moment to answer.
        let mut contend = std::pin::pin!(sleep(STEP));
        let mut contends = false;
        loop {
            self.execute_actions().await;
            let due = self.ledger.next_timeout().map(|at| self.began + at);
            tokio::select! {
                biased;
                event = self.events.next() => match event {
                    Some(MeshEvent::MemberDown { node, .. }) => self.ledger.left(self.began.elapsed(), node),
                    Some(MeshEvent::MemberUp { node, epoch, .. }) => {
                        self.ledger.gone(self.began.elapsed(), node, Some(epoch));
                    }
                    Some(_) => {}
                    None => return,
                },
                notice = self.notices.next() => match notice {
                    Some(Incoming::Message(message)) => self.on_notice(message).await,
                    // A lost notice only delays the election until the next renewal or lease expiry.
                    Some(_) => {}
                    None => return,
                },
                Some(node) = absent.recv() => self.ledger.gone(self.began.elapsed(), node, None),
                () = &mut contend, if !contends => {
                    contends = true;
                    self.ledger.contend(self.began.elapsed());
                }
                () = sleep_until(due.unwrap_or(self.began)), if due.is_some() => {
                    self.ledger.timeout(self.began.elapsed());
                }
            }
        }
    }

    /// Waits for the mesh, and announces this worker to all members.
    async fn announce(&mut self) {
        let is_alone = self.mesh.is_standalone() && !self.mesh.is_online();
        if !is_alone {
            let _ = self.mesh.wait_members().await;
        }
        self.ledger.serve(self.began.elapsed(), 1);
        while let Some(Action::Publish(news)) = self.ledger.actions.pop_front() {
            if let Ok(Ok(published)) = timeout(NOTICE_TIMEOUT, self.channel.publish(encode(news))).await
                && !is_alone
            {
                let _ = published.delivered_within(NOTICE_TIMEOUT).await;
            }
        }
    }

    async fn on_notice(&mut self, message: Message) {
        let is_from_worker = self.names.is_from_worker(&self.mesh, &message);
        let Ok(Notice { news: Some(news) }) = Notice::decode(message.payload) else { return };
        let is_relevant = match &news {
            News::Claim(claim) => TaskId::from_slice(&claim.id) == Some(self.names.id()),
            other => matches!(other, News::Ready(_) | News::Rest(_)),
        };
        // Repair and archives can deliver a reliable notice long after its publisher has stopped.
        let is_stale = async || {
            message.lane == Lane::Reliable
                && has_departed(&self.mesh, message.from, Some(message.epoch)).await
        };
        if is_relevant && !message.own && is_from_worker && !is_stale().await {
            self.ledger.on_notice(self.began.elapsed(), message.from, message.epoch, news);
        }
    }

    async fn execute_actions(&mut self) {
        while let Some(action) = self.ledger.actions.pop_front() {
            let outcome = match (action, self.ledger.standing_claim()) {
                (Action::Publish(News::Renew(_)), Some((by, claim))) if by == self.mesh.node_id() => {
                    self.channel.publish_volatile("claim", encode(News::Claim(claim))).await.map(drop)
                }
                (Action::Publish(News::Renew(_)), _) => Ok(()),
                (Action::Publish(news), _) => {
                    let publish = timeout(NOTICE_TIMEOUT, self.channel.publish(encode(news)));
                    publish.await.map_or(Ok(()), |published| published.map(drop))
                }
                // The lineup reflects the other actions.
                _ => Ok(()),
            };
            if let Err(error) = outcome {
                tracing::debug!(%error, "a notice of a consumer group was not published");
            }
        }
        let dispatcher = self.ledger.standing_claim().map(|(by, _)| by);
        let lineup = Lineup { dispatcher, workers: self.ledger.workers().collect() };
        self.lineup.send_if_modified(|current| std::mem::replace(current, lineup) != *current);
    }
}

/// Notifies the other workers that this one has stopped, so that they need not wait for its lease.
pub(super) async fn resign(settings: &Settings) {
    let channel = settings.mesh.channel(settings.names.workers());
    let _ = timeout(NOTICE_TIMEOUT, channel.publish(encode(News::Rest(RestFrame {})))).await;
}

/// Returns whether the member table lists a node as having failed or left, in `epoch` or a later one.
pub(super) async fn has_departed(mesh: &Mesh, node: NodeId, epoch: Option<Epoch>) -> bool {
    let members = mesh.members().await.unwrap_or_default();
    members.iter().any(|member| {
        member.node == node && member.status != MemberStatus::Alive && Some(member.epoch) >= epoch
    })
}

fn encode(news: News) -> Vec<u8> {
    Notice { news: Some(news) }.encode_to_vec()
}
