//! This listener's sessions, and the routing of messages to them.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use mqtt_proto::v5::Publish;
use mqtt_proto::{QoS, TopicFilter};
use slab::Slab;

use super::checkpoints::Slot;
use super::context::{Context, Effect, Incident, JobId};
use super::flights::job_of;
use super::ids::{ConnectionId, SessionId};
use super::outbound::Offer;
use super::progress::ReplayId;
use super::queue::{ENTRY_BYTES, Entry, QUEUE_MAX, Source};
use super::router::Router;
use super::session::{Options, Presence, Session};
use super::shares::Shares;
use crate::auth::{Access, Acl, PolicyId, RetainSource};
use crate::message::Message;
use crate::record::{ClientKey, Key};
use crate::topic;

/// Memory of all queues in bytes above which each is limited to [`SCARCE_QUEUE_MAX`].
const QUEUES_MAX: usize = 512 << 20;
const SCARCE_QUEUE_MAX: usize = 64 << 10;

/// Where a routed message comes from.
#[derive(Debug, Clone, Copy)]
pub(super) enum Origin {
    /// It is new, and follows the checkpoint in this slot.
    Live(Slot),
    /// It is from a replay that began at a checkpoint of this time.
    Replay(ReplayId, u64),
}

#[derive(Debug, Default)]
pub(super) struct Hub {
    sessions: Slab<Session>,
    ids: HashMap<ClientKey, SessionId>,
    router: Router<Options>,
    shares: Shares,
    /// The ACL of each policy that has one.
    acls: BTreeMap<PolicyId, Arc<Acl>>,
    /// The memory of all queues at the last [`compact`](Self::compact), plus what was queued since.
    queued_bytes: usize,
    /// Connections of sessions that are not persistent, and have overflowed their queues.
    overflowed: Vec<ConnectionId>,
    /// A buffer for the router's results.
    matches: Vec<(SessionId, Options)>,
}

impl Hub {
    /// Adds a disconnected session with its subscriptions.
    pub(super) fn insert(&mut self, session: Session) -> SessionId {
        let id = self.sessions.vacant_key();
        for (filter, options) in session.subscriptions.iter() {
            index(&mut self.router, &mut self.shares, (id, filter), *options);
        }
        self.ids.insert(session.key, id);
        self.sessions.insert(session)
    }

    /// Removes a disconnected session.
    pub(super) fn remove(&mut self, cx: &mut Context, id: SessionId) -> Session {
        let session = self.sessions.remove(id);
        self.ids.remove(&session.key);
        session.subscriptions.iter().for_each(|(filter, _)| self.unindex(cx, id, filter));
        session
    }

    pub(super) fn connect(&mut self, cx: &mut Context, id: SessionId, connection: ConnectionId) {
        self.sessions[id].presence = Presence::Connected(connection);
        self.review_shares(cx, id);
    }

    /// Marks a session as disconnected, and passes its jobs to other members.
    pub(super) fn disconnect(&mut self, cx: &mut Context, id: SessionId) {
        let session = &mut self.sessions[id];
        if session.connection().is_some() {
            cx.log
                .note_connection(cx.now.wall_ms, format_args!("client {:?} disconnected", session.client_id));
        }
        session.presence = Presence::Disconnected(cx.now);
        let removed = session.outbound.on_disconnected();
        self.review_shares(cx, id);
        self.reassign(cx, removed);
    }

    /// Drops and reports the QoS 0 messages that wait for an absent client, because its session leaves this listener.
    pub(super) fn abandon_qos0(&mut self, cx: &mut Context, id: SessionId) {
        let session = &mut self.sessions[id];
        if !session.outbound.keeps_qos0() {
            return;
        }
        let count = session.outbound.remove(|entry| entry.qos == QoS::Level0).len() as u64;
        if count > 0 {
            let cause = format_args!("{count} with QoS 0 were queued only in this listener's memory");
            cx.report(Incident::Lost(count), &session.client_id, cause);
        }
    }

    /// Returns whether a session may add a subscription.
    pub(super) fn has_room(&self, id: SessionId, filter: &TopicFilter) -> bool {
        self.sessions[id].subscriptions.has_room(filter)
            && if filter.is_shared() { self.shares.has_room(filter) } else { self.router.has_room(filter) }
    }

    /// Returns whether a subscription may be made now. New shared ones have a limited rate.
    pub(super) fn pace(&mut self, filter: &TopicFilter, now_ms: u64) -> bool {
        !filter.is_shared() || self.shares.pace(filter, now_ms)
    }

    pub(super) fn subscribe(
        &mut self,
        cx: &mut Context,
        id: SessionId,
        filter: &TopicFilter,
        options: Options,
    ) {
        self.sessions[id].subscriptions.insert(filter.clone(), options);
        index(&mut self.router, &mut self.shares, (id, filter), options);
        self.review_share(cx, filter);
    }

