//! The lifecycle of sessions across listeners: who owns one, where it continues, and when its will is due.
//!
//! The listener that a client last connected to owns its session, and writes its record. There is no arbiter: of
//! two listeners that both hold a session, the one with the lower [`Owner`] gives it up when it hears of the other.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use mqtt_proto::v5::{Connect, DisconnectReasonCode, Publish};
use mqtt_proto::{QoS, TopicFilter};
use prost::Message as _;

use super::checkpoints::{Checkpoint, Checkpoints};
use super::context::{Context, Effect, Incident, ShareChange, Ticket};
use super::directory::{Directory, Written};
use super::holds::{Hold, Needs};
use super::hub::{Hub, Origin};
use super::ids::{ConnectionId, SessionId};
use super::late_wills;
use super::progress::{ReplayId, SessionPosition};
use super::retained::Retained;
use super::retries::Retries;
use super::session::{Options, Session, Will};
use crate::auth::{Access, Login, PolicyId, RetainSource};
use crate::codec::Fault;
use crate::message::Message;
use crate::record::{CheckpointRecord, Claim, ClientKey, Key, Owner, Run, SessionRecord, WillRecord};
use crate::topic;

/// Maximum number of claims that wait for the mesh. Without its claim, a client id can stay connected twice.
const CLAIMS_MAX: usize = 16_384;

/// Number of deletions, in addition to one per session, after which idle records are written again. The mesh's
/// latest values have room for several times as many tombstones.
const REFRESH_DELETIONS: usize = 16_384;

/// Number of checkpoints after the last message, by when the floor has passed it.
const SETTLING_CHECKPOINTS: u8 = 3;

/// No session needs a QoS 0 message again, so the floor passes such messages only when they have this many bytes, or it
/// is this old. That limits what a replay reads in vain, and spares a quiet broker's disk.
const UNCOVERED_BYTES_MAX: usize = 1 << 20;
const UNCOVERED_AGE_MAX_MS: u64 = 15 * 60_000;

/// Maximum number of replays from one checkpoint that have yet to deliver their first message. Each surveys every stream, so
/// the clients that return together after a restart are served sooner by a few large replays than by many small ones.
const SURVEYS_MAX: usize = 2;

pub(super) const TAKEN_OVER: Fault =
    Fault::new(DisconnectReasonCode::SessionTakenOver, "another connection uses this client id");

/// A replay that the driver should run.
#[derive(Debug)]
pub(crate) struct Replay {
    pub(crate) id: ReplayId,
    pub(crate) from: Arc<Checkpoint>,
    /// Whether its sessions have just been adopted, perhaps because their listener has failed.
    pub(crate) is_first: bool,
    sessions: Vec<SessionId>,
}

/// A will to publish.
#[derive(Debug)]
pub(super) struct DueWill {
    pub(super) packet: Publish,
    /// `None` if it was the client of another listener.
    pub(super) client: Option<ClientKey>,
    pub(super) source: Option<RetainSource>,
}

#[derive(Debug)]
pub(super) struct Sessions {
    run: Run,
    hub: Hub,
    directory: Directory,
    checkpoints: Checkpoints,
    claims: VecDeque<Claim>,
    due_wills: VecDeque<DueWill>,
    /// Whether this listener has had a persistent session, and so must keep its floor in the mesh.
    has_floor: bool,
    has_seen_persistent: bool,
    checkpoints_due: u8,
    /// The bytes of the messages since the last checkpoint.
    uncovered_bytes: usize,
    last_replay: ReplayId,
    /// The replays that have yet to deliver their first message, with their checkpoints.
    surveys: Vec<(ReplayId, Arc<Checkpoint>)>,
    /// The number of records that any listener has deleted since the last [`refresh`](Self::refresh).
    deletions: usize,
}

impl Sessions {
    pub(super) fn new(run: Run, checkpoint: CheckpointRecord) -> Self {
        Self {
            run,
            hub: Hub::default(),
            directory: Directory::new(run),
            checkpoints: Checkpoints::new(run, checkpoint),
            claims: VecDeque::new(),
            due_wills: VecDeque::new(),
            has_floor: false,
            has_seen_persistent: false,
            checkpoints_due: SETTLING_CHECKPOINTS,
            uncovered_bytes: 0,
            last_replay: 0,
            surveys: Vec::new(),
            deletions: 0,
        }
    }

