//! The totals of each channel in a log, computed one page at a time.

use std::collections::BTreeMap;

use peerchannel_wire::{ChannelSummary, LoggedBatch, ReplayQuery, StreamId};

use crate::error::StoreError;
use crate::log::{Log, ValueKey};

/// The progress of a summary, which reads the streams and then the latest values.
#[derive(Debug)]
pub(crate) enum Summary {
    Streams { after: Option<StreamId> },
    Values { after: Option<ValueKey> },
    Done,
}

impl Summary {
    /// Reads the next page, and returns one part for each of its channels.
    pub(crate) fn page(
        &mut self,
        log: &(impl Log + ?Sized),
        query: &ReplayQuery,
    ) -> Result<Vec<ChannelSummary>, StoreError> {
        let mut parts = Vec::new();
        match self {
            Self::Streams { after } => {
                let page = log.streams(query, after.as_ref())?;
                for listed in page.items.iter().filter(|listed| listed.held.first().is_some()) {
                    let mut part = ChannelSummary::of_stream(listed);
                    part.bytes = log.stream_bytes(listed)?;
                    parts.push(part);
                }
                *self = match page.next {
                    Some(next) => Self::Streams { after: Some(next) },
                    None => Self::Values { after: None },
                };
            }
            Self::Values { after } => {
                let page = log.values(query, after.as_ref())?;
                parts.extend(page.items.iter().filter_map(|(value, _)| part_of_value(value)));
                *self = match page.next {
                    Some(next) => Self::Values { after: Some(next) },
                    None => Self::Done,
                };
            }
            Self::Done => {}
        }
        Ok(by_channel(parts))
    }
}

/// Returns `None` for a deletion.
fn part_of_value(value: &LoggedBatch) -> Option<ChannelSummary> {
    let ((channel, _), sequence) = value.value_key()?;
    if value.batch.payload_of(sequence)?.is_empty() {
        return None;
    }
    let mut part = ChannelSummary::new(channel);
    part.values = 1;
    part.bytes = value.batch.encoded().len() as u64;
    part.last_ms = value.batch.published_ms();
    Some(part)
}

fn by_channel(parts: Vec<ChannelSummary>) -> Vec<ChannelSummary> {
    let mut sums = BTreeMap::<_, ChannelSummary>::new();
    for part in parts {
        sums.entry(part.channel.clone()).and_modify(|sum| sum.add_part(&part)).or_insert(part);
    }
    sums.into_values().collect()
}
