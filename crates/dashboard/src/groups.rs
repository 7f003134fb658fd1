//! The consumer groups that the dashboard shows, and the loop that queries them while a page is open.
//!
//! A query reads each group's backlog from the archives, so it is much more expensive than a page update.

use std::sync::Arc;
use std::time::Duration;

use peerchannel::Mesh;
use peerchannel_work::{GroupError, GroupStatus, groups};
use serde::Serialize;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

/// Minimum time between the end of one query and the start of the next. After a slower query, the interval is
/// as long as that query took.
const INTERVAL_MIN: Duration = Duration::from_secs(3);

/// Timeout of one query (a guess).
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// The number of messages at which the count of a backlog stops (a guess).
const BACKLOG_MAX: u64 = 10_000;

/// Maximum number of displayed groups, equal to the limit on displayed channels.
const GROUPS_MAX: usize = 256;

/// The result of the last successful query.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct GroupList {
    listed: Vec<Group>,
    omitted: usize,
    /// Why the last query failed, in which case the list is outdated.
    error: Option<String>,
}

#[derive(Debug, Clone, Serialize)]
struct Group {
    name: String,
    channel: String,
    pattern: bool,
    backlog: u64,
    backlog_exact: bool,
    workers: Vec<Worker>,
    acknowledged: u64,
    retries: u64,
    dead_letters: u64,
    dead_letter_channel: String,
    lost: u64,
}

#[derive(Debug, Clone, Serialize)]
struct Worker {
    node: String,
    name: String,
    running: u32,
}

/// The latest [`GroupList`], which is refreshed only while it is being read.
#[derive(Debug, Default)]
pub(crate) struct Groups {
    latest: watch::Sender<Arc<GroupList>>,
    was_read: Notify,
}

impl Groups {
    /// Returns the latest list, and requests a newer one.
    pub(crate) fn read(&self) -> Arc<GroupList> {
        self.was_read.notify_one();
        self.latest.borrow().clone()
    }

    /// Queries the mesh on demand.
    pub(crate) async fn refresh(&self, mesh: &Mesh) -> ! {
        self.refresh_with(|| groups(mesh, BACKLOG_MAX)).await
    }

    async fn refresh_with<F>(&self, query: impl Fn() -> F) -> !
    where
        F: Future<Output = Result<Vec<GroupStatus>, GroupError>>,
    {
        loop {
            self.was_read.notified().await;
            let began = Instant::now();
            let result = match timeout(QUERY_TIMEOUT, query()).await {
                Ok(result) => result.map_err(|error| error.to_string()),
                Err(_) => Err("the query timed out".to_owned()),
            };
            self.latest.send_modify(|latest| match result {
                Ok(groups) => *latest = Arc::new(GroupList::new(groups)),
                Err(error) => Arc::make_mut(latest).error = Some(error),
            });
            sleep(began.elapsed().max(INTERVAL_MIN)).await;
        }
    }
}

impl GroupList {
    fn new(groups: Vec<GroupStatus>) -> Self {
        let omitted = groups.len().saturating_sub(GROUPS_MAX);
        Self { listed: groups.into_iter().take(GROUPS_MAX).map(Group::new).collect(), omitted, error: None }
    }
}

impl Group {
    fn new(status: GroupStatus) -> Self {
        let workers = status.workers.iter().map(|worker| Worker {
            node: worker.node.to_string(),
            name: worker.name.as_str().to_owned(),
            running: worker.running,
        });
        Self {
            workers: workers.collect(),
            name: status.name,
            channel: status.channel,
            pattern: status.is_pattern,
            backlog: status.backlog.messages,
            backlog_exact: status.backlog.is_exact,
            acknowledged: status.acknowledged,
            retries: status.retries,
            dead_letters: status.dead_letters,
            dead_letter_channel: status.dead_letter_channel,
            lost: status.lost,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn groups_are_queried_only_on_demand_and_at_intervals() {
        let (groups, queries) = (Groups::default(), Cell::new(0));
        let query = || {
            queries.set(queries.get() + 1);
            std::future::ready(Err(GroupError::Unanswered))
        };
        let page = async {
            sleep(INTERVAL_MIN * 10).await;
            assert_eq!(queries.get(), 0);
            for _ in 0..25 {
                groups.read();
                sleep(INTERVAL_MIN / 10).await;
            }
            assert_eq!(queries.get(), 3);
            // The last read causes one more query.
            sleep(INTERVAL_MIN * 10).await;
            assert_eq!(queries.get(), 4);
            assert_eq!(groups.read().error, Some(GroupError::Unanswered.to_string()));
        };
        tokio::select! {
            never = groups.refresh_with(query) => match never {},
            () = page => {}
        }
    }
}
