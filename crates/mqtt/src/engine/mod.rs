//! The broker as a state machine, without I/O, clocks or randomness.
//!
//! The driver passes in the bytes of connections, the messages and records of the mesh, and the time. It takes out
//! the bytes to send, and [`Effect`]s. The engine calls the mesh only to publish, through an [`Uplink`].
//!
//! ```text
//!  Connections ─► Request ─► Publisher ─► Uplink
//!                    │           │
//!                    └─► Sessions ─► Hub ─► Session ─► Outbound ─► Queue, Flights, Progress
//!                           └─► Directory, Checkpoints
//! ```

mod context;
mod copies;
mod ids;

mod connection;
mod connections;
mod handshake;
mod requests;

mod batches;
mod bridges;
mod import;

mod log;
mod publisher;
mod retained;
mod status;
mod sys;

mod hub;
mod router;
mod session;
mod shares;

mod due_retained;
mod flights;
mod outbound;
mod progress;
mod queue;
mod queue_quota;

mod checkpoints;
mod directory;
mod holds;
mod late_wills;
mod retries;
mod search;
mod sessions;

use std::sync::Arc;

use bytes::Bytes;
use mqtt_proto::TopicFilter;
use mqtt_proto::v5::{ConnectReasonCode, DisconnectReasonCode};

use self::batches::Batches;
use self::bridges::Bridges;
use self::connection::Phase;
use self::connections::Connections;
use self::context::{Context, Incident};
pub(crate) use self::context::{Effect, JobId, Now, ShareChange, Ticket};
pub(crate) use self::directory::{Liveness, Written};
use self::handshake::Opening;
pub(crate) use self::holds::{Hold, HoldIndex, Needs};
use self::hub::Origin;
pub(crate) use self::ids::{ConnectionId, SessionId};
pub(crate) use self::import::Audience;
use self::import::Import;
pub(crate) use self::log::LogTopics;
use self::progress::ReplayId;
use self::publisher::Publisher;
pub(crate) use self::publisher::{Accepted, MessageRules, Placement, Rejection, Uplink};
use self::requests::{Outcome, Request};
pub(crate) use self::search::Search;
pub(crate) use self::sessions::Replay;
use self::sessions::{Sessions, TAKEN_OVER};
use self::status::Status;
use crate::auth::{Acl, Login, PolicyId};
use crate::codec::{Fault, Frame, Version};
use crate::limits::Limits;
use crate::message::Message;
use crate::record::{CheckpointRecord, Claim, ClientKey, ListenerRecord, Run};
use crate::stats::BrokerStats;

/// The settings of an [`Engine`].
#[derive(Debug)]
pub(crate) struct Setup {
    pub(crate) run: Run,
    pub(crate) listener: ListenerRecord,
    pub(crate) checkpoint: CheckpointRecord,
    /// Maximum number of sessions, connected or not.
    pub(crate) sessions_max: usize,
    pub(crate) packet_max: usize,
    pub(crate) rules: MessageRules,
    /// The interval between updates of `$SYS`, or 0 for none.
    pub(crate) sys_interval_ms: u64,
}

/// What a connection's task does after [`Engine::receive`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Flow {
    Read,
    /// Read nothing, and call `receive` without bytes after a delay or when woken.
    Pause,
    /// Check these credentials, and call [`Engine::authenticate`].
    Authenticate {
        user: Option<Arc<str>>,
        password: Option<Bytes>,
    },
}

#[derive(Debug)]
pub(crate) struct Engine<U> {
    cx: Context,
    connections: Connections,
    sessions: Sessions,
    publisher: Publisher<U>,
    run: Run,
    status: Status,
    sessions_max: usize,
    packet_max: usize,
}