    /// Gives a connection its session, which must not be connected. Returns whether the session existed.
    pub(super) fn connect(
        &mut self,
        cx: &mut Context,
        connection: ConnectionId,
        connect: Connect,
        (policy, login): (PolicyId, Login),
    ) -> (SessionId, bool) {
        let Connect { client_id, clean_start, properties, last_will, .. } = connect;
        let key = ClientKey::of(&client_id);
        let expiry_s = properties.session_expiry_interval.unwrap_or(0);
        let local = self.hub.find(key);
        let known = [Key::Session(key), Key::Will(key)].map(|key| self.directory.owner(key));
        let previous = known.into_iter().chain([local.map(|id| self.hub[id].owner)]).flatten().max();
        let generation = previous.map_or(0, |owner| owner.generation.saturating_add(1)).max(cx.now.wall_ms);
        let owner = Owner { generation, run: self.run };

        let (id, is_present) = match local {
            Some(id) if !clean_start && !self.hub[id].is_away_for(self.hub[id].expiry_s, cx.now) => {
                (id, true)
            }
            _ => {
                if let Some(id) = local {
                    self.end(cx, id);
                }
                let mut session = Session::new(client_id, owner, expiry_s, cx.now);
                let is_present = self.adopt(cx, &mut session, clean_start);
                (self.hub.insert(session), is_present)
            }
        };
        let session = &mut self.hub[id];
        let has_other_rights = session.login.user() != login.user() || session.policy != policy;
        session.login = login;
        session.policy = policy;
        let had_will = session.will.take().is_some() | self.directory.forget(Key::Will(key));
        session.owner = owner;
        session.expiry_s = expiry_s;
        self.hub[id].will = last_will.and_then(|will| self.accept_will(cx, id, will));
        if had_will || self.hub[id].will.is_some() {
            cx.save(Key::Will(key));
        }
        self.hub.connect(cx, id, connection);
        if has_other_rights {
            self.hub.apply_acl(cx, id);
        }
        self.save(cx, id);
        if !self.hub[id].is_recorded && self.directory.has_live_listeners() && self.claims.len() < CLAIMS_MAX
        {
            self.claims.push_back(Claim { client_id: self.hub[id].client_id.to_string(), owner });
            cx.ticket();
        }
        (id, is_present)
    }

    /// Continues the client's session of another listener, or deletes it. Returns whether it continues.
    fn adopt(&mut self, cx: &mut Context, session: &mut Session, clean_start: bool) -> bool {
        if self.directory.contains(session.record_key()) {
            cx.save(session.record_key());
        }
        let record = self.directory.take_session(session.key, cx.now);
        if clean_start {
            return false;
        }
        let Some(record) = record else { return false };
        let pin = self.checkpoints.adopt(cx, self.directory.checkpoint_of(&record));
        session.retries = Retries::adopted(pin.clone(), cx.now.ms);
        session.restore(record, pin, cx.now.ms);
        cx.stats.adopted += 1;
        true
    }

    /// Adds a disconnected session that continues from `checkpoint`.
    pub(super) fn import(
        &mut self,
        cx: &mut Context,
        client_id: &str,
        record: SessionRecord,
        checkpoint: CheckpointRecord,
    ) -> SessionId {
        let owner = Owner { generation: cx.now.wall_ms, run: self.run };
        let mut session = Session::new(client_id.into(), owner, record.expiry_s, cx.now);
        session.restore(record, self.checkpoints.adopt(cx, checkpoint), cx.now.ms);
        let id = self.hub.insert(session);
        self.save(cx, id);
        id
    }

    /// Prepares for sessions that are about to be imported, and returns a checkpoint for them.
    pub(super) fn expect_persistent(&mut self) -> CheckpointRecord {
        self.has_seen_persistent = true;
        self.checkpoints.floor().record().clone()
    }

    /// Returns the wall time at which a session's client has disconnected, here or at another listener.
    pub(super) fn left_ms(&self, client: ClientKey, now: super::Now) -> Option<u64> {
        match self.hub.find(client) {
            Some(id) => self.hub[id].disconnected().map(|time| time.wall_ms),
            None if self.directory.is_connected(client) => Some(now.wall_ms),
            None => self.directory.left_ms(client),
        }
    }

    pub(super) fn knows(&self, client: ClientKey) -> bool {
        self.hub.find(client).is_some() || self.directory.contains(Key::Session(client))
    }

