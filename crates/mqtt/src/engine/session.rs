//! The state that MQTT keeps for one client id (MQTT 5 section 4.1), and its record.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use mqtt_proto::v5::{LastWill, Packet, Publish, PublishProperties};
use mqtt_proto::{Pid, QoS, QosPid, TopicFilter};

use super::checkpoints::{Checkpoint, Checkpoints};
use super::context::Now;
use super::flights::Flights;
use super::ids::ConnectionId;
use super::outbound::Outbound;
use super::progress::SessionPosition;
use super::retries::Retries;
use crate::auth::{Client, Login, PolicyId};
use crate::hash::hash;
use crate::message::{Message, Position, Replayed};
use crate::record::{ClientKey, Key, Owner, SessionRecord, SubscriptionRecord, WillRecord};
use crate::topic;

/// Maximum bytes of one session's subscriptions, so that its record fits into a message. Each counts as its
/// filter plus [`SUBSCRIPTION_BYTES`].
const SUBSCRIPTIONS_MAX: usize = 640 << 10;
const SUBSCRIPTION_BYTES: usize = 48;

/// The options of one subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Options {
    pub(super) qos: QoS,
    pub(super) no_local: bool,
    pub(super) retain_as_published: bool,
    pub(super) id: Option<u32>,
    pub(super) start: Start,
}

impl Options {
    /// The options that leave a message as it is.
    pub(super) const PLAIN: Self = Self {
        qos: QoS::Level2,
        no_local: false,
        retain_as_published: false,
        id: None,
        start: Start { last_publish: Position { series: 0, number: 0 }, wall_ms: 0, skips_before_ms: 0 },
    };
}

/// When a subscription was made. A replay can begin earlier, and must skip what precedes the subscription.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Start {
    /// The listener's last publish before it.
    pub(super) last_publish: Position,
    pub(super) wall_ms: u64,
    /// The publish time before which the messages of others are old, or 0 if the session's checkpoint was recent.
    /// Clocks can differ, so this is only for a session that lagged.
    pub(super) skips_before_ms: u64,
}

impl Start {
    /// Returns whether a message is older than the subscription, in a replay from a checkpoint of `checkpoint_ms`.
    pub(super) fn follows(self, message: &Message, checkpoint_ms: u64) -> bool {
        let Some(Replayed { publisher, order, published_ms }) = message.replayed else { return false };
        match order {
            Some(number) if publisher == self.last_publish.series => number <= self.last_publish.number,
            _ => checkpoint_ms < self.wall_ms && published_ms < self.skips_before_ms,
        }
    }
}

#[derive(Debug)]
pub(super) struct Will {
    pub(super) packet: Publish,
    pub(super) delay_s: u32,
}