/// Connections.
impl<U: Uplink> Engine<U> {
    pub(crate) fn new(
        Setup { run, listener, checkpoint, sessions_max, packet_max, rules, sys_interval_ms }: Setup,
        uplink: U,
    ) -> Self {
        Self {
            cx: Context::default(),
            connections: Connections::default(),
            publisher: Publisher::new(uplink, rules, checkpoint.wall_ms),
            sessions: Sessions::new(run, checkpoint),
            run,
            status: Status::new(run, listener, sys_interval_ms),
            sessions_max,
            packet_max,
        }
    }

    pub(crate) const fn set_time(&mut self, now: Now) {
        self.cx.now = now;
    }

    pub(crate) const fn set_log_topics(&mut self, topics: LogTopics) {
        self.cx.log.topics = topics;
    }

    /// Completes the work that the last calls have left, and passes on their effects.
    pub(crate) fn flush(&mut self, mut execute: impl FnMut(Effect)) {
        self.publisher.publish_wills(&mut self.cx, &mut self.sessions);
        // A line that these or the following steps cause waits for the next call.
        for message in self.cx.log.take_messages() {
            self.sessions.route(&mut self.cx, &Arc::new(message));
        }
        while let Some(id) = self.sessions.hub_mut().next_overflowed() {
            self.dismiss(id, Fault::new(DisconnectReasonCode::QuotaExceeded, "the client reads too slowly"));
            self.publisher.publish_wills(&mut self.cx, &mut self.sessions);
        }
        for effect in self.cx.drain_effects() {
            if let Effect::AcknowledgeJob(job) | Effect::ReturnJob(job) = effect {
                self.sessions.hub_mut().forget_job(job);
            }
            execute(effect);
        }
    }

    pub(crate) fn open(&mut self, address: &str, policy: PolicyId, limits: Arc<Limits>) -> ConnectionId {
        let id = self.connections.open(&mut self.cx, address, policy, limits);
        if self.status.record().is_stopped {
            self.connections.close(&mut self.cx, id);
        }
        id
    }

    /// Replaces the address of a load balancer with that of its client.
    pub(crate) fn set_address(&mut self, id: ConnectionId, address: &str) {
        self.connections.get(id).address = address.into();
    }

    /// Closes the oldest connection that has sent no CONNECT, to free its socket.
    pub(crate) fn evict(&mut self) {
        self.connections.evict(&mut self.cx);
    }

    /// Handles bytes from a connection, after those that are left from earlier calls.
    pub(crate) fn receive(&mut self, id: ConnectionId, bytes: &[u8]) -> Flow {
        // A will that has waited for the mesh must not follow what its device publishes after its return.
        self.publisher.publish_wills(&mut self.cx, &mut self.sessions);
        let connection = self.connections.get(id);
        if !bytes.is_empty() {
            connection.note_heard(self.cx.now.ms);
        }
        connection.scanned = 0;
        let mut buffer = std::mem::take(&mut connection.input);
        let is_buffered = !buffer.is_empty();
        if is_buffered {
            buffer.extend_from_slice(bytes);
        }
        let mut rest = if is_buffered { &buffer } else { bytes };
        let input = rest;
        let flow = self.process(id, &mut rest).unwrap_or_else(|fault| {
            self.dismiss(id, fault);
            Flow::Read
        });
        self.cx.traffic.received.count_packets(&input[..input.len() - rest.len()]);
        let connection = self.connections.get(id);
        if !matches!(connection.phase, Phase::Closed) {
            connection.input = if is_buffered && rest.len() == buffer.len() { buffer } else { rest.to_vec() };
        }
        flow
    }

