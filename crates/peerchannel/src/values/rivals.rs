//! Queries to archives and neighbors for values that supersede this node's writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use peerchannel_catchup::Source;
use peerchannel_mesh::Published;
use peerchannel_runtime::time::{Instant, sleep, timeout};
use peerchannel_store::{ValueKey, ValueStamp};
use peerchannel_wire::{Channels, ReplayQuery, ReplayReply, ReplayRequest, Scan, StreamRange, Tier};

use super::precedence::{Dates, Precedence, Publication};
use crate::host::Host;
use crate::platform::millis;
use crate::replay::{ANSWER_WAIT, Lookups, Reading, SessionError, Value, ask_all};

/// The delays before successive attempts to read another member's clock.
///
/// To read the clock, this node asks the member for a value that this node has just written. The reply
/// includes the member's current time. Several attempts may be needed, because the value may not have reached
/// the member yet.
const READING_DELAYS: [Duration; 3] =
    [Duration::ZERO, Duration::from_millis(100), Duration::from_millis(200)];

/// A write of this node, with the data needed to find the values that supersede it.
#[derive(Debug, Clone)]
pub(super) struct OwnValue {
    /// The message that carries the write. Its sequence number is zero while it waits in the outbox.
    pub(super) message: Published,
    /// A lower bound on the write's timestamp, in ms since 1970.
    pub(super) stamp_ms: u64,
    /// The earliest timestamp of the values to request when checking this write for conflicts, in ms since
    /// 1970.
    pub(super) since_ms: u64,
    /// `published` is the write's publish time by the monotonic clock, and `published_ms` is that time by the
    /// wall clock. `slept` is how long the machine has been suspended since.
    pub(super) published: Instant,
    pub(super) published_ms: u64,
    pub(super) slept: Duration,
    /// Whether to trust an archive's storage time for a conflicting value whose timestamp is in the future.
    /// See [`Publication::trusts_storage_time`].
    pub(super) trusts_storage_time: bool,
}

/// A value that supersedes this node's write of the same key.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rival {
    pub(super) stamp: ValueStamp,
    pub(super) precedence: Precedence,
}

/// The combined answers of the archives and neighbors that were asked for conflicting values.
pub(super) struct Findings {
    pub(super) answers: usize,
    /// Number of answers from archives.
    pub(super) archives: usize,
    /// Whether a member other than this node answered.
    pub(super) has_remote: bool,
    pub(super) rivals: BTreeMap<ValueKey, Rival>,
}

/// One source's values for the keys being checked, and a reading of its clock.
#[derive(Default)]
struct Answer {
    values: BTreeMap<ValueKey, Sighting>,
    clock: Option<ClockReading>,
}

#[derive(Clone, Copy)]
struct Sighting {
    stamp: ValueStamp,
    dates: Dates,
    is_own: bool,
    is_rival: bool,
}

/// The time that another member's clock showed at some instant between `asked` and `answered`.
#[derive(Clone, Copy)]
struct ClockReading {
    now_ms: u64,
    asked: Instant,
    answered: Instant,
}

impl ClockReading {
    fn taken(now_ms: u64, asked: Instant) -> Self {
        Self { now_ms, asked, answered: Instant::now() }
    }
}

/// Asks `sources` for values that supersede the writes in `claims`, and passes those values to the core.
pub(super) async fn find(
    host: &Arc<Host>,
    lookups: &Arc<Lookups>,
    sources: Vec<Source>,
    claims: BTreeMap<ValueKey, OwnValue>,
    archives_min: usize,
) -> Findings {
    let claims = Arc::new(claims);
    let answers =
        ask_all(sources, archives_min, |source| ask(host.clone(), lookups.clone(), source, claims.clone()))
            .await;
    let rival = |(key, claim): (&ValueKey, &OwnValue)| {
        let sightings =
            || answers.iter().filter_map(|(_, answer)| Some((answer.values.get(key)?, answer.clock)));
        let values = sightings().map(|(sighting, _)| sighting);
        let newest =
            values.reduce(|best, other| if other.stamp.supersedes(&best.stamp) { other } else { best });
        let stamp = newest.filter(|newest| newest.is_rival)?.stamp;
        // An archive's verdict takes priority over a neighbor's.
        let verdicts = sightings()
            .filter(|(sighting, _)| sighting.stamp == stamp)
            .map(|(sighting, clock)| (sighting.dates.stored_ms.is_some(), claim.compare(sighting, clock)));
        Some((key.clone(), Rival { stamp, precedence: verdicts.max()?.1 }))
    };
    Findings {
        answers: answers.len(),
        has_remote: answers.iter().any(|(source, _)| source.member.is_some()),
        archives: answers.iter().filter(|(source, _)| source.tier == Tier::Archive).count(),
        rivals: claims.iter().filter_map(rival).collect(),
    }
}