    fn accept_will(
        &self,
        cx: &mut Context,
        id: SessionId,
        will: mqtt_proto::v5::LastWill,
    ) -> Option<Box<Will>> {
        if !self.hub.allows(id, Access::Write, &will.topic_name) {
            let topic = &*will.topic_name;
            cx.report(
                Incident::Rejected,
                &self.hub[id].client_id,
                format_args!("the ACL denies its will on {topic:?}"),
            );
            return None;
        }
        Some(Box::new(Will::from(will)))
    }

    /// Has a session's record written or deleted, as needed. Returns the ticket of that write.
    pub(super) fn save(&mut self, cx: &mut Context, id: SessionId) -> Ticket {
        let session = &mut self.hub[id];
        if session.is_persistent() && !std::mem::replace(&mut self.has_floor, true) {
            self.has_seen_persistent = true;
            cx.save(Key::Floor(self.run));
        }
        let needs_record = session.needs_record();
        let was_recorded = std::mem::replace(&mut session.is_recorded, needs_record);
        if was_recorded || needs_record { cx.save(session.record_key()) } else { 0 }
    }

    /// Handles the end of a session's connection.
    pub(super) fn disconnect(&mut self, cx: &mut Context, id: SessionId) {
        self.hub.disconnect(cx, id);
        self.save(cx, id);
        self.check_away(cx, id);
    }

    /// Publishes the will of a disconnected session, or ends the session, if its time has come.
    fn check_away(&mut self, cx: &mut Context, id: SessionId) {
        let session = &self.hub[id];
        if session.is_away_for(session.expiry_s, cx.now) || !session.is_persistent() {
            cx.traffic.sessions_expired += u64::from(session.expiry_s > 0);
            self.end(cx, id);
        } else if session.will.as_ref().is_some_and(|will| session.is_away_for(will.delay_s, cx.now)) {
            let will = self.take_will(cx, id);
            self.due_wills.extend(will);
        }
    }

    pub(super) fn take_will(&mut self, cx: &mut Context, id: SessionId) -> Option<DueWill> {
        let will = self.hub[id].will.take()?;
        let client = self.hub[id].key;
        cx.save(Key::Will(client));
        let source = self.hub.retain_source(id, &will.packet);
        Some(DueWill { packet: will.packet, client: Some(client), source })
    }

    fn end(&mut self, cx: &mut Context, id: SessionId) {
        let will = self.take_will(cx, id);
        self.due_wills.extend(will);
        let session = self.hub.remove(cx, id);
        if session.is_recorded {
            cx.save(session.record_key());
        }
        for (filter, _) in session.subscriptions.iter() {
            self.reset_if_unused(cx, filter);
        }
    }

    /// Adds or changes a subscription.
    pub(super) fn subscribe(
        &mut self,
        cx: &mut Context,
        id: SessionId,
        filter: &TopicFilter,
        mut options: Options,
    ) {
        if filter.is_shared() {
            self.reset_if_unused(cx, filter);
            let others = self.directory.shares().filter(|(other, _)| *other == &**filter);
            options.start.wall_ms =
                others.map(|(_, since_ms)| since_ms).fold(options.start.wall_ms, u64::min);
        }
        self.hub.subscribe(cx, id, filter, options);
    }

    /// Returns whether the subscription existed.
    pub(super) fn unsubscribe(&mut self, cx: &mut Context, id: SessionId, filter: &TopicFilter) -> bool {
        let existed = self.hub.unsubscribe(cx, id, filter);
        if existed {
            self.reset_if_unused(cx, filter);
        }
        existed
    }

    /// A shared subscription ends with its last session (MQTT 5 section 4.8.2), unlike a consumer group.
    fn reset_if_unused(&self, cx: &mut Context, filter: &TopicFilter) {
        let is_used = || {
            self.hub.shares().contains(filter) || self.directory.shares().any(|(other, _)| other == &**filter)
        };
        if filter.is_shared() && !is_used() {
            cx.emit(Effect::Share(filter.clone(), ShareChange::Reset));
        }
    }

    /// Returns whether a shared subscription at any listener matches a topic.
    pub(super) fn is_shared(&self, topic: &str) -> bool {
        let remote = self.directory.shares().filter_map(|(filter, _)| filter.splitn(3, '/').nth(2));
        self.hub
            .shares()
            .filters()
            .map(topic::unshared)
            .chain(remote)
            .any(|filter| topic::covers(filter, topic))
    }

