//! The configuration of a node. Each setting documents its default and the reason for that default.

use std::time::Duration;

use peerchannel_wire::limits;
use thiserror::Error;

/// The configuration of a node in one mesh. `Config::default()` suits most applications.
///
/// [`Config::validate`] checks every value once, when a node is created.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Config {
    /// Minimum number of neighbors. A node with fewer neighbors immediately looks for more. Default 6
    /// (HyParView, protocol.md section 3).
    pub neighbors_low: usize,
    /// Number of neighbors that the node aims for. Default 8: a random graph of degree 8 stays connected
    /// after losing 30 % of its nodes (measured, 10^4 nodes).
    pub neighbors_target: usize,
    /// Number of neighbors above which the least useful link is dropped and new peers are refused. Default
    /// 12.
    pub neighbors_high: usize,
    /// The neighbor limit of a node that accepts inbound connections. Default 32.
    ///
    /// In a mesh of more than ten members, this limit replaces `neighbors_high` once a peer has dialed the
    /// node. Nodes that cannot be dialed must find all their neighbors among the dialable nodes, so dialable
    /// nodes need the higher limit (protocol.md section 3.4). Links in excess of `neighbors_target` are
    /// closed as soon as neither end needs them.
    pub dialable_high: usize,
    /// Maximum number of members that form a full mesh, with a link between every pair. Default 10: most
    /// meshes are small, and a direct link saves a hop and a signature check. The effective value is at most
    /// `neighbors_high + 1`.
    pub full_mesh_members_max: usize,
    /// Maximum payload in bytes of a reliable message that this node publishes. Default 1 MiB. The value may
    /// exceed neither 64 MiB nor a quarter of `retention_bytes`.
    ///
    /// All members should use the same value. A receiver accepts messages up to the size of its own
    /// `hold_back_bytes`, and reports larger ones as gaps.
    pub max_message: usize,
    /// Whether batches are signed by their origin and checked by every receiver. Default on.
    /// Links are authenticated either way. All members of a mesh must agree.
    pub origin_auth: bool,
    /// Whether this node's messages are sent along broadcast trees, so that each member receives them once.
    /// If off, they are flooded over every link, as in Peer Channel: each member receives about seven copies,
    /// and no tree needs repair. Default on; members need not agree.
    pub trees: bool,
    /// Whether this node's own messages are also delivered locally, as in Peer Channel. Default off.
    pub echo: bool,
    /// Whether this node exchanges referrals (addresses of other nodes) with members and dials the referred
    /// nodes. Default on.
    ///
    /// If off, this node links only to nodes that its resolvers return and to nodes that dial it. The
    /// resolvers then determine the topology and must repair it. Referrals are also turned off when a
    /// resolver controls the topology.
    pub referrals: bool,
    /// Whether this node may stop at any time without notice, like a browser tab. Default off.
    ///
    /// Such a node is always [transient](crate::Role::Transient), and publishers never wait for it. If it falls
    /// further behind than retention and archives reach, it gets a gap.
    pub intermittent: bool,
    /// Whether this node receives only the channels that it subscribes to. Default off.
    ///
    /// A selective node does not forward or retain other channels, and is no custodian. Its subscriptions keep every
    /// guarantee. It *stands in* as a full member while the mesh needs one: for example, if it has fewer than two
    /// custodians among its neighbors, or is the only connection between two members. The setting has no effect on
    /// a node that is standalone, or has a store or an outbox.
    pub selective: bool,
    /// Whether this node also works as a mesh of one, as a broker must. Default off.
    ///
    /// While no neighbor is a custodian, the node commits its messages itself instead of holding them. Other
    /// members then get them only from its retention or its archive.
    pub standalone: bool,
    /// Bytes of messages retained to serve other members, shared fairly among the origins. Default 64 MiB.
    ///
    /// The node remembers one departed publisher, with its messages, for each 8 KiB of it, and at least 1,024.
    pub retention_bytes: usize,
    /// Maximum bytes of out-of-order messages that the node buffers. Default 16 MiB. The value must be at
    /// least `max_message`. When the buffer is full, the node drops the latest messages and later requests
    /// them again.
    pub hold_back_bytes: usize,
    /// Maximum bytes of this node's messages that a neighbor may leave unacknowledged before `publish` waits.
    /// Members that are not neighbors may lag by twice as much. Default 8 MiB (a guess: 80 MB/s at 100 ms).
    /// The value must be between `max_message` and half of `retention_bytes`.
    pub publish_window_bytes: usize,
    /// Maximum bytes of its own messages that the node buffers while it has no neighbor. Default 4 MiB (a
    /// guess). The value must be between `max_message` and half of `retention_bytes`.
    pub held_alone_bytes: usize,
    /// Maximum number of other origins' streams that a node tracks. Default 524 288, which allows for an
    /// MQTT listener with 200 000 retained topics. At the limit, the node refuses new streams and reports the
    /// refusal. All members should use the same value.
    ///
    /// This setting also limits the number of channels that one origin may use in one epoch, including idle
    /// channels. An origin may use `streams_max / 2` or `channels_per_origin_max` channels, whichever is
    /// higher.
    pub streams_max: usize,
    /// Maximum number of channels in which one publisher may have messages in flight. Idle channels do not
    /// count. Default 0, which stands for half of `streams_max` or 16 384, whichever is lower. The value is
    /// capped at `streams_max`.
    ///
    /// Nodes that run release 0.1.0 track fewer channels. A stricter limit therefore applies if all neighbors
    /// that can commit this node's messages run that release. In that case idle channels count too, and the
    /// default is 256.
    pub channels_per_origin_max: usize,
    /// Maximum number of member records that a node stores. Default 10 000 (protocol.md section 5).
    ///
    /// In a mesh with more members, the node stores a uniform sample of about `members_max` records, and
    /// estimates the mesh size from it. All members should use the same value, because a node forwards only
    /// the records that it stores.
    pub members_max: usize,
    /// Capacity of the passive view, the list of potential neighbors learned from other members. Default 64.
    ///
    /// The default is chosen to survive the simultaneous failure of 90 % of the nodes. The chance that all 64
    /// entries of a node's view have then failed is 0.9^64, or about one in a thousand.
    pub passive_max: usize,
    /// Maximum number of stored candidates from resolvers. Default 256 (a guess).
    pub candidates_max: usize,
    /// Timeout for the Connect and Welcome handshake after admission. Default 10 s (protocol.md section 3.1;
    /// Peer Channel: 60 s).
    pub connect_timeout: Duration,
    /// Time for which a neighbor may make no progress before `publish` stops waiting for it. The neighbor
    /// then has to pull messages and may see gaps. Default 10 s (protocol.md section 4, flow control).
    pub slow_after: Duration,
    /// Minimum rate, in bytes per second, at which a member must accept messages. Publishers do not wait for
    /// a slower member, which may then see gaps. Each node applies its setting to its own neighbors. Default
    /// 64 KiB/s (a guess). With 0, a neighbor only has to make some progress.
    pub min_rate: usize,
    /// Interval between resolver queries while the node has enough neighbors, with 25 % jitter. Default 5 min
    /// (Peer Channel's maintainer interval).
    pub resolve_interval: Duration,
    /// Interval between liveness checks of a random member that is not linked to this node, with 25 % jitter.
    /// Default 5 min (a guess). Each check is a dial of about 6 KB, so the default costs 20 B/s on average.
    pub audit_interval: Duration,
    /// Time for which the node tries to fetch missing messages before it reports them as a gap. Default 30 s
    /// (a guess). In a congested channel, messages that a neighbor offers may wait ten times as long in addition.
    pub repair_limit: Duration,
    /// Maximum time that `leave` waits for this node's messages to be committed. Default 1 s, so that `leave`
    /// completes within 2 s in total.
    pub leave_timeout: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            neighbors_low: 6,
            neighbors_target: 8,
            neighbors_high: 12,
            dialable_high: 32,
            full_mesh_members_max: 10,
            max_message: 1 << 20,
            origin_auth: true,
            trees: true,
            echo: false,
            referrals: true,
            intermittent: false,
            selective: false,
            standalone: false,
            retention_bytes: 64 << 20,
            hold_back_bytes: 16 << 20,
            publish_window_bytes: 8 << 20,
            held_alone_bytes: 4 << 20,
            streams_max: 524_288,
            channels_per_origin_max: 0,
            members_max: 10_000,
            passive_max: 64,
            candidates_max: 256,
            connect_timeout: Duration::from_secs(10),
            slow_after: Duration::from_secs(10),
            min_rate: 65_536,
            resolve_interval: Duration::from_secs(300),
            audit_interval: Duration::from_secs(300),
            repair_limit: Duration::from_secs(30),
            leave_timeout: Duration::from_secs(1),
        }
    }
}