    /// Returns whether the subscription existed.
    pub(super) fn unsubscribe(&mut self, cx: &mut Context, id: SessionId, filter: &TopicFilter) -> bool {
        let existed = self.sessions[id].subscriptions.remove(filter);
        if existed {
            self.unindex(cx, id, filter);
        }
        existed
    }

    fn unindex(&mut self, cx: &mut Context, id: SessionId, filter: &TopicFilter) {
        if filter.is_shared() {
            self.shares.leave(filter, id);
            self.review_share(cx, filter);
        } else {
            self.router.remove(filter, id);
        }
    }

    fn review_shares(&mut self, cx: &mut Context, id: SessionId) {
        let filters = self.sessions[id].subscriptions.iter().map(|(filter, _)| filter);
        for filter in filters.filter(|filter| filter.is_shared()).cloned().collect::<Vec<_>>() {
            self.review_share(cx, &filter);
        }
    }

    fn review_share(&mut self, cx: &mut Context, filter: &TopicFilter) {
        self.shares.review(cx, filter, |member| self.sessions[member].connection().is_some());
    }

    pub(super) fn replay_wants(&mut self, replay: ReplayId, channel: &str) -> bool {
        if topic::is_reserved(channel) {
            return true;
        }
        self.router.find(channel, &mut self.matches);
        self.matches.iter().any(|(id, options)| {
            options.qos > QoS::Level0 && self.sessions[*id].outbound.slot_in(replay).is_some()
        })
    }

    /// Queues a message for every session that has subscribed to it. Returns one of them if all are connected and
    /// congested, so that the publisher should wait.
    pub(super) fn route(
        &mut self,
        cx: &mut Context,
        message: &Arc<Message>,
        origin: Origin,
    ) -> Option<SessionId> {
        let mut matches = std::mem::take(&mut self.matches);
        self.router.find(&message.topic, &mut matches);
        if let Some(recipient) = message.recipient {
            let id = self.find(recipient);
            matches.retain(|(other, _)| Some(*other) == id);
            if matches.is_empty() {
                // The message was queued for a subscription that has ended since.
                matches.extend(id.map(|id| (id, Options::PLAIN)));
            }
        }
        matches.retain(|(id, options)| {
            let session = &self.sessions[*id];
            let is_wanted = match origin {
                Origin::Live(_) => {
                    session.connection().is_some()
                        || options.qos.min(message.qos) > QoS::Level0
                        || session.outbound.keeps_qos0()
                }
                Origin::Replay(replay, checkpoint_ms) => {
                    session.outbound.slot_in(replay).is_some()
                        && options.qos.min(message.qos) > QoS::Level0
                        && !options.start.follows(message, checkpoint_ms)
                }
            };
            is_wanted
                && !(options.no_local && message.client.as_ref() == Some(&session.client_id))
                && self.allows(*id, Access::Read, &message.topic)
        });
        let cost = (message.size() / matches.len().max(1)).try_into().unwrap_or(u32::MAX);
        let (mut congested, mut has_taker) = (None, false);
        for group in matches.chunk_by(|a, b| a.0 == b.0) {
            let (id, options) = (group[0].0, || group.iter().map(|(_, options)| options));
            let slot = match origin {
                Origin::Live(slot) => slot,
                Origin::Replay(replay, _) => self.sessions[id].outbound.slot_in(replay).unwrap_or_default(),
            };
            let entry = Entry {
                message: message.clone(),
                source: Source::Routed(slot),
                qos: options().map(|options| options.qos).max().unwrap_or(QoS::Level0).min(message.qos),
                retain: message.retain
                    && (message.recipient.is_some() || options().any(|options| options.retain_as_published)),
                subscription_ids: options().filter_map(|options| options.id).collect(),
                cost,
            };
            let is_live = matches!(origin, Origin::Live(_));
            let is_queued = self.enqueue(cx, id, entry, is_live);
            // A replay cannot tell whether the client has had a further copy.
            if is_queued && is_live && self.sessions[id].gets_duplicates && message.recipient.is_none() {
                self.enqueue_duplicates(cx, message, group);
            }
            let session = &self.sessions[id];
            if session.connection().is_some() && session.outbound.queue().is_congested(cx.now.ms) {
                congested = Some(id);
            } else {
                has_taker |= session.connection().is_some() && session.outbound.queue().is_short();
            }
        }
        self.matches = matches;
        congested.filter(|_| !has_taker)
    }

    /// Queues a copy for each of one session's subscriptions, except for that with the highest QoS, which has its own.
    fn enqueue_duplicates(
        &mut self,
        cx: &mut Context,
        message: &Arc<Message>,
        matches: &[(SessionId, Options)],
    ) {
        let served = (0..matches.len()).max_by_key(|index| matches[*index].1.qos);
        for (index, (id, options)) in matches.iter().enumerate() {
            if Some(index) != served {
                self.enqueue(cx, *id, single_entry(message, Source::Duplicate, *options), true);
            }
        }
    }

