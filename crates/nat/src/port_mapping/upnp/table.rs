//! Reading a UPnP gateway's table of mappings, which takes one request per entry.

use std::time::Duration;

use igd_next::PortMappingProtocol::UDP;
use igd_next::aio::Gateway;
use igd_next::aio::tokio::Tokio;
use igd_next::{GetGenericPortMappingEntryError as ReadError, PortMappingEntry, RequestError};
use tokio::time::timeout;

use super::{INVALID_ARGS, NO_SUCH_ENTRY};

/// Limits on one reading (guesses). At a limit, the entries that were not read are unknown.
const ENTRIES_MAX: u32 = 1024;
const UNPARSABLE_MAX: u32 = 16;
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// What the table reveals about an external UDP port.
pub(super) enum Lookup {
    Found(PortMappingEntry),
    /// The whole table was read, and the port is not in it.
    Absent,
    /// The gateway lists nothing. Its table is either empty or hidden.
    Unlisted,
    /// The port may be in a part of the table that could not be read.
    Unknown,
}

/// Returns the UDP mappings that can be read within the limits. Only the gateway protects any others.
pub(super) async fn list(gateway: &Gateway<Tokio>) -> Vec<PortMappingEntry> {
    let mut table = Vec::new();
    let outcome = search(gateway, |entry| {
        table.push(entry);
        None
    });
    if matches!(outcome.await, Lookup::Unknown) {
        tracing::debug!(entries = table.len(), "the NAT gateway's table was read only in part");
    }
    table
}

/// Reads the table up to the entry for `external_port`.
pub(super) async fn look_up(gateway: &Gateway<Tokio>, external_port: u16) -> Lookup {
    search(gateway, |entry| (entry.external_port == external_port).then_some(entry)).await
}

/// Passes each UDP entry to `select`, until that returns one.
async fn search(
    gateway: &Gateway<Tokio>,
    mut select: impl FnMut(PortMappingEntry) -> Option<PortMappingEntry>,
) -> Lookup {
    let read = async {
        let mut unparsable = 0;
        for index in 0..ENTRIES_MAX {
            let is_nothing_listed = index == unparsable;
            match gateway.get_generic_port_mapping_entry(index).await {
                Ok(entry) if entry.protocol == UDP => {
                    if let Some(entry) = select(entry) {
                        return Lookup::Found(entry);
                    }
                }
                Ok(_) => {}
                Err(error) if is_unparsable(&error) && unparsable < UNPARSABLE_MAX => unparsable += 1,
                Err(error) if is_nothing_listed && is_answer(&error) => return Lookup::Unlisted,
                Err(error) if is_end(&error) && unparsable == 0 => return Lookup::Absent,
                Err(_) => break,
            }
        }
        Lookup::Unknown
    };
    timeout(READ_TIMEOUT, read).await.unwrap_or(Lookup::Unknown)
}

const fn is_unparsable(error: &ReadError) -> bool {
    matches!(error, ReadError::RequestError(RequestError::InvalidResponse(_)))
}

/// Returns whether the error is the gateway's answer, and not a failure of the connection.
const fn is_answer(error: &ReadError) -> bool {
    match error {
        ReadError::RequestError(error) => {
            matches!(error, RequestError::ErrorCode(..) | RequestError::InvalidResponse(_))
        }
        _ => true,
    }
}

/// Returns whether the error marks the end of the table. Not every gateway uses the standard code.
const fn is_end(error: &ReadError) -> bool {
    matches!(
        error,
        ReadError::SpecifiedArrayIndexInvalid
            | ReadError::RequestError(RequestError::ErrorCode(INVALID_ARGS | NO_SUCH_ENTRY, _))
    )
}
