//! Asks the archives which messages an operator has purged, for a reader that still holds some of them.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use peerchannel_catchup::Source;
use peerchannel_mesh::GapReason;
use peerchannel_wire::{
    ChannelName, Channels, MemberName, ReplayQuery, ReplayReply, ReplayRequest, Scan, Sequence, StreamId,
};

use super::roster::archive_sources;
use super::source::Reading;
use crate::host::Host;
use crate::types::Gap;

/// Maximum number of streams that one archive's answer may name. They take about 30 MiB.
const STREAMS_MAX: usize = 1 << 18;

/// Returns the messages that have expired in every archive, in those of `channels` that were purged up to a later time
/// than `since_ms`, each with that time. Returns `None` if there was no such purge, or an archive does not answer.
pub(crate) async fn purged(host: &Arc<Host>, channels: &Channels, since_ms: u64) -> Option<Vec<(Gap, u64)>> {
    let archives = host.members().archives();
    if archives.all(channels).count() > archives.live(channels).count() {
        return None;
    }
    let sources = archive_sources(host, &archives, channels);
    if purged_ms(host, &sources, channels).await? <= since_ms {
        return None;
    }
    let mut gone: BTreeMap<StreamId, Sequence> = BTreeMap::new();
    for source in &sources {
        let mut reading = Reading::open(
            host,
            *source,
            ReplayRequest::List(source.tier, ReplayQuery::new(channels.clone())),
        )
        .await
        .ok()?;
        while let ReplayReply::Listed(listed) = reading.next().await.ok()? {
            if gone.len() == STREAMS_MAX && !gone.contains_key(&listed.stream) {
                tracing::warn!("cannot tell which jobs were purged: the archives have too many streams");
                return None;
            }
            let last = gone.entry(listed.stream).or_insert(listed.expired);
            *last = listed.expired.min(*last);
        }
    }
    let mut times = HashMap::new();
    let mut gaps = Vec::new();
    for (stream, last) in gone.into_iter().filter(|(_, last)| *last > Sequence::ZERO) {
        if !times.contains_key(&stream.channel) {
            let time_ms = purged_ms(host, &sources, &Channels::One(stream.channel.clone())).await?;
            times.insert(stream.channel.clone(), time_ms);
        }
        let time_ms = times[&stream.channel];
        if time_ms > since_ms {
            gaps.push((
                Gap::new(stream, MemberName::default(), Sequence::ZERO.next(), last, GapReason::Gone),
                time_ms,
            ));
        }
    }
    Some(gaps)
}

/// Returns the latest time up to which one of `sources` has purged one of `channels`, or zero.
async fn purged_ms(host: &Arc<Host>, sources: &[Source], channels: &Channels) -> Option<u64> {
    let mut scan = Scan::new(ReplayQuery::new(channels.clone()), None);
    // The lookup of a stream that does not exist keeps the answer short.
    let channel = ChannelName::new("$none").ok()?;
    let epoch = host.info().epoch();
    scan.streams = vec![StreamId { origin: host.info().node(), epoch, channel }];
    let mut latest_ms = 0;
    for source in sources {
        let mut reading =
            Reading::open(host, *source, ReplayRequest::Scan(source.tier, Box::new(scan.clone())))
                .await
                .ok()?;
        while let frame @ (ReplayReply::ScanEnd(_) | ReplayReply::Scanned(_)) = reading.next().await.ok()? {
            if let ReplayReply::ScanEnd(end) = frame {
                latest_ms = latest_ms.max(end.purged_ms);
            }
        }
    }
    Some(latest_ms)
}