    /// Queues a retained message, which has a date in ms since 1970, for a new subscription.
    pub(super) fn send_retained(
        &mut self,
        cx: &mut Context,
        id: SessionId,
        (message, date_ms): (&Arc<Message>, u64),
        options: Options,
    ) {
        if !self.allows(id, Access::Read, &message.topic) {
            return;
        }
        let entry = single_entry(message, Source::Retained, options);
        if let Some(entry) = self.sessions[id].outbound.screen_retained(entry, date_ms) {
            self.enqueue(cx, id, entry, true);
        }
    }

    /// Passes a job of a shared subscription to one of its connected members.
    pub(super) fn assign(
        &mut self,
        cx: &mut Context,
        filter: &TopicFilter,
        job: JobId,
        message: &Arc<Message>,
    ) {
        if message.recipient.is_some() || !topic::covers(topic::unshared(filter), &message.topic) {
            return cx.emit(Effect::AcknowledgeJob(job));
        }
        let (sessions, acls) = (&self.sessions, &self.acls);
        let load = |id: SessionId| {
            let session = &sessions[id];
            let acl = acls.get(&session.policy);
            let may_read = acl.is_none_or(|acl| acl.allows(session.client(), Access::Read, &message.topic));
            (may_read && session.connection().is_some()).then(|| session.outbound.queue().len())
        };
        let member = self.shares.assign(filter, job, load);
        match member.and_then(|id| Some((id, *self.sessions[id].subscriptions.get(filter)?))) {
            Some((id, options)) => {
                self.enqueue(cx, id, single_entry(message, Source::Job(job), options), true);
            }
            None if self.shares.is_running(filter) => {
                let topic = &*message.topic;
                cx.report(Incident::Lost(1), filter, format_args!("no member may read {topic:?}"));
                cx.emit(Effect::AcknowledgeJob(job));
            }
            None => cx.emit(Effect::ReturnJob(job)),
        }
    }

    fn reassign(&mut self, cx: &mut Context, entries: Vec<Entry>) {
        for entry in entries {
            if let Some((job, filter)) =
                job_of(&entry).and_then(|job| Some((job, self.shares.unassign(job)?)))
            {
                self.assign(cx, &filter, job, &entry.message);
            }
        }
    }

    pub(super) fn forget_job(&mut self, job: JobId) {
        self.shares.unassign(job);
    }

    /// Returns whether the entry is in the queue now.
    fn enqueue(&mut self, cx: &mut Context, id: SessionId, entry: Entry, is_live: bool) -> bool {
        let (limit, job) = (self.queue_limit(), job_of(&entry));
        self.queued_bytes += ENTRY_BYTES + entry.cost as usize;
        let session = &mut self.sessions[id];
        let offer = if is_live {
            session.outbound.offer_live(entry, limit, cx.now.ms)
        } else {
            session.outbound.offer(entry, limit, cx.now.ms)
        };
        match (offer, session.connection(), job) {
            (Offer::First, Some(connection), _) => cx.emit(Effect::Wake(connection)),
            (Offer::Overflow, _, Some(job)) => cx.emit(Effect::ReturnJob(job)),
            (Offer::Overflow, Some(connection), _)
                if !session.is_persistent() && !self.overflowed.contains(&connection) =>
            {
                session.outbound.report_overflow(cx, &session.client_id);
                self.overflowed.push(connection);
            }
            (Offer::Overflow, ..) => {
                cx.report(Incident::Lost(1), &session.client_id, format_args!("the client's queue is full"));
            }
            (Offer::OverQuota, ..) => {
                let cause =
                    format_args!("the client's queue has its max_queued_messages or max_queued_bytes");
                cx.report(Incident::Lost(1), &session.client_id, cause);
            }
            _ => {}
        }
        matches!(offer, Offer::First | Offer::Queued)
    }

    pub(super) fn next_overflowed(&mut self) -> Option<ConnectionId> {
        self.overflowed.pop()
    }

    pub(super) const fn queue_limit(&self) -> usize {
        if self.queued_bytes > QUEUES_MAX { SCARCE_QUEUE_MAX } else { QUEUE_MAX }
    }

    /// Frees unused capacity, and updates the gauges.
    pub(super) fn compact(&mut self, cx: &mut Context) {
        self.queued_bytes = self.sessions.iter_mut().map(|(_, session)| session.outbound.compact()).sum();
        cx.stats.queued_bytes = self.queued_bytes as u64;
        cx.stats.subscriptions =
            self.sessions().map(|(_, session)| session.subscriptions.iter().len() as u64).sum();
    }

