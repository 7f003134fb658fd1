//! The network path of a connection.

use std::fmt;
use std::net::SocketAddr;

/// The route that a connection's packets currently take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Path {
    /// Direct, to an address that one side dialed.
    Direct,
    /// Direct, after hole punching coordinated through a relay.
    Punched,
    /// Through a relay, which cannot decrypt the packets.
    Relayed {
        /// The relay's address.
        relay: SocketAddr,
    },
}

impl Path {
    /// Returns `direct`, `punched` or `relayed`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Punched => "punched",
            Self::Relayed { .. } => "relayed",
        }
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Relayed { relay } => write!(f, "relayed by {relay}"),
            _ => f.write_str(self.name()),
        }
    }
}