    /// Handles the complete packets at the start of `bytes`, and removes them.
    fn process(&mut self, id: ConnectionId, bytes: &mut &[u8]) -> Result<Flow, Fault> {
        loop {
            let connection = self.connections.get(id);
            let session = match connection.phase {
                Phase::Opened => return self.process_connect(id, bytes),
                Phase::Authenticating(_) => return Ok(Flow::Pause),
                Phase::Connected(session) => session,
                Phase::Closed => return Ok(Flow::Read),
            };
            connection.blocked_by.take_if(|other| !self.sessions.hub().is_draining(*other, self.cx.now.ms));
            if connection.is_saturated() {
                return Ok(Flow::Pause);
            }
            let Some(frame) = Frame::parse(bytes)? else { return Ok(Flow::Read) };
            if frame.len > self.packet_max {
                return Err(Fault::new(
                    DisconnectReasonCode::PacketTooLarge,
                    "a packet exceeds the Maximum Packet Size",
                ));
            } else if frame.len > bytes.len() {
                return Ok(Flow::Read);
            }
            let outcome = if connection.blocked_by.is_some() && frame.is_publish() {
                Outcome::Deferred
            } else {
                let packet = frame.decode(bytes, connection.peer.version)?;
                let (cx, sessions, publisher) = (&mut self.cx, &mut self.sessions, &mut self.publisher);
                Request { cx, connection, id: session, sessions, publisher }.handle(packet)?
            };
            match outcome {
                Outcome::Handled(ticket) => self.connections.await_ticket(&self.cx, id, ticket),
                Outcome::Ended => self.close(id),
                Outcome::Deferred => {
                    self.connections.get(id).note_heard(self.cx.now.ms);
                    return Ok(Flow::Pause);
                }
            }
            *bytes = &bytes[frame.len..];
        }
    }

    fn process_connect(&mut self, id: ConnectionId, bytes: &mut &[u8]) -> Result<Flow, Fault> {
        let connection = self.connections.get(id);
        match handshake::read(connection, bytes)? {
            Opening::Incomplete => {}
            Opening::Refused(code, text) => self.connections.refuse(&mut self.cx, id, Some(code), text),
            Opening::Valid(connect) => {
                let flow =
                    Flow::Authenticate { user: connect.username.clone(), password: connect.password.clone() };
                connection.phase = Phase::Authenticating(connect);
                return Ok(flow);
            }
        }
        Ok(Flow::Read)
    }

    /// Returns whether a CONNECT resumes a session whose listener has yet to report the end of its connection.
    pub(crate) fn awaits_handover(&mut self, id: ConnectionId) -> bool {
        let Phase::Authenticating(connect) = &self.connections.get(id).phase else { return false };
        !connect.clean_start && self.sessions.directory().is_connected(ClientKey::of(&connect.client_id))
    }

    /// Returns the connection that a CONNECT is about to replace. What that has received should be handled first.
    pub(crate) fn predecessor(&mut self, id: ConnectionId) -> Option<ConnectionId> {
        let Phase::Authenticating(connect) = &self.connections.get(id).phase else { return None };
        let hub = self.sessions.hub();
        hub[hub.find(ClientKey::of(&connect.client_id))?].connection()
    }

