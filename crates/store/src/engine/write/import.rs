//! Bulk import of existing records into a new log, for a migration or a backup.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use super::appender::Appender;
use super::transaction::Transaction;
use crate::engine::log::Volume;
use crate::engine::record::Record;
use crate::engine::recovery::{IndexState, Recovered, recover};
use crate::error::Fault;
use crate::rules::Rules;

/// Maximum records per commit, which bounds the memory for index changes.
const RECORDS_MAX: usize = 4096;

pub(crate) struct Import(Appender);

impl Import {
    /// Starts an import into a volume, which must be empty.
    pub(crate) fn new(
        volume: &Arc<dyn Volume>,
        index_folder: Option<PathBuf>,
        rules: &Rules,
    ) -> Result<Self, Fault> {
        let Recovered { storage, dead, .. } = recover(volume, (index_folder, IndexState::Trusted), rules)?;
        Appender::new(Arc::new(storage), dead).map(Self)
    }

    /// Adds the records that `next` returns, until it returns `None`. `next` can see earlier records through
    /// the transaction.
    pub(crate) fn extend(
        &mut self,
        mut next: impl FnMut(&Transaction<'_>) -> Result<Option<(Record, Bytes)>, Fault>,
    ) -> Result<(), Fault> {
        loop {
            let mut budget = self.0.segment_bytes();
            let is_done = self.0.transact(|transaction| {
                while budget > 0 && transaction.record_count() < RECORDS_MAX {
                    let Some((record, body)) = next(transaction)? else { return Ok(true) };
                    budget = budget.saturating_sub(body.len() as u64);
                    transaction.add_with_body(record, body)?;
                }
                Ok(false)
            })?;
            if self.0.wants_checkpoint() {
                self.0.checkpoint()?;
            }
            if is_done {
                return Ok(());
            }
        }
    }

    /// Adds records without bodies.
    pub(crate) fn add(
        &mut self,
        records: impl IntoIterator<Item = Result<Record, Fault>>,
    ) -> Result<(), Fault> {
        let mut records = records.into_iter();
        self.extend(|_| Ok(records.next().transpose()?.map(|record| (record, Bytes::new()))))
    }

    pub(crate) fn finish(mut self) -> Result<(), Fault> {
        self.0.sync_head()?;
        self.0.checkpoint()
    }
}
