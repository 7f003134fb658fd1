//! Merges the latest values of several sources, which all send them in the order of channel and key.

use std::sync::Arc;

use peerchannel_store::{ValueKey, ValueStamp};
use peerchannel_wire::{LoggedBatch, ReplayQuery, ReplayReply, ReplayRequest, Sequence};

use super::session::SessionError;
use super::source::{Reading, Source};
use super::verify::{Checked, Verifier};
use crate::driver::host::Host;

/// The key and the sequence of the one message that has its body in the batch of a value.
pub(super) fn key_of(value: &LoggedBatch) -> Option<(ValueKey, Sequence)> {
    let (sequence, key) =
        value.batch.keys().find(|(sequence, _)| value.batch.payload_of(*sequence).is_some())?;
    Some(((value.stream.channel.clone(), key.clone()), sequence))
}

/// One source's value of a key.
pub(super) struct Value {
    pub(super) key: ValueKey,
    pub(super) sequence: Sequence,
    pub(super) stamp: ValueStamp,
    pub(super) logged: LoggedBatch,
}

/// An open answer of each source.
pub(super) struct Values {
    host: Arc<Host>,
    query: ReplayQuery,
    verifier: Verifier,
    // With its next value, if that is here. Those that ended are removed.
    open: Vec<(Source, Reading, Option<Value>)>,
}

impl Values {
    /// An error names the source that caused it.
    pub(super) async fn ask(
        host: &Arc<Host>,
        sources: &[Source],
        query: ReplayQuery,
    ) -> Result<Self, (Source, SessionError)> {
        let mut open = Vec::new();
        for source in sources.iter().copied() {
            let reading = source.ask(host, |tier| ReplayRequest::Values(tier, query.clone())).await;
            open.push((source, reading.map_err(|error| (source, error))?, None));
        }
        Ok(Self { host: host.clone(), query, verifier: Verifier::default(), open })
    }

    /// The newest value of the next key.
    pub(super) async fn next(&mut self) -> Result<Option<(Value, Checked)>, (Source, SessionError)> {
        for (source, reading, next) in self.open.iter_mut().filter(|(.., next)| next.is_none()) {
            let read = read(&self.host, &self.query, &mut self.verifier, reading).await;
            *next = read.map_err(|error| (*source, error))?;
        }
        self.open.retain(|(.., next)| next.is_some());
        let keys = self.open.iter().filter_map(|(.., next)| next.as_ref().map(|value| &value.key));
        self.query.after = keys.min().cloned();
        let key = self.query.after.as_ref();
        let rivals = self.open.iter_mut().filter_map(|(source, _, next)| {
            next.take_if(|value| Some(&value.key) == key).map(|value| (*source, value))
        });
        let newest =
            rivals.reduce(|best, other| if other.1.stamp.supersedes(&best.1.stamp) { other } else { best });
        let Some((source, value)) = newest else { return Ok(None) };
        let checked = self.verifier.check(&self.host, &value.logged).map_err(|error| (source, error))?;
        Ok(Some((value, checked)))
    }
}

/// The next value of one source; `None` at its end.
async fn read(
    host: &Host,
    query: &ReplayQuery,
    verifier: &mut Verifier,
    reading: &mut Reading,
) -> Result<Option<Value>, SessionError> {
    let mut frame = reading.next().await?;
    if let ReplayReply::Publisher(publisher) = frame {
        verifier.learn(host, publisher)?;
        frame = reading.next().await?;
    }
    match frame {
        ReplayReply::End(_) => Ok(None),
        ReplayReply::Batch(logged) if query.contains(&logged.stream) => {
            let in_order = key_of(&logged).filter(|(key, _)| Some(key) > query.after.as_ref());
            let (key, sequence) = in_order.ok_or(SessionError::Violation("a value out of order"))?;
            let stamp = ValueStamp::new(&logged.stream, &logged.batch, sequence);
            Ok(Some(Value { key, sequence, stamp, logged }))
        }
        _ => Err(SessionError::Violation("a frame that was not asked for")),
    }
}