    /// Completes a CONNECT with the result of checking its credentials.
    pub(crate) fn authenticate(
        &mut self,
        id: ConnectionId,
        login: Result<Login, (ConnectReasonCode, String)>,
    ) {
        let phase = &mut self.connections.get(id).phase;
        let Phase::Authenticating(mut connect) = std::mem::replace(phase, Phase::Closed) else { return };
        let limits = self.connections.get(id).limits.clone();
        let assigned_id = connect.client_id.is_empty().then(|| {
            connect.client_id =
                format!("{}{:016x}-{}", limits.id_prefix, self.run, self.cx.stats.connects).into();
            connect.client_id.clone()
        });
        let resumes = !connect.clean_start && assigned_id.is_none();
        let Some(mut connack) = handshake::connack(&connect, assigned_id, self.packet_max, &limits) else {
            let text = "the Maximum Packet Size has no room for a CONNACK";
            return self.connections.refuse(&mut self.cx, id, Some(ConnectReasonCode::PacketTooLarge), text);
        };
        if let Some(expiry_s) = &mut connect.properties.session_expiry_interval {
            *expiry_s = limits.expiry_max_s.min(*expiry_s);
        }
        let key = ClientKey::of(&connect.client_id);
        let existing = self.sessions.hub().find(key);
        let previous =
            existing.and_then(|session| Some((session, self.sessions.hub()[session].connection()?)));
        let login = match login {
            Ok(_)
                if previous.is_none()
                    && let Some(max) = self.connections.reached_maximum(&self.cx, id) =>
            {
                Err((
                    ConnectReasonCode::QuotaExceeded,
                    format!("the listener has its maximum of {max} clients"),
                ))
            }
            Ok(_) if existing.is_none() && self.sessions.hub().len() >= self.sessions_max => {
                let text = format!("the listener has its maximum of {} sessions", self.sessions_max);
                Err((ConnectReasonCode::QuotaExceeded, text))
            }
            // A new session would replace the one that the listener has not read yet.
            Ok(_) if existing.is_none() && resumes && self.sessions.directory().may_lack(key) => Err((
                ConnectReasonCode::ServerUnavailable,
                "the listener is still reading the sessions".into(),
            )),
            login => login,
        };
        let login = match login {
            Ok(login) => login,
            Err((code, text)) => return self.connections.refuse(&mut self.cx, id, Some(code), &text),
        };
        if let Some((session, previous)) = previous {
            // As in Mosquitto, a session that continues has not failed, although its connection was half-open.
            if resumes && self.sessions.hub()[session].is_persistent() {
                self.sessions.take_will(&mut self.cx, session);
            }
            self.dismiss(previous, TAKEN_OVER);
        }
        tracing::debug!(client = ?connect.client_id, user = ?login.user(), "an MQTT client connected");
        let address = &self.connections.get(id).address;
        let text = format_args!("client {:?} connected from {address}", connect.client_id);
        self.cx.log.note_connection(self.cx.now.wall_ms, text);
        let policy = self.connections.get(id).policy;
        let left_ms = self.sessions.left_ms(key, self.cx.now).unwrap_or(0);
        let (session, is_present) = self.sessions.connect(&mut self.cx, id, *connect, (policy, login));
        let state = &mut self.sessions.hub_mut()[session];
        state.outbound.on_connected(limits.queue, left_ms, self.cx.now.wall_ms);
        state.gets_duplicates =
            limits.sends_duplicates && self.connections.get(id).peer.version == Version::V3;
        self.connections.accept(&mut self.cx, id, session);
        connack.session_present = is_present;
        self.connections.get(id).send(connack);
    }

    /// Appends what a connection should send to `out`. Returns `false` if it should be closed after that.
    pub(crate) fn transmit(&mut self, id: ConnectionId, out: &mut Vec<u8>) -> bool {
        let start = out.len();
        let is_open = self.append_output(id, out);
        self.cx.traffic.sent.count_packets(&out[start..]);
        is_open
    }

    fn append_output(&mut self, id: ConnectionId, out: &mut Vec<u8>) -> bool {
        let connection = self.connections.get(id);
        connection.transmit(&self.cx, out);
        let Phase::Connected(session) = connection.phase else {
            return !matches!(connection.phase, Phase::Closed);
        };
        let mut peer = connection.peer;
        peer.awaits_suback = connection.owes_suback();
        let session = &mut self.sessions.hub_mut()[session];
        let (client, key) = ((&*session.client_id, peer), session.record_key());
        if let Some(ticket) = session.outbound.transmit(&mut self.cx, client, key, out) {
            self.connections.await_ticket(&self.cx, id, ticket);
        }
        true
    }

