//! The dead letters that operators have sent back, which the dispatcher reads from their channel as jobs.
//!
//! ```text
//!  a new list ─► unread ─► read ─ its jobs are finished ─► closing ─ the control value has changed ─► removed
//! ```
//!
//! The jobs have no cursor. While there is a list, the group's cursor stays where it is, so that the checkpoint keeps
//! their finished ranges, and a successor can read the whole list again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerchannel::{History, Subscription};
use prost::Message as _;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::group::control::{Control, LetterList};
use crate::group::frames::JobFrame;
use crate::group::position::Position;
use crate::group::stored::Kind;
use crate::group::{Settings, dead_letter, progress};

/// Delay before the dead letters are read again after a failure, or a list is closed again (a guess).
const RETRY_DELAY: Duration = Duration::from_secs(10);

pub(super) struct Returns {
    settings: Arc<Settings>,
    lists: BTreeMap<Bytes, List>,
    /// The letters of those lists that no scan has found.
    unread: BTreeSet<Position>,
    scan: Scan,
    /// Whether this worker was not allowed to read letters, and the workers have yet to learn of that.
    was_refused: bool,
    closing: JoinSet<()>,
}

struct List {
    value: LetterList,
    /// The jobs that may be unfinished. The list is closing once there are none.
    jobs: Vec<Position>,
}

enum Scan {
    Done,
    Due,
    Reading(Box<Subscription>),
    Failed { until: Instant },
}

pub(super) enum Returned {
    Job(Box<JobFrame>),
    /// The scan has ended. The letters that it has not found count as dead letters again.
    End {
        unfound: usize,
    },
    Failed(String),
    /// The next scan is due.
    Retry,
}

impl Returns {
    pub(super) fn new(settings: Arc<Settings>) -> Self {
        Self {
            settings,
            lists: BTreeMap::new(),
            unread: BTreeSet::new(),
            scan: Scan::Done,
            was_refused: false,
            closing: JoinSet::new(),
        }
    }

    /// Adopts the lists that are being sent back.
    pub(super) fn on_control(&mut self, control: &Control) {
        let before = self.lists.len();
        self.lists.retain(|key, _| control.lists().get(key).is_some_and(|list| list.is_returning));
        if self.lists.len() < before && !self.unread.is_empty() {
            let listed: BTreeSet<_> = self.lists.values().flat_map(|list| list.value.positions()).collect();
            self.unread.retain(|letter| listed.contains(letter));
        }
        for (key, value) in control.lists().iter().filter(|(_, list)| list.is_returning) {
            if !self.lists.contains_key(key) {
                self.unread.extend(value.positions());
                self.lists.insert(key.clone(), List::new(value.clone()));
                self.scan = Scan::Due;
            }
        }
        if self.lists.is_empty() {
            self.unread.clear();
            self.scan = Scan::Done;
        }
    }

    /// Reads all lists again, because the schedule has dropped its messages.
    pub(super) fn rewind(&mut self, control: &Control) {
        self.lists.clear();
        self.on_control(control);
    }

    /// Starts a scan if one is due.
    pub(super) async fn open(&mut self) -> Result<(), String> {
        if matches!(self.scan, Scan::Due) {
            let Settings { mesh, dead_letters, .. } = &*self.settings;
            let history = mesh
                .channel(dead_letters.as_str())
                .subscribe()
                .wait_for_keys()
                .history_with_echo(History::Last(u32::MAX));
            match history.await {
                Ok(history) => self.scan = Scan::Reading(Box::new(history)),
                Err(error) => {
                    self.scan = Scan::Done;
                    self.was_refused = true;
                    return Err(format!("{error}; they are dead letters again, so retry them once it may"));
                }
            }
        }
        Ok(())
    }

    /// Waits for the next result of the scan. Cancel safe.
    pub(super) async fn next(&mut self) -> Returned {
        let history = match &mut self.scan {
            Scan::Reading(history) => history,
            Scan::Done | Scan::Due => return std::future::pending().await,
            Scan::Failed { until } => {
                sleep_until(*until).await;
                self.scan = Scan::Due;
                return Returned::Retry;
            }
        };
        while !self.unread.is_empty()
            && let Some(item) = history.next_in_history().await
        {
            if dead_letter::may_be_repaired(&item) {
                self.scan = Scan::Failed { until: Instant::now() + RETRY_DELAY };
                return Returned::Failed(item.to_string());
            }
            if let Some(message) = item.message()
                && let Some((position, letter, job)) =
                    dead_letter::parse(&self.settings.mesh, &self.settings.names, &message)
                && letter.can_retry
                && self.unread.remove(&position)
            {
                return Returned::Job(Box::new(job));
            }
            tokio::task::coop::consume_budget().await;
        }
        self.scan = Scan::Done;
        Returned::End { unfound: self.unread.len() }
    }

    /// Closes the lists whose jobs are all finished.
    pub(super) fn close_finished(&mut self, is_held: impl Fn(Position) -> bool) {
        while self.closing.try_join_next().is_some() {}
        if !self.is_read() {
            return;
        }
        for (key, list) in self.lists.iter_mut().filter(|(_, list)| !list.jobs.is_empty()) {
            while list.jobs.pop_if(|job| !is_held(*job)).is_some() {}
            if list.jobs.is_empty() {
                let mut value = LetterList { is_returning: false, ..list.value.clone() };
                value.positions.retain(|letter| !self.unread.remove(&(*letter).into()));
                self.closing.spawn(close(self.settings.clone(), key.clone(), value.encode_to_vec().into()));
            }
        }
    }

    /// Returns whether the group's cursor must stay where it is.
    pub(super) fn holds_cursor(&self) -> bool {
        !self.lists.is_empty()
    }

    /// Returns whether the schedule has got every job.
    pub(super) const fn is_read(&self) -> bool {
        matches!(self.scan, Scan::Done)
    }

    /// Returns whether every letter that was sent back since the group last caught up has been read.
    pub(super) const fn is_complete(&self) -> bool {
        self.is_read() && !self.was_refused
    }

    pub(super) const fn note_caught_up(&mut self) {
        self.was_refused = false;
    }

    pub(super) const fn has_failed(&self) -> bool {
        matches!(self.scan, Scan::Failed { .. })
    }
}

impl List {
    fn new(value: LetterList) -> Self {
        Self { jobs: value.positions().map(Position::returned).collect(), value }
    }
}

async fn close(settings: Arc<Settings>, key: Bytes, value: Bytes) {
    let Settings { mesh, names, .. } = &*settings;
    while let Err(problem) = progress::publish(mesh, names, Kind::Control, key.clone(), value.clone()).await {
        tracing::warn!(group = names.group(), "cannot record that dead letters were retried: {problem}");
        sleep(RETRY_DELAY).await;
    }
}
