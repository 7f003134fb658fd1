//! Lists the channels of a mesh, by asking the sources of history for their totals.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use peerchannel_catchup::Source;
use peerchannel_runtime::time::timeout;
use peerchannel_wire::{
    ChannelName, ChannelSummary, Channels, ReplayQuery, ReplayReply, ReplayRequest, Tier,
};
use tokio::task::JoinSet;

use super::roster::candidates;
use super::session::SessionError;
use super::source::{Reading, SEARCH_MAX};
use crate::host::Host;
use crate::types::{ChannelInfo, ChannelList};

/// Maximum number of channels in one source's answer, and in the result. They take about 15 MiB.
const CHANNELS_MAX: usize = 1 << 17;

/// The latest publish time that is reported: the end of the year 9999. Peers choose these times.
const LAST_MS_MAX: u64 = 253_402_300_799_000;

type Totals = BTreeMap<ChannelName, ChannelSummary>;

/// Returns those of `channels` that this member may read, and of which an archive or a nearby member holds anything.
pub(crate) async fn list_channels(host: &Arc<Host>, channels: &Channels) -> ChannelList {
    let mut tasks = JoinSet::new();
    for candidate in candidates(host, channels, &BTreeSet::new()) {
        tasks.spawn(ask(host.clone(), candidate.source, channels.clone()));
    }
    let mut merged = BTreeMap::new();
    let mut lacks_part = host.members().archives().absent(channels).next().is_some();
    let mut has_answer = host.is_standalone();
    while let Some(Ok((source, totals, is_whole))) = tasks.join_next().await {
        let is_archive = source.tier == Tier::Archive;
        // Short-lived neighbors often leave before they answer.
        lacks_part |= !is_whole && (is_archive || !totals.is_empty());
        has_answer |= is_whole && (is_archive || source.member.is_some());
        for summary in totals.into_values() {
            if merged.len() == CHANNELS_MAX && !merged.contains_key(&summary.channel) {
                lacks_part = true;
            } else {
                merge(&mut merged, summary, source.tier);
            }
        }
    }
    ChannelList { channels: merged.into_values().collect(), complete: has_answer && !lacks_part }
}

/// Returns what a source has answered, and whether that is all.
async fn ask(host: Arc<Host>, source: Source, channels: Channels) -> (Source, Totals, bool) {
    let mut totals = Totals::new();
    let result = timeout(SEARCH_MAX, read(&host, source, &channels, &mut totals)).await;
    let result = result.unwrap_or_else(|elapsed| Err(elapsed.into()));
    if let Err(error) = &result {
        tracing::debug!(?source, %error, "a source of the channel list failed");
    }
    (source, totals, result.is_ok())
}

async fn read(
    host: &Arc<Host>,
    source: Source,
    channels: &Channels,
    totals: &mut Totals,
) -> Result<(), SessionError> {
    let request = ReplayRequest::Summary(source.tier, ReplayQuery::new(channels.clone()));
    let mut reading = Reading::open(host, source, request).await?;
    loop {
        let part = match reading.next().await? {
            ReplayReply::Channel(part) => part,
            // Release 0.3.0 and earlier list their streams instead.
            ReplayReply::Listed(listed) => ChannelSummary::of_stream(&listed),
            ReplayReply::End(_) => return Ok(()),
            _ => return Err(SessionError::Violation("a frame out of turn")),
        };
        let is_empty = part.messages == 0 && part.values == 0;
        if is_empty || !channels.contains(&part.channel) || !host.info().rights().may_read(&part.channel) {
            continue;
        }
        if totals.len() == CHANNELS_MAX && !totals.contains_key(&part.channel) {
            return Err(SessionError::Failed("too many channels".to_owned()));
        }
        totals.entry(part.channel.clone()).and_modify(|sum| sum.add_part(&part)).or_insert(part);
    }
}

/// Sources hold copies of the same messages, so the largest figure counts.
fn merge(merged: &mut BTreeMap<ChannelName, ChannelInfo>, summary: ChannelSummary, tier: Tier) {
    let info = merged.entry(summary.channel.clone()).or_insert(ChannelInfo {
        name: summary.channel,
        messages: 0,
        values: 0,
        bytes: 0,
        last_published: UNIX_EPOCH,
        archived: 0,
    });
    let last_published = UNIX_EPOCH + Duration::from_millis(summary.last_ms.min(LAST_MS_MAX));
    info.messages = info.messages.max(summary.messages);
    info.values = info.values.max(summary.values);
    info.bytes = info.bytes.max(summary.bytes);
    info.last_published = info.last_published.max(last_published);
    if tier == Tier::Archive {
        info.archived = info.archived.max(summary.messages);
    }
}
