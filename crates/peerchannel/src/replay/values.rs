//! Fetching of one source's latest values into the core, so that this node's writes supersede them.

use std::sync::Arc;

use peerchannel_catchup::{Checked, Source};
use peerchannel_store::{ValueKey, ValueStamp};
use peerchannel_wire::{LoggedBatch, ReplayQuery, ReplayReply, ReplayRequest, Sequence};

use super::session::SessionError;
use super::source::Reading;
use super::verify::Verifier;
use crate::host::Host;

/// One source's value of a key.
pub(crate) struct Value {
    pub(crate) key: ValueKey,
    pub(crate) sequence: Sequence,
    pub(crate) stamp: ValueStamp,
    pub(crate) logged: LoggedBatch,
}

/// Fetches one source's values in key order, and passes those that `select` accepts to the core. Stops at the
/// key `through`, if given.
pub(crate) async fn learn(
    host: &Arc<Host>,
    source: Source,
    query: ReplayQuery,
    through: Option<ValueKey>,
    select: impl FnMut(&Value) -> bool,
) -> Result<(), SessionError> {
    learn_with(host, source, query, through, select, Verifier::default()).await
}

pub(super) async fn learn_with(
    host: &Arc<Host>,
    source: Source,
    mut query: ReplayQuery,
    through: Option<ValueKey>,
    mut select: impl FnMut(&Value) -> bool,
    mut verifier: Verifier,
) -> Result<(), SessionError> {
    let mut reading = Reading::open(host, source, ReplayRequest::Values(source.tier, query.clone())).await?;
    while through.is_none() || query.after < through {
        let (publisher, frame) = reading.next_with_publisher().await?;
        if let Some(publisher) = publisher {
            verifier.learn(host, source, publisher)?;
        }
        let logged = match frame {
            ReplayReply::End(_) => break,
            ReplayReply::Batch(logged) if query.contains(&logged.stream) => logged,
            _ => return Err(SessionError::Violation("a frame that was not asked for")),
        };
        let in_order = logged.value_key().filter(|(key, _)| Some(key) > query.after.as_ref());
        let (key, sequence) = in_order.ok_or(SessionError::Violation("a value out of order"))?;
        let value =
            Value { key, sequence, stamp: ValueStamp::new(&logged.stream, &logged.batch, sequence), logged };
        if select(&value) {
            let checked = verifier.check(host, source, &value.logged)?;
            if !checked.may_be_forged {
                keep(host, &value.logged, &checked);
            }
        }
        query.after = Some(value.key);
    }
    Ok(())
}

/// Passes a verified value to the core. If the propagation filter or a missing certificate forbids retaining
/// the value, passes only its timestamp.
pub(super) fn keep(host: &Host, logged: &LoggedBatch, checked: &Checked) {
    let Ok(memory) = host.memory() else { return };
    if checked.propagates() {
        memory.retain_values(logged);
    } else if let Some((key, _)) = logged.value_key() {
        memory.note_value_date(&key, logged.batch.published_ms());
    }
}
