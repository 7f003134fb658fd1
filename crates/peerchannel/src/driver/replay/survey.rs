//! Asks every source at once which streams it holds.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use peerchannel_wire::limits::WIDE_CURSOR_STREAMS_MAX;
use peerchannel_wire::{
    Listed, ReplayEnd, ReplayQuery, ReplayReply, ReplayRequest, Sequence, SequenceSet, StreamId,
};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::session::SessionError;
use super::source::Source;
use crate::driver::host::Host;

/// How long silent sources are waited for once a good one has answered: a crashed member is not known as
/// such for some seconds.
const GRACE: Duration = Duration::from_secs(3);

/// How long a listing may take as a whole, however much of it keeps coming (a guess).
const SURVEY_MAX: Duration = Duration::from_secs(120);

/// Most ranges of all listings together: 32 MiB.
const RANGES_MAX: usize = 1 << 21;

/// Frames between the sources and the survey.
const FRAMES_MAX: usize = 256;

/// What the sources hold.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    /// With the end of its answer, if that was complete.
    pub(super) sources: Vec<(Source, Option<ReplayEnd>)>,
    pub(super) streams: HashMap<StreamId, Vec<Offer>>,
    /// Streams that matter were left out.
    pub(super) truncated: bool,
    ranges: usize,
}

/// What one source holds of one stream.
#[derive(Debug)]
pub(super) struct Offer {
    /// Its index.
    pub(super) source: usize,
    pub(super) expired: Sequence,
    pub(super) held: SequenceSet,
    pub(super) last_ms: u64,
    pub(super) start: Option<(Sequence, u64)>,
}

impl Offer {
    pub(super) fn end(&self) -> Sequence {
        self.held.last().unwrap_or(self.expired)
    }
}

impl Survey {
    /// `matters` says which streams to keep once there are too many for all.
    pub(crate) async fn take(
        host: &Arc<Host>,
        query: &ReplayQuery,
        matters: impl Fn(&Listed) -> bool,
    ) -> Self {
        let sources = Source::all(host);
        let (sender, mut frames) = mpsc::channel(FRAMES_MAX);
        let mut tasks = JoinSet::new();
        for (index, source) in sources.iter().copied().enumerate() {
            let (host, query, sender) = (host.clone(), query.clone(), sender.clone());
            tasks.spawn(async move {
                if let Err(error) = list(&host, (index, source), query, &sender).await {
                    tracing::debug!(?source, %error, "a source of history did not answer");
                    let _ = sender.send((index, None)).await;
                }
            });
        }
        let mut survey =
            Self { sources: sources.into_iter().map(|source| (source, None)).collect(), ..Self::default() };
        let (limit, wants_archive) = (Instant::now() + SURVEY_MAX, host.knows_archive());
        let (mut open, mut answering, mut grace) =
            (survey.sources.len(), vec![false; survey.sources.len()], None);
        while open > 0 {
            let until = grace.filter(|_| !answering.contains(&true)).unwrap_or(limit);
            let Ok(Some((index, frame))) = timeout_at(until, frames.recv()).await else { break };
            answering[index] = matches!(frame, Some(ReplayReply::Listed(_)));
            match frame {
                Some(ReplayReply::Listed(listed)) if query.contains(&listed.stream) => {
                    survey.add(index, listed, &matters);
                }
                Some(ReplayReply::Listed(_)) => {}
                Some(ReplayReply::End(end)) => {
                    survey.sources[index].1 = Some(end);
                    open -= 1;
                }
                _ => open -= 1,
            }
            if grace.is_none() && survey.is_answered(wants_archive) {
                grace = Some(Instant::now() + GRACE);
            }
            if Instant::now() >= limit {
                break;
            }
        }
        survey
    }

    pub(super) fn add(&mut self, source: usize, listed: Listed, matters: impl Fn(&Listed) -> bool) {
        let is_new = !self.streams.contains_key(&listed.stream);
        if is_new && self.streams.len() >= WIDE_CURSOR_STREAMS_MAX / 2 && !matters(&listed) {
            return;
        }
        let ranges = self.ranges + listed.held.ranges().count() + 1;
        if (is_new && self.streams.len() >= WIDE_CURSOR_STREAMS_MAX) || ranges > RANGES_MAX {
            self.truncated = true;
            return;
        }
        self.ranges = ranges;
        let Listed { stream, expired, held, last_ms, start, .. } = listed;
        let offers = self.streams.entry(stream).or_default();
        offers.retain(|offer| offer.source != source);
        offers.reserve_exact(1);
        offers.push(Offer { source, expired, held, last_ms, start });
    }

    /// Whether an archive of the channels has answered; or, where there is none, any other member.
    pub(super) fn is_answered(&self, wants_archive: bool) -> bool {
        let good = |(source, end): &(Source, Option<ReplayEnd>)| {
            end.is_some_and(|end| end.archived || (!wants_archive && source.member.is_some()))
        };
        self.sources.iter().any(good)
    }

    /// Whether a source holds a message, or has let it expire.
    pub(crate) fn has(&self, stream: &StreamId, sequence: Sequence) -> bool {
        let has = |offer: &Offer| sequence <= offer.expired || offer.held.contains(sequence);
        self.streams.get(stream).is_some_and(|offers| offers.iter().any(has))
    }
}

/// Passes on the frames of a listing through its end.
async fn list(
    host: &Arc<Host>,
    (index, source): (usize, Source),
    query: ReplayQuery,
    frames: &mpsc::Sender<(usize, Option<ReplayReply>)>,
) -> Result<(), SessionError> {
    let mut reading = source.ask(host, |tier| ReplayRequest::List(tier, query)).await?;
    loop {
        let frame = reading.next().await?;
        let goes_on = matches!(frame, ReplayReply::Listed(_));
        if frames.send((index, Some(frame))).await.is_err() || !goes_on {
            return Ok(());
        }
    }
}