    /// Handles a record from the mesh. Returns a connection that must be closed for it.
    pub(super) fn on_record(&mut self, cx: &mut Context, written: Written) -> Option<(ConnectionId, Fault)> {
        let key = written.key;
        let mut closing = None;
        self.count_deletions(written.value.is_empty());
        match key {
            Key::Session(client) if let Some(id) = self.hub.find(client) => {
                let owner = SessionRecord::decode(written.value.clone()).ok().map(|record| record.owner);
                let owner = if written.value.is_empty() { None } else { owner };
                match owner {
                    Some(owner) if owner.run == self.run && self.is_current(&written) => return None,
                    Some(owner) if owner > self.hub[id].owner => closing = self.give_up(cx, id),
                    // The write is outdated, so this listener's state replaces it.
                    Some(_) => {
                        cx.save(key);
                        return None;
                    }
                    None => {
                        self.save(cx, id);
                        return None;
                    }
                }
            }
            Key::Will(client) if let Some(id) = self.hub.find(client) => {
                let session = &mut self.hub[id];
                let will = if written.value.is_empty() {
                    None
                } else {
                    WillRecord::decode(written.value.clone()).ok()
                };
                match will {
                    Some(will) if will.owner == session.owner && will.packet.is_empty() => {
                        // The mesh believes the client gone, so it must connect and announce itself again.
                        let text = "another listener has published the will during a partition";
                        let fault = Fault::new(DisconnectReasonCode::AdministrativeAction, text);
                        cx.save(key);
                        return session
                            .will
                            .take()
                            .and(session.connection())
                            .map(|connection| (connection, fault));
                    }
                    Some(will) if will.owner.run == self.run => return None,
                    Some(will) if will.owner > session.owner => {}
                    None if session.will.is_none() => {}
                    _ => {
                        cx.save(key);
                        return None;
                    }
                }
            }
            Key::Pin(run, _) | Key::Floor(run) | Key::Listener(run)
                if run == self.run && (written.value.is_empty() || !self.is_current(&written)) =>
            {
                cx.save(key);
                return None;
            }
            _ => {}
        }
        self.directory.apply(cx, written);
        self.has_seen_persistent |= self.directory.has_sessions();
        closing
    }

    /// Returns whether a record of this run is up to date. Another listener may have refreshed an old version.
    fn is_current(&self, Written { key, value, .. }: &Written) -> bool {
        matches!(key, Key::Listener(_)) || self.record(*key).is_none_or(|current| current == *value)
    }

    pub(super) fn count_deletions(&mut self, is_deletion: bool) {
        self.deletions += usize::from(is_deletion);
    }

    /// Writes idle records again after many deletions. Each deleted key leaves a tombstone, and the mesh evicts the
    /// values that have been unchanged for longest.
    pub(super) fn refresh(&mut self, cx: &mut Context) {
        if self.deletions < REFRESH_DELETIONS + self.hub.len() {
            return;
        }
        self.deletions = 0;
        for (_, session) in self.hub.sessions() {
            if session.is_recorded {
                cx.save(session.record_key());
            }
            if session.will.is_some() {
                cx.save(Key::Will(session.key));
            }
        }
        if self.has_floor {
            cx.save(Key::Floor(self.run));
        }
        self.checkpoints.save_pins(cx);
        self.directory.refresh(cx);
    }

    /// Returns the newest floor of any run, and keeps this listener's floor in the mesh for the next one.
    pub(super) fn inherit_floor(&mut self) -> Option<CheckpointRecord> {
        if !self.directory.has_sessions() {
            return None;
        }
        let floor = self.directory.newest_floor()?;
        self.has_floor = true;
        Some(floor.clone())
    }

    /// Handles the claim of a client id by another listener. Returns a connection that must be closed for it.
    pub(super) fn on_claim(&mut self, cx: &mut Context, claim: &Claim) -> Option<(ConnectionId, Fault)> {
        let id =
            self.hub.find(ClientKey::of(&claim.client_id)).filter(|id| self.hub[*id].owner < claim.owner)?;
        if self.hub[id].is_recorded {
            cx.save(self.hub[id].record_key());
        }
        self.give_up(cx, id)
    }

    /// Drops a session that another listener owns now. The will is not published, since the client is connected.
    fn give_up(&mut self, cx: &mut Context, id: SessionId) -> Option<(ConnectionId, Fault)> {
        let connection = self.hub[id].connection();
        self.take_will(cx, id);
        self.hub.disconnect(cx, id);
        self.hub.abandon_qos0(cx, id);
        self.hub.remove(cx, id);
        connection.map(|connection| (connection, TAKEN_OVER))
    }