    /// Closes a connection for a fault, which the client learns if its version of MQTT allows.
    pub(crate) fn dismiss(&mut self, id: ConnectionId, fault: Fault) {
        if matches!(self.connections.get(id).phase, Phase::Opened | Phase::Authenticating(_)) {
            let is_v5 = self.connections.get(id).peer.version == Version::V5;
            let code = ConnectReasonCode::from_u8(fault.code as u8).filter(|_| is_v5);
            self.connections.refuse(&mut self.cx, id, code, fault.text);
        } else if let Some(session) = self.connections.dismiss(&mut self.cx, id, fault) {
            if fault.code != DisconnectReasonCode::ServerShuttingDown {
                let client = &self.sessions.hub()[session].client_id;
                self.cx.report(Incident::Disconnected, client, format_args!("{}", fault.text));
            }
            self.sessions.disconnect(&mut self.cx, session);
        }
    }

    /// Closes a connection whose TLS handshake or WebSocket upgrade has failed.
    pub(crate) fn refuse(&mut self, id: ConnectionId, cause: &str) {
        self.connections.refuse(&mut self.cx, id, None, cause);
    }

    /// Handles the end of a connection by the client or the network.
    pub(crate) fn close(&mut self, id: ConnectionId) {
        if let Some(session) = self.connections.close(&mut self.cx, id) {
            self.sessions.disconnect(&mut self.cx, session);
        }
    }

    /// Closes a connection and frees its id.
    pub(crate) fn remove(&mut self, id: ConnectionId) {
        self.close(id);
        self.connections.remove(id);
    }

    pub(crate) fn is_closed(&mut self, id: ConnectionId) -> bool {
        matches!(self.connections.get(id).phase, Phase::Closed)
    }

    pub(crate) fn set_acl(&mut self, policy: PolicyId, acl: Arc<Acl>) {
        self.sessions.hub_mut().set_acl(&mut self.cx, policy, acl);
    }

    /// Disconnects the clients of a policy whose logins are no longer valid.
    pub(crate) fn check_logins(&mut self, policy: PolicyId, is_valid: impl Fn(&Login) -> bool) {
        let revoked = self
            .sessions
            .hub()
            .sessions()
            .filter(|(_, session)| session.policy == policy && !is_valid(&session.login));
        for id in revoked.filter_map(|(_, session)| session.connection()).collect::<Vec<_>>() {
            self.dismiss(
                id,
                Fault::new(DisconnectReasonCode::NotAuthorized, "the user's password was changed or removed"),
            );
        }
    }

    /// Disconnects all clients, and saves their sessions for other listeners.
    pub(crate) fn stop(&mut self) {
        self.status.stop();
        for id in self.connections.select(|_| true) {
            self.dismiss(
                id,
                Fault::new(DisconnectReasonCode::ServerShuttingDown, "the listener is stopping"),
            );
        }
        let hub = self.sessions.hub_mut();
        for id in hub.select(|session| session.outbound.keeps_qos0()) {
            hub.abandon_qos0(&mut self.cx, id);
        }
        self.announce();
    }
}

/// Input from the mesh.
impl<U: Uplink> Engine<U> {
    /// Routes a message of another member. Returns a session that the driver should wait for.
    pub(crate) fn on_message(&mut self, message: Message) -> Option<SessionId> {
        self.sessions.route(&mut self.cx, &Arc::new(message))
    }

    /// Returns whether to go on waiting for a session that [`on_message`](Self::on_message) has returned.
    pub(crate) fn is_draining(&self, session: SessionId) -> bool {
        self.sessions.hub().is_draining(session, self.cx.now.ms)
    }

    /// Notes the id of a message in the mesh, which may be that of a QoS 2 message.
    pub(crate) fn on_message_id(&mut self, id: &str) {
        u64::from_str_radix(id, 16).into_iter().for_each(|id| self.publisher.note_retry_id(id));
    }

    pub(crate) fn on_retained(&mut self, message: Message, date_ms: u64) {
        self.publisher.on_retained(&mut self.cx, &Arc::new(message), date_ms);
    }

    pub(crate) fn on_loss(&mut self, count: u64, cause: &dyn std::fmt::Display) {
        self.cx.report(Incident::Lost(count), "", format_args!("{cause}"));
    }

