//! The task that passes the records of other listeners to the engine, and watches their nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use peerchannel::channel::Channels;
use peerchannel::error::{HistoryError, Left};
use peerchannel::membership::MemberStatus;
use peerchannel::{History, Incoming, Mesh, Message, Subscription};
use prost::Message as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::shared::Shared;
use super::uplink::check_publish;
use crate::engine::{Liveness, Written};
use crate::message::unix_ms;
use crate::record::{ALL_RECORDS, Claim, Key, WillRecord, decode_will};

/// Interval at which the other listeners' nodes are checked.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);

/// Minimum interval between two listings of the same latest values.
const RELIST_INTERVAL: Duration = Duration::from_secs(5);

/// Decides when to list latest values again. Without an archive, a subscription gets those from before its node's
/// join only from the members that it knew when it began.
pub(super) struct Relisting {
    requests: watch::Receiver<()>,
    earliest: Instant,
}

impl Relisting {
    pub(super) fn new(shared: &Shared) -> Self {
        Self { requests: shared.relist.subscribe(), earliest: Instant::now() }
    }

    pub(super) fn is_due(&mut self) -> bool {
        let is_due = self.requests.has_changed().unwrap_or(false) && Instant::now() >= self.earliest;
        if is_due {
            self.requests.mark_unchanged();
            self.earliest = Instant::now() + RELIST_INTERVAL;
        }
        is_due
    }
}

pub(super) struct Records {
    subscription: Subscription,
    was_online: bool,
    has_been_online: bool,
    /// Whether no listing has ended yet.
    is_loading: bool,
}

impl Records {
    pub(super) async fn open(mesh: &Mesh) -> Result<Self, HistoryError> {
        let subscription = mesh.subscribe_matching(ALL_RECORDS).map_err(|_| Left)?.lossless();
        let was_online = mesh.is_online();
        Ok(Self {
            was_online,
            has_been_online: was_online,
            subscription: subscription.history(History::Latest).await?,
            is_loading: true,
        })
    }

    /// Reads the existing records. Cancel safe.
    pub(super) async fn load(&mut self, shared: &Shared) {
        shared.with(|engine| engine.set_loading(true));
        while let Some(item) = self.next_existing(shared).await {
            apply(shared, item);
        }
    }

    async fn next_existing(&mut self, shared: &Shared) -> Option<Incoming> {
        let item = self.subscription.next_in_history().await;
        if item.is_none() {
            self.is_loading = false;
            shared.with(|engine| engine.set_loading(false));
        }
        item
    }

    /// Cancel safe.
    async fn next(&mut self, shared: &Shared) -> Option<Incoming> {
        if self.is_loading
            && let Some(item) = self.next_existing(shared).await
        {
            return Some(item);
        }
        self.subscription.next().await
    }

    /// Runs until the node leaves the mesh.
    pub(super) async fn run(mut self, shared: Arc<Shared>) {
        let (mut relisting, mut review_at) = (Relisting::new(&shared), Instant::now());
        loop {
            tokio::select! {
                biased;
                () = sleep_until(review_at) => {
                    review_at = Instant::now() + REVIEW_INTERVAL;
                    if self.review(&shared, &mut relisting).await.is_err() {
                        return;
                    }
                }
                item = self.next(&shared) => {
                    let Some(item) = item else { return };
                    apply(&shared, item);
                    tokio::task::coop::consume_budget().await;
                }
            }
        }
    }

    async fn review(&mut self, shared: &Shared, relisting: &mut Relisting) -> Result<(), HistoryError> {
        let mesh = shared.mesh();
        if !std::mem::replace(&mut self.was_online, mesh.is_online()) && self.was_online {
            // After an outage, the subscriptions list the changes in archives themselves.
            if !(self.has_been_online && stores_all_topics(mesh) && has_only_archives(mesh).await?) {
                shared.relist.send_replace(());
            }
            self.has_been_online = true;
            shared.with(|engine| engine.announce());
        }
        if relisting.is_due() {
            let next = Self::open(mesh).await?.subscription;
            std::iter::from_fn(|| self.subscription.try_next()).for_each(|item| apply(shared, item));
            self.subscription = next;
        }
        if shared.with(|engine| engine.knows_listeners()) {
            let members = mesh.members().await?;
            let members: BTreeMap<&[u8], _> =
                members.iter().map(|it| (&it.node.as_bytes()[..], it.status)).collect();
            // In a large mesh, the member list is only a sample.
            let unlisted = if mesh.is_online() && !mesh.size().await?.complete {
                Liveness::Alive
            } else {
                Liveness::Unknown
            };
            let liveness = |node: &[u8]| match members.get(node) {
                Some(MemberStatus::Alive) => Liveness::Alive,
                Some(MemberStatus::Left) => Liveness::Left,
                Some(MemberStatus::Failed) => Liveness::Failed,
                None => unlisted,
            };
            shared.with(|engine| engine.review(liveness));
        }
        Ok(())
    }
}

fn stores_all_topics(mesh: &Mesh) -> bool {
    let (Some(store), Ok(all)) = (mesh.store_status(), "#".parse().map(Channels::Matching)) else {
        return false;
    };
    store.health.rules.iter().any(|rule| rule.channels.covers(&all))
}

async fn has_only_archives(mesh: &Mesh) -> Result<bool, Left> {
    Ok(mesh.members().await?.iter().all(|member| member.archive || member.status == MemberStatus::Left))
}

/// Returns whether a listener asks others to publish a will that it may not publish itself.
fn is_forbidden_will(mesh: &Mesh, record: &Message) -> bool {
    let will = WillRecord::decode(record.payload.clone()).ok().and_then(|record| decode_will(&record.packet));
    will.is_some_and(|will| {
        mesh.rights_of(record.from).is_none_or(|it| check_publish(&it, &will.topic_name).is_err())
    })
}

fn apply(shared: &Shared, item: Incoming) {
    match item {
        Incoming::Message(message) if message.own && !message.history => {}
        Incoming::Message(message) if message.key.is_empty() => {
            Claim::decode(message.payload)
                .into_iter()
                .for_each(|claim| shared.with(|engine| engine.on_claim(&claim)));
        }
        Incoming::Message(message) => {
            // An unknown key is a record of a later release.
            let Some(key) = Key::parse(&message.key) else { return };
            if matches!(key, Key::Will(_)) && is_forbidden_will(shared.mesh(), &message) {
                return tracing::warn!(
                    listener = message.name.as_str(),
                    "ignoring a will in a forbidden topic"
                );
            }
            let written = Written { key, value: message.payload, wall_ms: unix_ms(message.published) };
            shared.with(|engine| engine.on_record(written));
        }
        Incoming::Incomplete(report) => {
            tracing::warn!("MQTT sessions of other listeners may be missing: {report}");
        }
        // The missing messages may have been the last changes of their keys.
        _ => shared.relist.send_replace(()),
    }
}