impl From<LastWill> for Will {
    fn from(LastWill { qos, retain, topic_name, payload, properties: will }: LastWill) -> Self {
        let qos_pid = match qos {
            QoS::Level0 => QosPid::Level0,
            QoS::Level1 => QosPid::Level1(Pid::default()),
            QoS::Level2 => QosPid::Level2(Pid::default()),
        };
        let properties = PublishProperties {
            payload_is_utf8: will.payload_is_utf8,
            message_expiry_interval: will.message_expiry_interval,
            response_topic: will.response_topic,
            correlation_data: will.correlation_data,
            user_properties: will.user_properties,
            content_type: will.content_type,
            ..PublishProperties::default()
        };
        let packet = Publish { dup: false, retain, qos_pid, topic_name, payload, properties };
        Self { packet, delay_s: will.delay_interval.unwrap_or(0) }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Presence {
    Connected(ConnectionId),
    Disconnected(Now),
}

#[derive(Debug)]
pub(super) struct Session {
    pub(super) client_id: Arc<str>,
    pub(super) key: ClientKey,
    pub(super) login: Login,
    /// The policy of the endpoint at which the client has last connected.
    pub(super) policy: PolicyId,
    pub(super) owner: Owner,
    pub(super) presence: Presence,
    /// The Session Expiry Interval; `u32::MAX` means never.
    pub(super) expiry_s: u32,
    pub(super) will: Option<Box<Will>>,
    /// Whether the mesh has, or is about to have, a record of this session.
    pub(super) is_recorded: bool,
    /// Whether the client gets a message once for each subscription that matches it.
    pub(super) gets_duplicates: bool,
    pub(super) subscriptions: Subscriptions,
    pub(super) outbound: Outbound,
    pub(super) inbound: Inbound,
    pub(super) retries: Retries,
}

impl Session {
    pub(super) fn new(client_id: Arc<str>, owner: Owner, expiry_s: u32, now: Now) -> Self {
        let outbound = match expiry_s {
            0 => Outbound::default(),
            _ => Outbound::persistent(SessionPosition::new(), Flights::default()),
        };
        let count = hash(&[client_id.as_bytes(), &owner.generation.to_be_bytes(), &owner.run.to_be_bytes()]);
        Self {
            key: ClientKey::of(&client_id),
            client_id,
            login: Login::Anonymous(None),
            policy: 0,
            owner,
            presence: Presence::Disconnected(now),
            expiry_s,
            will: None,
            is_recorded: false,
            gets_duplicates: false,
            subscriptions: Subscriptions::default(),
            outbound,
            inbound: Inbound { pids: BTreeSet::new(), count },
            retries: Retries::Known,
        }
    }

    /// Continues the session of another listener from `pin`.
    pub(super) fn restore(&mut self, record: SessionRecord, pin: Arc<Checkpoint>, now_ms: u64) {
        let progress = SessionPosition::restore(&record.progress, pin, now_ms);
        self.outbound = Outbound::persistent(progress, Flights::restore(record.progress.flights));
        let pids = record.received_pids.into_iter().filter_map(|pid| pid.try_into().ok()).collect();
        self.inbound = Inbound { pids, count: record.received_count };
        for (filter, options) in record.subscriptions.iter().filter_map(parse_subscription) {
            if self.subscriptions.has_room(&filter) {
                self.subscriptions.insert(filter, options);
            }
        }
    }

    pub(super) fn record(&self, checkpoints: &Checkpoints) -> SessionRecord {
        let subscription = |(filter, options): &(TopicFilter, Options)| SubscriptionRecord {
            filter: filter.to_string(),
            qos: options.qos as u32,
            no_local: options.no_local,
            retain_as_published: options.retain_as_published,
            id: options.id,
            since_series: options.start.last_publish.series,
            since_number: options.start.last_publish.number,
            since_ms: options.start.wall_ms,
            skips_before_ms: options.start.skips_before_ms,
        };
        SessionRecord {
            owner: self.owner,
            expiry_s: self.expiry_s,
            disconnected_ms: self.disconnected().map(|time| time.wall_ms),
            subscriptions: self.subscriptions.iter().map(subscription).collect(),
            progress: self.outbound.record(checkpoints),
            received_pids: self.inbound.pids.iter().map(|pid| u32::from(*pid)).collect(),
            received_count: self.inbound.count,
        }
    }

    pub(super) fn will_record(&self) -> Option<WillRecord> {
        let will = self.will.as_ref()?;
        let packet = Bytes::copy_from_slice(Packet::Publish(will.packet.clone()).encode().ok()?.as_ref());
        Some(WillRecord { owner: self.owner, delay_s: will.delay_s.min(self.expiry_s), packet })
    }

    /// Returns whether other listeners must know of this session.
    pub(super) fn needs_record(&self) -> bool {
        self.is_persistent() || self.subscriptions.shared > 0
    }

    pub(super) const fn record_key(&self) -> Key {
        Key::Session(self.key)
    }

    pub(super) fn is_persistent(&self) -> bool {
        self.outbound.progress().is_some()
    }

    pub(super) const fn connection(&self) -> Option<ConnectionId> {
        if let Presence::Connected(connection) = self.presence { Some(connection) } else { None }
    }

    pub(super) const fn disconnected(&self) -> Option<Now> {
        if let Presence::Disconnected(time) = self.presence { Some(time) } else { None }
    }

    /// Returns whether the client has been away for `seconds`, where `u32::MAX` means never.
    pub(super) fn is_away_for(&self, seconds: u32, now: Now) -> bool {
        self.disconnected().is_some_and(|since| has_passed(seconds, since.ms, now.ms))
    }

    pub(super) fn client(&self) -> Client<'_> {
        Client { id: &self.client_id, user: self.login.user() }
    }
}

/// Returns whether an interval has passed, where `u32::MAX` means never.
pub(super) fn has_passed(seconds: u32, since_ms: u64, now_ms: u64) -> bool {
    seconds != u32::MAX && now_ms >= since_ms.saturating_add(u64::from(seconds) * 1000)
}

fn parse_subscription(record: &SubscriptionRecord) -> Option<(TopicFilter, Options)> {
    let filter = TopicFilter::try_from(record.filter.as_str()).ok()?;
    let options = Options {
        qos: QoS::from_u8(record.qos.try_into().ok()?).ok()?,
        no_local: record.no_local,
        retain_as_published: record.retain_as_published,
        id: record.id.filter(|id| (1..1 << 28).contains(id)),
        start: Start {
            last_publish: Position { series: record.since_series, number: record.since_number },
            wall_ms: record.since_ms,
            skips_before_ms: record.skips_before_ms,
        },
    };
    (topic::is_well_formed(&filter) && topic::is_within_limits(&filter)).then_some((filter, options))
}

/// The subscriptions of one session.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    // Invariant: sorted by filter.
    all: Vec<(TopicFilter, Options)>,
    bytes: usize,
    shared: u32,
    no_local: u32,
}

