//! The configuration of a node in one mesh.

use peerchannel_mesh::ConfigError;

/// The configuration of a node in one mesh: protocol settings and subscription limits. `Config::default()`
/// suits most programs.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Config {
    /// Protocol settings: neighbor counts, message sizes, retention and timeouts.
    pub mesh: peerchannel_mesh::Config,
    /// Maximum bytes queued in one subscription. Default 16 MiB (a guess).
    ///
    /// A message that is larger than the limit is counted as half the limit. A full subscription drops its
    /// oldest items and reports their number. History may use at most half of the limit.
    pub subscription_bytes: usize,
    /// Maximum number of items queued in one subscription. Default 65 536 (a guess).
    pub subscription_items: usize,
    /// Whether this node answers other members' requests for [diagnostics](crate::Mesh::inspect): its links,
    /// counters and version, but no channel names or messages. Default `true`.
    pub diagnostics: bool,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            mesh: peerchannel_mesh::Config::default(),
            subscription_bytes: 16 << 20,
            subscription_items: 65_536,
            diagnostics: true,
        }
    }
}

impl Config {
    /// Returns the settings of WCF Peer Channel: min 2, ideal 3, max 7 neighbors, echo of own messages, and
    /// messages of at most 64 KiB that are flooded over every link.
    #[must_use]
    pub fn peer_channel() -> Self {
        Self { mesh: peerchannel_mesh::Config::peer_channel(), ..Self::default() }
    }

    /// Validates every field.
    ///
    /// # Errors
    /// [`ConfigError`] names the first invalid field.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let at_least_one = |field, value| {
            if value > 0 { Ok(()) } else { Err(ConfigError::Range { field, value, min: 1, max: usize::MAX }) }
        };
        at_least_one("subscription_bytes", self.subscription_bytes)?;
        at_least_one("subscription_items", self.subscription_items)?;
        self.mesh.validate()
    }
}