/// An invalid configuration. The message names the field, its value and the remedy.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The neighbor limits violate `1 <= low <= target <= high <= 64`.
    #[error(
        "neighbor limits low {low}, target {target}, high {high}: need 1 <= low <= target <= high <= {NEIGHBORS_MAX}"
    )]
    Neighbors {
        /// `neighbors_low`.
        low: usize,
        /// `neighbors_target`.
        target: usize,
        /// `neighbors_high`.
        high: usize,
    },
    /// A number of bytes, messages or members is outside its range.
    #[error("{field} is {value}, it must be {min} to {max}")]
    Range {
        /// The name of the field.
        field: &'static str,
        /// The configured value.
        value: usize,
        /// The minimum allowed value.
        min: usize,
        /// The maximum allowed value.
        max: usize,
    },
    /// A duration is outside its range.
    #[error("{field} is {value:?}, it must be {min:?} to {TIME_MAX:?}")]
    Time {
        /// The name of the field.
        field: &'static str,
        /// The configured value.
        value: Duration,
        /// The minimum allowed duration. The maximum is [`TIME_MAX`].
        min: Duration,
    },
    /// A value exceeds a limit that depends on another field.
    #[error(
        "{field} is {value}, it must be at most {share}{of}, which is {of_value}: lower it to {max} or raise {of}"
    )]
    TooLarge {
        /// The name of the field.
        field: &'static str,
        /// The configured value.
        value: usize,
        /// The maximum allowed value of `field`, given the value of the field named by `of`.
        max: usize,
        /// The fraction of the limiting field (`of`) that the invalid field may reach, as text for the error
        /// message, such as `half of `. Empty if the two fields may be equal.
        share: &'static str,
        /// The name of the configuration field that sets the maximum.
        of: &'static str,
        /// The value of the configuration field that sets the maximum.
        of_value: usize,
    },
    /// A value is below the minimum that another field sets.
    #[error("{field} is {value}, it must be at least {of}, which is {of_value}: raise it or lower {of}")]
    TooSmall {
        /// The name of the field.
        field: &'static str,
        /// The configured value.
        value: usize,
        /// The name of the field that sets the minimum.
        of: &'static str,
        /// The value of the field that sets the minimum.
        of_value: usize,
    },
}