    /// Returns the value to write for a key other than this listener's own record: empty to delete the record, or
    /// `None` to leave it to its owner.
    pub(super) fn record(&self, key: Key) -> Option<Vec<u8>> {
        let session = |client| self.hub.find(client).map(|id| &self.hub[id]);
        let own = match key {
            Key::Session(client) => session(client)
                .filter(|session| session.is_recorded)
                .map(|session| session.record(&self.checkpoints).encode_to_vec()),
            Key::Will(client) => session(client)
                .and_then(Session::will_record)
                .or_else(|| self.directory.published_will(key).cloned())
                .map(|will| will.encode_to_vec()),
            Key::Pin(run, index) if run == self.run => {
                self.checkpoints.pinned(index).map(|pin| pin.record().encode_to_vec())
            }
            Key::Floor(run) if run == self.run => Some(self.checkpoints.floor().record().encode_to_vec()),
            Key::Pin(..) | Key::Floor(_) | Key::Listener(_) => None,
        };
        own.or_else(|| self.directory.value(key))
    }

    /// Routes a new message. Returns a subscriber that its publisher should wait for.
    pub(super) fn route(&mut self, cx: &mut Context, message: &Arc<Message>) -> Option<SessionId> {
        if message.id.is_some() {
            self.uncovered_bytes += message.size();
            if message.qos > QoS::Level0
                || self.uncovered_bytes > UNCOVERED_BYTES_MAX
                || cx.now.ms > self.checkpoints.floor().taken_ms() + UNCOVERED_AGE_MAX_MS
            {
                self.checkpoints_due = SETTLING_CHECKPOINTS;
            }
        }
        self.hub.route(cx, message, Origin::Live(self.checkpoints.slot()))
    }

    pub(super) const fn on_rebase(&mut self) {
        self.checkpoints_due = SETTLING_CHECKPOINTS;
    }

    /// Advances all sessions. If messages have been routed, first takes a checkpoint from `cursor`, which is `age_ms` old.
    pub(super) fn checkpoint(&mut self, cx: &mut Context, age_ms: u64, cursor: impl FnOnce() -> Bytes) {
        if self.checkpoints_due > 0 {
            self.checkpoints_due -= 1;
            self.uncovered_bytes = 0;
            let record =
                CheckpointRecord { cursor: cursor(), wall_ms: cx.now.wall_ms.saturating_sub(age_ms) };
            self.checkpoints.push(record, cx.now.ms.saturating_sub(age_ms));
            if self.has_floor {
                cx.save(Key::Floor(self.run));
            }
        }
        self.advance(cx);
    }

    /// Saves what the sessions have acknowledged.
    pub(super) fn advance(&mut self, cx: &mut Context) {
        for id in self.hub.select(Session::is_persistent) {
            self.hub[id].retries.expire(cx.now.ms);
            if self.hub[id].outbound.advance(cx, &mut self.checkpoints) {
                self.save(cx, id);
            }
        }
    }

    /// Returns what the sessions of all listeners need from a store, or `None` while some are unknown.
    pub(super) fn needs(&self, cx: &Context) -> Option<Needs> {
        let mut needs = Needs { holds: BTreeSet::new(), floor_ms: self.checkpoints.floor().record().wall_ms };
        for (_, session) in self.hub.sessions() {
            let Some(progress) = session.outbound.progress().filter(|progress| progress.is_lagging()) else {
                continue;
            };
            let since_ms = progress.checkpoint(&self.checkpoints).record().wall_ms;
            let queued = session
                .subscriptions
                .iter()
                .filter(|(filter, it)| it.qos > QoS::Level0 && !filter.is_shared());
            needs.holds.extend(queued.map(|(filter, _)| Hold { since_ms, filter: (**filter).into() }));
        }
        self.directory.add_needs(&mut needs, cx.now)?;
        Some(needs)
    }