    pub(crate) fn on_record(&mut self, written: Written) {
        let closing = self.sessions.on_record(&mut self.cx, written);
        self.close_for_other_listener(closing);
    }

    pub(crate) fn on_claim(&mut self, claim: &Claim) {
        let closing = self.sessions.on_claim(&mut self.cx, claim);
        self.close_for_other_listener(closing);
    }

    fn close_for_other_listener(&mut self, closing: Option<(ConnectionId, Fault)>) {
        match closing {
            // The session is gone already.
            Some((id, TAKEN_OVER)) => _ = self.connections.dismiss(&mut self.cx, id, TAKEN_OVER),
            Some((id, fault)) => self.dismiss(id, fault),
            None => {}
        }
    }

    pub(crate) fn on_job(&mut self, filter: &TopicFilter, job: JobId, message: Message) {
        self.sessions.hub_mut().assign(&mut self.cx, filter, job, &Arc::new(message));
    }

    /// Advances the sessions' positions. `cursor` is `age_ms` old, and must cover no message that has yet to be routed.
    pub(crate) fn checkpoint(&mut self, age_ms: u64, cursor: impl FnOnce() -> Bytes) {
        self.sessions.checkpoint(&mut self.cx, age_ms, cursor);
    }

    /// Advances the sessions' positions without a new checkpoint.
    pub(crate) fn advance_sessions(&mut self) {
        self.sessions.advance(&mut self.cx);
    }

    /// Makes the next checkpoints take a cursor, because the listener has replaced its subscription.
    pub(crate) const fn on_rebase(&mut self) {
        self.sessions.on_rebase();
    }

    /// Returns the checkpoint from which this listener should read the mesh, if there are sessions that it may adopt.
    pub(crate) fn inherit_floor(&mut self) -> Option<CheckpointRecord> {
        self.sessions.inherit_floor()
    }

    pub(crate) fn begin_replay(&mut self) -> Option<Replay> {
        self.sessions.begin_replay(&mut self.cx)
    }

    /// Returns whether a replay may go on, or `None` if no session needs it any more.
    pub(crate) fn replay_has_room(&self, replay: &Replay) -> Option<bool> {
        self.sessions.replay_has_room(replay)
    }

    /// Returns whether a session of a replay may want messages of a channel.
    pub(crate) fn replay_wants(&mut self, replay: ReplayId, channel: &str) -> bool {
        self.sessions.hub_mut().replay_wants(replay, channel)
    }

    /// Notes that a replay has found messages, or that it has to wait for them.
    pub(crate) fn end_survey(&mut self, replay: &Replay) {
        self.sessions.end_survey(&mut self.cx, replay);
    }

    pub(crate) fn on_replayed(&mut self, replay: &Replay, message: Message) {
        let origin = Origin::Replay(replay.id, replay.from.record().wall_ms);
        self.sessions.hub_mut().route(&mut self.cx, &Arc::new(message), origin);
    }

    /// Notes that a replay has yielded all that it can, but remains incomplete.
    pub(crate) fn stall_replay(&mut self, replay: &Replay) {
        self.sessions.stall_replay(&mut self.cx, replay);
    }

    pub(crate) fn end_replay(&mut self, replay: &Replay, is_complete: bool) {
        self.sessions.end_replay(&mut self.cx, replay, is_complete);
    }

    pub(crate) fn begin_search(&mut self) -> Option<Search> {
        Search::begin(self.sessions.hub_mut())
    }

    pub(crate) fn end_search(&mut self, search: Search) {
        search.end(self.sessions.hub_mut());
    }

    /// Sets whether the mesh is still listing the records that existed at the start.
    pub(crate) fn set_loading(&mut self, is_loading: bool) {
        self.sessions.directory().set_loading(is_loading);
    }

    /// Returns whether there are other listeners to [`review`](Self::review).
    pub(crate) fn knows_listeners(&mut self) -> bool {
        !self.sessions.directory().is_empty()
    }