/// Maximum configurable duration: one day. A longer timeout would serve no purpose.
pub const TIME_MAX: Duration = Duration::from_secs(24 * 3600);

/// Minimum configurable interval or timeout, so that periodic work cannot saturate a node.
const TIME_MIN: Duration = Duration::from_millis(100);

/// Default limit on the number of channels in which one publisher has messages in flight (a guess). If half
/// of `Config::streams_max` is less than this constant, that half is the default instead.
const ACTIVE_CHANNELS_DEFAULT: usize = 16_384;

/// Returns the number of ended runs, each one epoch of one publisher, that a node with `retention_bytes` remembers. With
/// one small message each, they take about a fifth of that many bytes.
pub(crate) fn ended_runs_max(retention_bytes: usize) -> usize {
    (retention_bytes / 8192).max(1024)
}

/// Upper limit of `retention_bytes` and of `hold_back_bytes`. It is 16 GiB, or 1 GiB on a 32-bit target so
/// that both buffers fit into the address space.
const BUFFER_BYTES_MAX: usize = 1 << if usize::BITS >= 64 { 34 } else { 30 };

/// Number of channels per publisher that a node running release 0.1.0 tracks by default. Such a node can be
/// recognized because it does not advertise the custody feature.
pub(crate) const LEGACY_CHANNELS_MAX: usize = 256;

/// The default `streams_max` of a node without `Features::MANY_STREAMS`.
pub(crate) const FEW_STREAMS_MAX: usize = 65_536;

/// Maximum number of streams that a node remembers although nobody is expected to continue them (a guess).
const PAST_STREAMS_MAX: usize = 65_536;

/// Maximum configurable number of neighbors. Further connections cost more than they are worth (29 to 36 KB
/// each, measured).
pub const NEIGHBORS_MAX: usize = 64;

impl Config {
    /// Returns the settings of WCF Peer Channel: 2 to 7 neighbors with a target of 3, local echo, 64 KiB
    /// messages, and flooding over every link.
    #[must_use]
    pub fn peer_channel() -> Self {
        Self {
            neighbors_low: 2,
            neighbors_target: 3,
            neighbors_high: 7,
            dialable_high: 7,
            full_mesh_members_max: 3,
            max_message: 65_536,
            trees: false,
            echo: true,
            ..Self::default()
        }
    }

