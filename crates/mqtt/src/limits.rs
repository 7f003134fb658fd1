//! What the clients of an endpoint may do, as a `mosquitto.conf` restricts it.

use mqtt_proto::{Protocol, QoS};

/// The default number of topic aliases that a client may define (a guess).
const ALIASES_MAX: u16 = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Limits {
    pub(crate) versions: Vec<Protocol>,
    pub(crate) allows_empty_id: bool,
    /// The start of the id that a client without one gets.
    pub(crate) id_prefix: String,
    /// The number of clients that may be connected to all endpoints together.
    pub(crate) clients_max: Option<usize>,
    pub(crate) quota: Option<Quota>,
    pub(crate) keep_alive_max_s: Option<u16>,
    /// The longest Session Expiry Interval.
    pub(crate) expiry_max_s: u32,
    pub(crate) qos_max: QoS,
    pub(crate) allows_retain: bool,
    pub(crate) aliases_max: u16,
    /// The number of unacknowledged messages to a client that announces no Receive Maximum.
    pub(crate) inflight_max: Option<u16>,
    /// The bytes of unacknowledged messages at which no further one is sent.
    pub(crate) inflight_bytes_max: Option<usize>,
    pub(crate) queue: QueueLimits,
    /// Whether a client of MQTT 3 gets a message once for each subscription that matches it.
    pub(crate) sends_duplicates: bool,
}

/// What a session queues while its client is absent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct QueueLimits {
    pub(crate) messages_max: Option<usize>,
    /// The bytes of payloads at which no further message is queued.
    pub(crate) bytes_max: Option<usize>,
    /// Whether QoS 0 messages wait too. They do so only in memory, because a replay could repeat them.
    pub(crate) keeps_qos0: bool,
}

/// The number of clients that may be connected to one `listener` of a `mosquitto.conf`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Quota {
    /// The index of the `listener`, which can have several endpoints.
    pub(crate) listener: usize,
    pub(crate) clients_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            versions: vec![Protocol::V310, Protocol::V311, Protocol::V500],
            allows_empty_id: true,
            id_prefix: "auto-".to_owned(),
            clients_max: None,
            quota: None,
            keep_alive_max_s: None,
            expiry_max_s: u32::MAX,
            qos_max: QoS::Level2,
            allows_retain: true,
            aliases_max: ALIASES_MAX,
            inflight_max: None,
            inflight_bytes_max: None,
            queue: QueueLimits::default(),
            sends_duplicates: false,
        }
    }
}

impl Limits {
    /// Returns the keep-alive that replaces a client's, if that is too long. A keep-alive of 0 is infinite.
    pub(crate) fn lowered_keep_alive(&self, keep_alive_s: u16) -> Option<u16> {
        self.keep_alive_max_s.filter(|max_s| !(1..=*max_s).contains(&keep_alive_s))
    }
}