    /// Checks which other listeners have stopped, and cleans up after them.
    pub(crate) fn review(&mut self, liveness: impl Fn(&[u8]) -> Liveness) {
        self.sessions.directory().review(self.cx.now, self.status.record(), liveness);
        if !self.status.record().is_stopped {
            self.sessions.clean_up(&mut self.cx, self.publisher.retained());
        }
    }
}

/// Writes and timers.
impl<U: Uplink> Engine<U> {
    pub(crate) const fn batches(&mut self) -> Batches<'_, U> {
        let Self { cx, sessions, publisher, status, run, .. } = self;
        Batches { cx, sessions, publisher, status, run: *run }
    }

    /// Handles the result of a batch. Batches must be confirmed in order.
    pub(crate) fn confirm(&mut self, ticket: Ticket, is_stored: bool) {
        while let Some(id) = self.connections.next_waiting(ticket) {
            if is_stored {
                self.cx.emit(Effect::Wake(id));
            } else if !self.is_closed(id) {
                self.cx.stats.unconfirmed += 1;
                self.dismiss(
                    id,
                    Fault::new(DisconnectReasonCode::QuotaExceeded, "the listener cannot store messages"),
                );
            }
        }
        self.cx.failures += u64::from(!is_stored);
        self.cx.confirm(ticket);
    }

    /// Handles timeouts. The driver calls it several times a second.
    pub(crate) fn tick(&mut self) {
        let now = self.cx.now;
        self.connections.time_out(&mut self.cx);
        for id in
            self.connections.select(|it| matches!(it.phase, Phase::Connected(_)) && it.is_silent(now.ms))
        {
            self.dismiss(
                id,
                Fault::new(DisconnectReasonCode::KeepAliveTimeout, "the client has exceeded its keep-alive"),
            );
        }
        self.publisher.settle_retained(&mut self.cx);
        self.sessions.expire(&mut self.cx);
        self.sessions.hub_mut().compact(&mut self.cx);
        if self.status.is_due(now.ms) {
            self.publisher.retained().purge(now);
            self.sessions.directory().compact();
            self.sessions.refresh(&mut self.cx);
            let stats = self.stats();
            self.status.update(&mut self.cx, &stats);
        }
        if self.status.is_sys_due(now.ms) {
            let stats = self.stats();
            self.status.publish_sys(&mut self.cx, stats, &mut self.sessions, &mut self.publisher);
        }
    }

    /// Has this listener's record written.
    pub(crate) fn announce(&mut self) {
        self.status.announce(&mut self.cx);
    }

    pub(crate) fn stats(&mut self) -> BrokerStats {
        let (sessions, retained) = (self.sessions.hub().len() as u64, self.publisher.retained().len() as u64);
        BrokerStats { sessions, retained, ..self.cx.stats }
    }

    /// Returns the counters, of which the driver keeps some gauges.
    pub(crate) const fn gauges(&mut self) -> &mut BrokerStats {
        &mut self.cx.stats
    }

    pub(crate) const fn status(&mut self) -> &mut Status {
        &mut self.status
    }

    /// See [`Sessions::needs`].
    pub(crate) fn needs(&self) -> Option<Needs> {
        self.sessions.needs(&self.cx)
    }

    pub(crate) const fn import(&mut self) -> Import<'_, U> {
        Import { cx: &mut self.cx, sessions: &mut self.sessions, publisher: &mut self.publisher }
    }

    pub(crate) const fn bridges(&mut self) -> Bridges<'_> {
        let Self { cx, connections, sessions, status, run, .. } = self;
        Bridges { cx, connections, sessions, status, run: *run }
    }

    pub(crate) const fn uplink(&mut self) -> &mut U {
        self.publisher.uplink()
    }

    /// Returns whether no session or subscription is left.
    pub(crate) fn is_empty(&self) -> bool {
        self.sessions.hub().is_empty()
    }
}