impl Subscriptions {
    pub(super) fn get(&self, filter: &TopicFilter) -> Option<&Options> {
        self.search(filter).ok().map(|index| &self.all[index].1)
    }

    pub(super) fn has_room(&self, filter: &TopicFilter) -> bool {
        self.bytes + filter.len() + SUBSCRIPTION_BYTES <= SUBSCRIPTIONS_MAX
    }

    pub(super) fn insert(&mut self, filter: TopicFilter, options: Options) {
        self.remove(&filter);
        self.bytes += filter.len() + SUBSCRIPTION_BYTES;
        self.shared += u32::from(filter.is_shared());
        self.no_local += u32::from(options.no_local);
        // Most sessions have a single subscription.
        self.all.reserve_exact(usize::from(self.all.is_empty()));
        let (Ok(index) | Err(index)) = self.search(&filter);
        self.all.insert(index, (filter, options));
    }

    pub(super) fn remove(&mut self, filter: &TopicFilter) -> bool {
        let Ok(index) = self.search(filter) else { return false };
        let (filter, options) = self.all.remove(index);
        self.bytes -= filter.len() + SUBSCRIPTION_BYTES;
        self.shared -= u32::from(filter.is_shared());
        self.no_local -= u32::from(options.no_local);
        true
    }

    fn search(&self, filter: &TopicFilter) -> Result<usize, usize> {
        self.all.binary_search_by(|(other, _)| other.cmp(filter))
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = &(TopicFilter, Options)> {
        self.all.iter()
    }

    pub(super) const fn has_no_local(&self) -> bool {
        self.no_local > 0
    }
}

/// The QoS 2 messages from one client.
#[derive(Debug)]
pub(super) struct Inbound {
    /// The packet identifiers that await their PUBREL.
    pids: BTreeSet<u16>,
    /// Counts the messages, from a value that is unique to the session.
    count: u64,
}

impl Inbound {
    pub(super) fn contains(&self, pid: u16) -> bool {
        self.pids.contains(&pid)
    }

    /// Returns the id of the next message. If a listener fails before it has saved the session, the client sends
    /// the same messages again in the same order, so they get the same ids.
    pub(super) fn retry_id(&self, pid: u16, publish: &Publish) -> u64 {
        hash(&[
            &self.count.to_be_bytes(),
            &pid.to_be_bytes(),
            publish.topic_name.as_bytes(),
            &publish.payload,
        ])
    }

    pub(super) fn insert(&mut self, pid: u16) {
        self.pids.insert(pid);
        self.count = self.count.wrapping_add(1);
    }

    pub(super) fn clear(&mut self) {
        self.pids.clear();
    }

    pub(super) fn release(&mut self, pid: u16) -> bool {
        self.pids.remove(&pid)
    }
}
