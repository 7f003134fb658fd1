//! The role and the store that follow from the options of a join, some of which exclude each other.

use peerchannel_mesh::{Config, Role};

use crate::types::{JoinError, StoreOptions};

/// Returns the node's role and its store, which may be only an outbox.
pub(super) fn resolve(
    config: &Config,
    role: Role,
    store: Option<StoreOptions>,
    outbox: Option<StoreOptions>,
) -> Result<(Role, Option<StoreOptions>), JoinError> {
    let archives = role != Role::Transient && store.as_ref().is_some_and(|store| store.archives);
    if config.standalone && (outbox.is_some() || (store.is_some() && !archives)) {
        Err(JoinError::StandaloneOutbox)
    } else if config.intermittent && archives {
        Err(JoinError::IntermittentArchive)
    } else if store.is_some() && outbox.is_some() {
        Err(JoinError::TwoStores)
    } else {
        Ok((if config.intermittent { Role::Transient } else { role }, store.or(outbox)))
    }
}