    pub(super) fn set_acl(&mut self, cx: &mut Context, policy: PolicyId, acl: Arc<Acl>) {
        self.acls.insert(policy, acl);
        for id in self.select(|session| session.policy == policy) {
            self.apply_acl(cx, id);
        }
    }

    /// Drops the waiting messages that a session may no longer read, and a will that it may no longer write.
    pub(super) fn apply_acl(&mut self, cx: &mut Context, id: SessionId) {
        let Some(acl) = self.acls.get(&self.sessions[id].policy) else { return };
        let Session { client_id, key, login, will, outbound, presence, .. } = &mut self.sessions[id];
        let client = crate::auth::Client { id: client_id, user: login.user() };
        if will.take_if(|will| !acl.allows(client, Access::Write, &will.packet.topic_name)).is_some() {
            cx.save(Key::Will(*key));
        }
        // Its held messages are checked again by the next replay.
        outbound.leave_replay();
        let denied = outbound.remove(|entry| !acl.allows(client, Access::Read, &entry.message.topic));
        if let Presence::Connected(connection) = presence {
            cx.emit(Effect::Wake(*connection));
        }
        self.reassign(cx, denied);
    }

    pub(super) fn allows(&self, id: SessionId, access: Access, topic: &str) -> bool {
        self.acls
            .get(&self.sessions[id].policy)
            .is_none_or(|acl| acl.allows(self.sessions[id].client(), access, topic))
    }

    /// Returns the source of a client's message, if that is retained and an ACL applies to the client.
    pub(super) fn retain_source(&self, id: SessionId, packet: &Publish) -> Option<RetainSource> {
        let session = &self.sessions[id];
        let has_source = packet.retain && self.acls.contains_key(&session.policy);
        has_source.then(|| RetainSource::of(session.client()))
    }

    /// Returns whether the client that published a retained message may still write it, through any endpoint.
    pub(super) fn allows_source(&self, message: &Message) -> bool {
        let Some(source) = &message.source else { return true };
        self.acls.is_empty()
            || self.acls.values().any(|acl| acl.allows(source.client(), Access::Write, &message.topic))
    }

    pub(super) fn allows_filter(&self, id: SessionId, filter: &str) -> bool {
        self.acls
            .get(&self.sessions[id].policy)
            .is_none_or(|acl| acl.allows_filter(self.sessions[id].client(), filter))
    }

    /// Returns whether a publisher that waits for a session should go on waiting.
    pub(super) fn is_draining(&self, id: SessionId, now_ms: u64) -> bool {
        let session = self.sessions.get(id).filter(|session| session.connection().is_some());
        session.is_some_and(|session| session.outbound.queue().is_draining(now_ms))
    }

    pub(super) fn find(&self, key: ClientKey) -> Option<SessionId> {
        self.ids.get(&key).copied()
    }

    pub(super) fn select(&self, is_selected: impl Fn(&Session) -> bool) -> Vec<SessionId> {
        self.sessions().filter(|(_, session)| is_selected(session)).map(|(id, _)| id).collect()
    }

    pub(super) fn get(&self, id: SessionId) -> Option<&Session> {
        self.sessions.get(id)
    }

    pub(super) fn sessions(&self) -> impl Iterator<Item = (SessionId, &Session)> {
        self.sessions.iter()
    }

    pub(super) fn len(&self) -> usize {
        self.sessions.len()
    }

    pub(super) const fn shares(&self) -> &Shares {
        &self.shares
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sessions.is_empty() && self.router.is_empty() && self.shares.filters().next().is_none()
    }
}

impl std::ops::Index<SessionId> for Hub {
    type Output = Session;

    fn index(&self, id: SessionId) -> &Session {
        &self.sessions[id]
    }
}

/// A session's subscriptions and presence must be changed through the hub's methods instead.
impl std::ops::IndexMut<SessionId> for Hub {
    fn index_mut(&mut self, id: SessionId) -> &mut Session {
        &mut self.sessions[id]
    }
}

fn index(
    router: &mut Router<Options>,
    shares: &mut Shares,
    (id, filter): (SessionId, &TopicFilter),
    options: Options,
) {
    if filter.is_shared() {
        shares.join(filter, id, options.start.wall_ms);
    } else {
        router.insert(filter, id, options);
    }
}

/// Returns the entry for a message that one subscription has matched.
fn single_entry(message: &Arc<Message>, source: Source, options: Options) -> Entry {
    let is_retained = source == Source::Retained;
    Entry {
        message: message.clone(),
        source,
        qos: options.qos.min(message.qos),
        retain: is_retained || (message.retain && options.retain_as_published),
        subscription_ids: options.id.into_iter().collect(),
        cost: if is_retained { 0 } else { message.size().try_into().unwrap_or(u32::MAX) },
    }
}
