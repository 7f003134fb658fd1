//! How a connection's packets travel.

use std::fmt;
use std::net::SocketAddr;

/// The way that a connection's packets take at the moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Path {
    /// Straight to an address that one side dialed.
    Direct,
    /// Straight to the peer, after a relay introduced the two.
    Punched,
    /// Through a relay, which cannot read them.
    Relayed {
        /// The relay's address.
        relay: SocketAddr,
    },
}

impl Path {
    /// `direct`, `punched` or `relayed`.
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