    /// Starts one replay for all connected sessions that are behind the same checkpoint.
    pub(super) fn begin_replay(&mut self, cx: &mut Context) -> Option<Replay> {
        let mut sessions =
            self.hub.select(|session| session.connection().is_some() && session.outbound.wants_replay());
        let checkpoint =
            |id: SessionId| Some(self.hub[id].outbound.progress()?.checkpoint(&self.checkpoints));
        let surveys_from = |from| self.surveys.iter().filter(|(_, other)| Arc::ptr_eq(other, from)).count();
        sessions.retain(|id| checkpoint(*id).is_some_and(|from| surveys_from(from) < SURVEYS_MAX));
        // Rotate, so that a session that keeps falling behind cannot starve the others.
        let first = *sessions.get(self.last_replay as usize % sessions.len().max(1))?;
        let from = checkpoint(first)?.clone();
        sessions.retain(|id| checkpoint(*id).is_some_and(|other| Arc::ptr_eq(other, &from)));
        let is_first =
            sessions.iter().any(|id| self.hub[*id].outbound.progress().is_some_and(SessionPosition::is_new));
        self.last_replay += 1;
        cx.stats.replays += 1;
        for id in &sessions {
            self.hub[*id].outbound.begin_replay(self.last_replay);
        }
        self.surveys.push((self.last_replay, from.clone()));
        Some(Replay { id: self.last_replay, from, is_first, sessions })
    }

    /// Lets another replay from the same checkpoint begin.
    pub(super) fn end_survey(&mut self, cx: &mut Context, replay: &Replay) {
        if let Some(index) = self.surveys.iter().position(|(id, _)| *id == replay.id) {
            self.surveys.swap_remove(index);
            cx.emit(Effect::Replay);
        }
    }

    /// Returns whether any session of a replay has room for more messages, or `None` if all have left it.
    pub(super) fn replay_has_room(&self, replay: &Replay) -> Option<bool> {
        self.members_of(replay).map(|id| self.hub[id].outbound.queue().is_short()).max()
    }

    /// Lets the retained messages of a replay's sessions go ahead of what it still lacks.
    pub(super) fn stall_replay(&mut self, cx: &mut Context, replay: &Replay) {
        for id in self.members_of(replay).collect::<Vec<_>>() {
            let session = &mut self.hub[id];
            session.outbound.stall_replay(cx.now.ms);
            if let Some(connection) = session.connection() {
                cx.emit(Effect::Wake(connection));
            }
        }
    }

    /// Ends a replay. Unless it is complete, its sessions need another one.
    pub(super) fn end_replay(&mut self, cx: &mut Context, replay: &Replay, is_complete: bool) {
        self.end_survey(cx, replay);
        for id in self.members_of(replay).collect::<Vec<_>>() {
            let limit = self.hub.queue_limit();
            let session = &mut self.hub[id];
            if is_complete {
                session.outbound.finish_replay(limit, cx.now.ms);
            } else {
                session.outbound.leave_replay();
            }
            if let Some(connection) = session.connection() {
                cx.emit(Effect::Wake(connection));
            }
        }
        // The sessions' pins can be freed only at a checkpoint.
        self.checkpoints_due = SETTLING_CHECKPOINTS;
    }

    fn members_of<'a>(&'a self, replay: &'a Replay) -> impl Iterator<Item = SessionId> {
        let is_member =
            |id: &SessionId| self.hub.get(*id).is_some_and(|it| it.outbound.slot_in(replay.id).is_some());
        replay.sessions.iter().copied().filter(is_member)
    }

    /// Handles the wills and the sessions whose time has come.
    pub(super) fn expire(&mut self, cx: &mut Context) {
        for id in self.hub.select(|session| session.connection().is_none()) {
            self.check_away(cx, id);
        }
    }

    /// Does what is left of stopped listeners.
    pub(super) fn clean_up(&mut self, cx: &mut Context, retained: &Retained) {
        let wills = self.directory.clean_up(cx);
        if wills.is_empty() {
            return;
        }
        let will_of = |(_, session): (_, &Session)| {
            Some((session.will.as_ref()?.packet.clone(), session.owner.generation))
        };
        let current = self.hub.sessions().filter_map(will_of).chain(self.directory.wills());
        let packets = late_wills::select(wills, current, retained);
        self.due_wills.extend(packets.into_iter().map(|packet| DueWill {
            packet,
            client: None,
            source: None,
        }));
    }

    pub(super) fn next_will(&mut self) -> Option<DueWill> {
        self.due_wills.pop_front()
    }

    pub(super) const fn claims(&mut self) -> &mut VecDeque<Claim> {
        &mut self.claims
    }

    /// Returns whether any listener has had a persistent session since this one started.
    pub(super) const fn has_seen_persistent(&self) -> bool {
        self.has_seen_persistent
    }

    pub(super) const fn hub(&self) -> &Hub {
        &self.hub
    }

    pub(super) const fn hub_mut(&mut self) -> &mut Hub {
        &mut self.hub
    }

    pub(super) const fn directory(&mut self) -> &mut Directory {
        &mut self.directory
    }
}