async fn ask(
    host: Arc<Host>,
    lookups: Arc<Lookups>,
    source: Source,
    claims: Arc<BTreeMap<ValueKey, OwnValue>>,
) -> Result<Answer, SessionError> {
    let keys: Vec<_> = claims.iter().map(|(key, claim)| (key.clone(), claim.since_ms)).collect();
    let mut answer = Answer::default();
    let select = |value: &Value| {
        let Some((key, claim)) = claims.get_key_value(&value.key) else { return false };
        let sighting = claim.sight(value);
        answer.values.insert(key.clone(), sighting);
        sighting.is_rival
    };
    lookups.learn(&host, source, &keys, select).await?;
    let rivals = answer.values.iter().filter(|(_, value)| value.is_rival && !value.is_own);
    let contested: BTreeSet<_> = rivals.map(|((channel, _), _)| channel).collect();
    // The earliest sent write is the most likely to have arrived.
    let writes = claims.values().filter(|claim| contested.contains(&claim.message.stream.channel));
    let own = writes
        .min_by_key(|claim| (claim.message.sequence.get() == 0, claim.published, claim.message.sequence));
    if let Some(own) = own {
        answer.clock =
            timeout(ANSWER_WAIT, read_clock(&host, source, &own.message)).await.unwrap_or_default();
    }
    Ok(answer)
}

/// Reads a source's clock. An archive reports its time at the end of a scan. Any other member is asked for
/// this node's message `own`, and includes its time in the publisher record that precedes the message.
async fn read_clock(host: &Arc<Host>, source: Source, own: &Published) -> Option<ClockReading> {
    if source.tier == Tier::Archive {
        let channels = Channels::One(own.stream.channel.clone());
        let mut scan =
            Scan::new(ReplayQuery { publisher: Some(own.stream.origin), ..ReplayQuery::new(channels) }, None);
        scan.streams = vec![own.stream.clone()];
        scan.age_ms = Some(0);
        let asked = Instant::now();
        let mut reading =
            Reading::open(host, source, ReplayRequest::Scan(source.tier, Box::new(scan))).await.ok()?;
        loop {
            match reading.next().await.ok()? {
                ReplayReply::Scanned(_) => {}
                ReplayReply::ScanEnd(end) => return Some(ClockReading::taken(end.now_ms, asked)),
                // The archive runs a release without scans.
                _ => break,
            }
        }
    }
    let range = StreamRange::new(own.stream.clone(), own.sequence, own.sequence)?;
    let memory = Source::memory(source.member);
    for delay in READING_DELAYS {
        sleep(delay).await;
        let asked = Instant::now();
        let mut reading =
            Reading::open(host, memory, ReplayRequest::Read(memory.tier, vec![range.clone()])).await.ok()?;
        if let ReplayReply::Publisher(publisher) = reading.next().await.ok()? {
            return Some(ClockReading::taken(publisher.seen_ms, asked));
        }
    }
    None
}

impl OwnValue {
    fn sight(&self, Value { stamp, sequence, logged, .. }: &Value) -> Sighting {
        let ours = &self.message.stream;
        let theirs = &logged.stream;
        let published_ms = logged.batch.published_ms();
        let is_own = theirs.origin == ours.origin;
        let is_rival = if is_own {
            published_ms > self.stamp_ms && (theirs.epoch, *sequence) < (ours.epoch, self.message.sequence)
        } else {
            (published_ms, theirs.origin) > (self.stamp_ms, ours.origin)
        };
        let dates = Dates { published_ms, stored_ms: Some(logged.stored_ms).filter(|ms| *ms > 0) };
        Sighting { stamp: *stamp, dates, is_own, is_rival }
    }

    fn compare(&self, rival: &Sighting, clock: Option<ClockReading>) -> Precedence {
        if rival.is_own {
            return Precedence::Earlier;
        }
        let age_ms = |at: Instant| millis(at.saturating_duration_since(self.published) + self.slept);
        // Each of the two clocks is rounded to a millisecond.
        let source_ms = clock.map(|ClockReading { now_ms, asked, answered }| {
            now_ms.saturating_sub(age_ms(answered) + 1)
                ..=now_ms.saturating_sub(age_ms(asked)).saturating_add(1)
        });
        let own_ms = self.published_ms;
        let trusts_storage_time = self.trusts_storage_time;
        Publication { own_ms, source_ms, age_ms: age_ms(Instant::now()), trusts_storage_time }
            .compare(rival.dates)
    }
}
