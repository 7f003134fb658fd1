//! The platform layer on an operating system.

use std::io;

use if_addrs::IfAddr;
pub use tokio::task::spawn_blocking;

use crate::Interface;

/// Whether a node can send and receive UDP datagrams.
pub const HAS_UDP: bool = true;

/// Whether there is a file system. Code that tests this is left out of a page's download.
pub const HAS_FILES: bool = true;

/// Returns the addresses of the machine's interfaces.
///
/// # Errors
/// Fails if the system does not list them.
pub fn interfaces() -> io::Result<Vec<Interface>> {
    let convert = |interface: if_addrs::Interface| Interface {
        ip: interface.ip(),
        netmask: match &interface.addr {
            IfAddr::V4(address) => address.netmask.into(),
            IfAddr::V6(address) => address.netmask.into(),
        },
        index: interface.index,
        is_up: interface.is_oper_up(),
        name: interface.name,
    };
    Ok(if_addrs::get_if_addrs()?.into_iter().map(convert).collect())
}

/// Clocks and timers.
pub mod time {
    pub use std::time::Instant as StdInstant;
    use std::time::SystemTime;

    pub use tokio::time::error::Elapsed;
    pub use tokio::time::{Instant, Sleep, sleep, sleep_until, timeout, timeout_at};

    /// Reads the wall clock.
    #[inline]
    #[must_use]
    pub fn system_now() -> SystemTime {
        SystemTime::now()
    }

    /// Converts a time of the runtime's clock to the type that quinn and sans-IO code use.
    #[inline]
    #[must_use]
    pub fn into_std(instant: Instant) -> StdInstant {
        instant.into_std()
    }

    /// The inverse of [`into_std`].
    #[inline]
    #[must_use]
    pub fn from_std(instant: StdInstant) -> Instant {
        Instant::from_std(instant)
    }
}
