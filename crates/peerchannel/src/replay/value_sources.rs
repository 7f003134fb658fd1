//! The selection of archives and neighbors that this node asks for a key's values when it writes the key, and
//! the timeouts for their answers.

use std::sync::Arc;
use std::time::Duration;

use peerchannel_catchup::Source;
use peerchannel_runtime::time::{Instant, timeout, timeout_at};
use peerchannel_wire::{Channels, ReplayQuery, Tier, Window};
use tokio::task::JoinSet;

use super::roster::archive_sources;
use super::session::SessionError;
use super::values::learn;
use super::verify::Verifier;
use crate::host::Host;

/// `ANSWER_WAIT` is how long this node waits for an archive to answer a query for values, when the caller
/// could proceed without an archive.
///
/// `GRACE` is how long the node waits for the remaining sources once enough have answered. Both values are
/// guesses.
pub(crate) const ANSWER_WAIT: Duration = Duration::from_secs(3);
const GRACE: Duration = Duration::from_millis(500);

/// Maximum number of neighbors queried in addition to the archives.
const NEIGHBORS_MAX: usize = 2;

/// Returns the reachable archives that may store `channels`, and a few neighbors, preferably custodians.
pub(crate) fn value_sources(host: &Host, channels: &Channels) -> Vec<Source> {
    let mut sources = archive_sources(host, &host.members().archives(), channels);
    sources.retain(|source| if source.member.is_some() { host.is_online() } else { host.keeps(channels) });
    let is_custodian = |node: &_| host.members().is_custodian_neighbor(*node);
    let (custodians, others): (Vec<_>, Vec<_>) =
        host.members().neighbors().into_iter().partition(is_custodian);
    let neighbors = if custodians.is_empty() && sources.is_empty() { others } else { custodians };
    let memory = |node| Source::memory(Some(node));
    sources.extend(neighbors.into_iter().take(NEIGHBORS_MAX).map(memory));
    sources
}

/// Queries all sources concurrently, and returns their answers. Once `archives_min` archives have answered,
/// the remaining sources get only a short grace period.
pub(crate) async fn ask_all<T: Send + 'static, F>(
    sources: Vec<Source>,
    archives_min: usize,
    ask: impl Fn(Source) -> F,
) -> Vec<(Source, T)>
where
    F: Future<Output = Result<T, SessionError>> + Send + 'static,
{
    let has_archive = sources.iter().any(|source| source.tier == Tier::Archive);
    let mut tasks = JoinSet::new();
    for source in sources {
        let answer = ask(source);
        tasks.spawn(async move { (source, answer.await) });
    }
    let mut answers = Vec::new();
    let mut archives = 0;
    let mut limit = None;
    loop {
        let ended = match limit {
            Some(limit) => timeout_at(limit, tasks.join_next()).await.unwrap_or_default(),
            None => tasks.join_next().await,
        };
        match ended {
            None => return answers,
            Some(Ok((source, Ok(answer)))) => {
                archives += usize::from(source.tier == Tier::Archive);
                answers.push((source, answer));
                if archives >= archives_min {
                    let end = Instant::now() + if has_archive && archives == 0 { ANSWER_WAIT } else { GRACE };
                    limit = Some(end.min(limit.unwrap_or(end)));
                }
            }
            Some(Ok((source, Err(error)))) => tracing::debug!(?source, %error, "a source of values failed"),
            Some(Err(_)) => {}
        }
    }
}

/// Fetches the values that this node wrote before a restart and whose timestamps are ahead of its current
/// clock. Values that the outbox sends afterwards then get later timestamps, and supersede the fetched ones.
/// Waits for a bounded time.
pub(crate) async fn learn_own_values(host: &Arc<Host>) {
    let _ = timeout(ANSWER_WAIT, host.settled()).await;
    let publisher = Some(host.info().node());
    let window = Window::Since(host.now_ms());
    let query = ReplayQuery { publisher, window, ..ReplayQuery::new(Channels::All) };
    let _ = timeout(ANSWER_WAIT, fetch_values(host, value_sources(host, &query.channels), &query)).await;
}

/// Loads the values of `sources` into the core, and returns the sources that answered.
pub(crate) async fn fetch_values(host: &Arc<Host>, sources: Vec<Source>, query: &ReplayQuery) -> Vec<Source> {
    let archives_min = usize::from(sources.iter().any(|source| source.tier == Tier::Archive));
    let ask = |source| {
        let host = host.clone();
        let query = query.clone();
        async move { learn(&host, source, query, |_| true, Verifier::default()).await }
    };
    ask_all(sources, archives_min, ask).await.into_iter().map(|(source, ())| source).collect()
}
