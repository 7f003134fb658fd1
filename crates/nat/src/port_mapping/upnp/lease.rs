//! One mapping on a UPnP gateway: its request, renewal and release.
//!
//! Not every gateway protects one host's mapping from another host, and a restarted gateway may have
//! reassigned the port. A lease therefore checks the gateway's table before it renews or removes its mapping.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use igd_next::PortMappingProtocol::UDP;
use igd_next::aio::Gateway;
use igd_next::aio::tokio::Tokio;
use igd_next::{AddPortError, RemovePortError};
use tokio::time::{Instant, timeout};

use super::table::{self, Lookup};
use super::{BoxError, DESCRIPTION, PERMANENT, bind_fails, forwards_to, is_refusal};

/// A mapping that the gateway has granted, or that is being requested.
#[derive(Clone)]
pub(super) struct Lease {
    gateway: Arc<Gateway<Tokio>>,
    local: SocketAddr,
    external_port: u16,
    seconds: u32,
    /// When the lease was last requested.
    requested: Timestamp,
}

/// Whether a lease's external port still forwards to its local address.
enum Ownership {
    Held,
    Lost,
    /// The gateway refuses the mapping without reporting a conflict.
    Refused,
    Unknown,
}

impl Lease {
    pub(super) fn new(
        gateway: Arc<Gateway<Tokio>>,
        local: SocketAddr,
        external_port: u16,
        seconds: u32,
    ) -> Self {
        Self { gateway, local, external_port, seconds, requested: Timestamp::now() }
    }

    /// Asks the gateway to create or overwrite the mapping.
    pub(super) async fn add(&self) -> Result<(), AddPortError> {
        self.gateway.add_port(UDP, self.external_port, self.local, self.seconds, DESCRIPTION).await
    }

    /// Extends the lease, or restores the mapping if the gateway has lost it. Returns the external address.
    pub(super) async fn renew(&mut self) -> Result<SocketAddr, BoxError> {
        if self.has_moved() {
            return Err("the local address has changed".into());
        }
        match table::look_up(&self.gateway, self.external_port).await {
            Lookup::Found(entry) if !forwards_to(&entry, self.local) => {
                return Err(AddPortError::PortInUse.into());
            }
            Lookup::Found(entry) if self.is_permanent() && entry.lease_duration == PERMANENT => {}
            // A permanent lease needs no extension, and a request could overwrite an unread entry.
            Lookup::Unknown if self.is_permanent() => {}
            _ => {
                let requested = Timestamp::now();
                self.add().await?;
                self.requested = requested;
            }
        }
        Ok(SocketAddr::new(self.gateway.get_external_ip().await?, self.external_port))
    }

    /// Removes the mapping, unless the port may have been reassigned. Returns whether the mapping is known to
    /// be gone.
    ///
    /// If the gateway does not reveal the port's owner within `check_timeout`, the mapping is removed only
    /// if this host still has its local address.
    pub(super) async fn release(&self, check_timeout: Duration) -> bool {
        if !self.is_permanent() && (self.has_expired() || self.has_moved()) {
            return self.has_expired();
        }
        match timeout(check_timeout, self.ownership()).await.unwrap_or(Ownership::Unknown) {
            Ownership::Lost => true,
            Ownership::Refused => false,
            Ownership::Unknown if self.has_moved() => false,
            Ownership::Held | Ownership::Unknown => self.remove().await,
        }
    }

    pub(super) const fn is_permanent(&self) -> bool {
        self.seconds == PERMANENT
    }

    /// Returns whether this host no longer has the lease's local address.
    pub(super) fn has_moved(&self) -> bool {
        bind_fails(SocketAddr::new(self.local.ip(), 0), ErrorKind::AddrNotAvailable)
    }

    /// Returns whether both leases are for one external port of one gateway, so that granting one ends the
    /// other.
    pub(super) fn shares_port_with(&self, other: &Self) -> bool {
        self.gateway.addr.ip() == other.gateway.addr.ip() && self.external_port == other.external_port
    }

    pub(super) fn is_same_mapping(&self, other: &Self) -> bool {
        self.shares_port_with(other) && self.local == other.local
    }

    pub(super) const fn external_port(&self) -> u16 {
        self.external_port
    }

    fn has_expired(&self) -> bool {
        self.requested.elapsed() >= Duration::from_secs(self.seconds.into())
    }

    async fn ownership(&self) -> Ownership {
        match table::look_up(&self.gateway, self.external_port).await {
            Lookup::Found(entry) if forwards_to(&entry, self.local) => Ownership::Held,
            Lookup::Found(_) | Lookup::Absent => Ownership::Lost,
            Lookup::Unknown if self.has_moved() => Ownership::Unknown,
            // Without the table, a gateway reveals another owner by refusing the mapping.
            Lookup::Unlisted | Lookup::Unknown => match self.add().await {
                Ok(()) => Ownership::Held,
                Err(AddPortError::PortInUse) => Ownership::Lost,
                Err(error) if is_refusal(&error) => Ownership::Refused,
                Err(_) => Ownership::Unknown,
            },
        }
    }

    async fn remove(&self) -> bool {
        match self.gateway.remove_port(UDP, self.external_port).await {
            Ok(()) | Err(RemovePortError::NoSuchPortMapping) => true,
            Err(error) => {
                tracing::debug!(%error, port = self.external_port, "the NAT gateway did not remove the mapping");
                false
            }
        }
    }
}

/// A time on two clocks. The monotonic clock may stop while the host sleeps, and the wall clock may be set
/// back.
#[derive(Clone, Copy)]
struct Timestamp {
    monotonic: Instant,
    wall: SystemTime,
}

impl Timestamp {
    fn now() -> Self {
        Self { monotonic: Instant::now(), wall: SystemTime::now() }
    }

    fn elapsed(self) -> Duration {
        self.monotonic.elapsed().max(self.wall.elapsed().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_asleep_counts_toward_expiry() {
        let (now, hour) = (Timestamp::now(), Duration::from_secs(3600));
        assert!(Timestamp { wall: now.wall - 2 * hour, ..now }.elapsed() > hour);
    }
}