    /// Returns settings for a mesh on one local network, where every node can be dialed, latency is low and
    /// discovery is cheap.
    #[must_use]
    pub fn lan() -> Self {
        Self {
            // No node depends on the spare capacity of others: the normal limit plus headroom for join
            // bursts.
            dialable_high: 16,
            // A local handshake takes milliseconds. This guess allows for a busy machine.
            connect_timeout: Duration::from_secs(3),
            // One multicast query per node: six per minute in a mesh of six.
            resolve_interval: Duration::from_secs(60),
            ..Self::default()
        }
    }

    /// Returns settings for a mesh across the internet, which are the defaults.
    #[must_use]
    pub fn internet() -> Self {
        Self::default()
    }

    /// Divides a budget of `memory` bytes among this mesh's message buffers: half for retention, a quarter
    /// for messages awaiting signature verification, an eighth for out-of-order messages, and an eighth for
    /// messages that neighbors and history subscriptions hold briefly. The default corresponds to 128 MiB.
    /// The budget must be at least 16 times `max_message`.
    ///
    /// In addition, a node uses about 30 KB per link, up to 1 KB per known member and 1.5 KB per stream, plus
    /// the messages that the application has not read.
    #[must_use]
    pub fn within(self, memory: usize) -> Self {
        Self {
            retention_bytes: memory / 2,
            hold_back_bytes: memory / 8,
            publish_window_bytes: memory / 16,
            held_alone_bytes: (memory / 32).max(self.max_message),
            ..self
        }
    }

    /// Returns the time needed to transfer `bytes` at `min_rate`. A member that is receiving that much data
    /// may stay silent for the returned time before it counts as slow.
    pub(crate) fn transfer_time_at_min_rate(&self, bytes: usize) -> Duration {
        // `min_rate` may be zero, but the time must be finite.
        let rate = self.min_rate.max(1024) as u64;
        Duration::from_millis(bytes as u64 * 1000 / rate)
    }

