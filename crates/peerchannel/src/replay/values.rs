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

/// Where the reading of an answer has stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stop {
    AtEnd,
    AtLastKey,
}

/// Fetches one source's values in key order, and passes those that `select` accepts to the core.
pub(super) async fn learn(
    host: &Arc<Host>,
    source: Source,
    query: ReplayQuery,
    select: impl FnMut(&Value) -> bool,
    verifier: Verifier,
) -> Result<(), SessionError> {
    let mut reading = Reading::open(host, source, ReplayRequest::Values(source.tier, query.clone())).await?;
    read_values(host, (source, &mut reading), query, None, select, verifier).await?;
    Ok(())
}

/// Reads an answer with values, up to the key `last` if there is one.
pub(super) async fn read_values(
    host: &Arc<Host>,
    (source, reading): (Source, &mut Reading),
    mut query: ReplayQuery,
    last: Option<&ValueKey>,
    mut select: impl FnMut(&Value) -> bool,
    mut verifier: Verifier,
) -> Result<Stop, SessionError> {
    loop {
        let (publisher, frame) = reading.next_with_publisher().await?;
        if let Some(publisher) = publisher {
            verifier.learn(host, source, publisher)?;
        }
        let logged = match frame {
            ReplayReply::End(_) => return Ok(Stop::AtEnd),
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
        if last.is_some_and(|last| value.key >= *last) {
            return Ok(Stop::AtLastKey);
        }
        query.after = Some(value.key);
    }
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