    /// Checks the range of every value and the constraints between values.
    ///
    /// # Errors
    /// [`ConfigError`] names the first invalid field.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let (low, target, high) = (self.neighbors_low, self.neighbors_target, self.neighbors_high);
        if low == 0 || low > target || target > high || high > NEIGHBORS_MAX {
            return Err(ConfigError::Neighbors { low, target, high });
        }
        let range = |field, value, min, max| {
            if (min..=max).contains(&value) {
                Ok(())
            } else {
                Err(ConfigError::Range { field, value, min, max })
            }
        };
        let at_most = |field, value, share, max, of, of_value| {
            if value <= max {
                Ok(())
            } else {
                Err(ConfigError::TooLarge { field, value, max, share, of, of_value })
            }
        };
        let at_least = |field, value, of, of_value| {
            if value >= of_value { Ok(()) } else { Err(ConfigError::TooSmall { field, value, of, of_value }) }
        };
        let (retained, message) = (self.retention_bytes, self.max_message);
        range("retention_bytes", retained, 1 << 16, BUFFER_BYTES_MAX)?;
        range("max_message", message, 1, limits::MESSAGE_MAX)?;
        at_most("max_message", message, "a quarter of ", retained / 4, "retention_bytes", retained)?;
        range("hold_back_bytes", self.hold_back_bytes, 1, BUFFER_BYTES_MAX)?;
        for (field, value) in [
            ("hold_back_bytes", self.hold_back_bytes),
            ("publish_window_bytes", self.publish_window_bytes),
            ("held_alone_bytes", self.held_alone_bytes),
        ] {
            at_least(field, value, "max_message", message)?;
        }
        for (field, value) in
            [("publish_window_bytes", self.publish_window_bytes), ("held_alone_bytes", self.held_alone_bytes)]
        {
            at_most(field, value, "half of ", retained / 2, "retention_bytes", retained)?;
        }
        range("min_rate", self.min_rate, 0, 1 << 30)?;
        range("streams_max", self.streams_max, 16, 1 << 20)?;
        range("channels_per_origin_max", self.channels_per_origin_max, 0, 1 << 20)?;
        range("members_max", self.members_max, 2, 1 << 20)?;
        at_least("dialable_high", self.dialable_high, "neighbors_high", high)?;
        range("dialable_high", self.dialable_high, 1, NEIGHBORS_MAX)?;
        range("passive_max", self.passive_max, 8, 1 << 12)?;
        range("candidates_max", self.candidates_max, 8, 1 << 16)?;
        range("full_mesh_members_max", self.full_mesh_members_max, 1, NEIGHBORS_MAX + 1)?;
        for (field, value, min) in [
            ("connect_timeout", self.connect_timeout, TIME_MIN),
            ("slow_after", self.slow_after, TIME_MIN),
            ("resolve_interval", self.resolve_interval, TIME_MIN),
            ("audit_interval", self.audit_interval, TIME_MIN),
            ("repair_limit", self.repair_limit, TIME_MIN),
            ("leave_timeout", self.leave_timeout, Duration::ZERO),
        ] {
            if !(min..=TIME_MAX).contains(&value) {
                return Err(ConfigError::Time { field, value, min });
            }
        }
        Ok(())
    }

    /// Returns the maximum number of channels that one origin may have active at once.
    pub(crate) fn active_channels(&self) -> usize {
        match self.channels_per_origin_max {
            0 => ACTIVE_CHANNELS_DEFAULT.min(self.streams_max / 2),
            channels => channels.min(self.streams_max),
        }
    }

    /// Returns the number of channels per origin that a member running release 0.1.0 tracks, assuming that it
    /// has the same configuration as this node.
    pub(crate) const fn legacy_channels(&self) -> usize {
        if self.channels_per_origin_max == 0 { LEGACY_CHANNELS_MAX } else { self.channels_per_origin_max }
    }

    /// Returns the maximum number of channels that one origin may use in one epoch, idle ones included.
    pub(crate) fn channels_per_join(&self) -> usize {
        self.active_channels().max(self.streams_max / 2)
    }

    /// Returns the maximum number of streams that the node remembers of publishers that are gone.
    pub(crate) fn past_streams_max(&self) -> usize {
        self.streams_max.min(PAST_STREAMS_MAX)
    }

    /// Returns the maximum number of members that form a full mesh.
    #[must_use]
    pub(crate) fn full_mesh(&self) -> usize {
        self.full_mesh_members_max.min(self.neighbors_high + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn presets_are_valid() {
        assert_eq!(Config::default().validate(), Ok(()));
        for preset in [Config::peer_channel(), Config::lan(), Config::internet()] {
            assert_eq!(preset.validate(), Ok(()));
        }
    }

    #[test]
    fn memory_budget_of_128_mib_gives_the_default_config() {
        assert_eq!(Config::default().within(128 << 20), Config::default());
        assert_eq!(Config::default().within(16 << 20).validate(), Ok(()));
        let text = Config::default().within(8 << 20).validate().unwrap_err().to_string();
        assert!(text.contains("publish_window_bytes is 524288, it must be at least max_message"), "{text}");
    }

    #[test]
    fn validation_error_names_the_invalid_field() {
        let check = |change: &dyn Fn(&mut Config), part: &str| {
            let mut config = Config::default();
            change(&mut config);
            let text = config.validate().unwrap_err().to_string();
            assert!(text.contains(part), "{text}");
        };
        check(&|c| c.neighbors_low = 0, "low 0");
        check(&|c| c.neighbors_target = 13, "target 13");
        check(&|c| c.neighbors_high = 65, "<= 64");
        check(&|c| c.audit_interval = Duration::ZERO, "audit_interval is 0ns, it must be 100ms to 86400s");
        check(&|c| c.resolve_interval = Duration::MAX, "resolve_interval is 18446744073709551615.999999999s");
        check(
            &|c| c.dialable_high = 11,
            "dialable_high is 11, it must be at least neighbors_high, which is 12",
        );
        check(&|c| c.dialable_high = 65, "dialable_high is 65, it must be 1 to 64");
        check(&|c| c.max_message = 65 << 20, "max_message is 68157440");
        check(&|c| c.publish_window_bytes = 1, "publish_window_bytes");
        check(&|c| c.held_alone_bytes = 1 << 30, "held_alone_bytes");
    }

    #[test]
    fn dependent_limit_error_names_both_fields() {
        let check = |change: &dyn Fn(&mut Config), text: &str| {
            let mut config = Config::default();
            change(&mut config);
            assert_eq!(config.validate().unwrap_err().to_string(), text);
        };
        check(
            &|c| c.retention_bytes = 100_000,
            "max_message is 1048576, it must be at most a quarter of retention_bytes, which is 100000: \
             lower it to 25000 or raise retention_bytes",
        );
        check(
            &|c| (c.retention_bytes, c.max_message) = (100_000, 25_000),
            "publish_window_bytes is 8388608, it must be at most half of retention_bytes, which is 100000: \
             lower it to 50000 or raise retention_bytes",
        );
        check(
            &|c| c.hold_back_bytes = 1000,
            "hold_back_bytes is 1000, it must be at least max_message, which is 1048576: \
             raise it or lower max_message",
        );
    }
}
