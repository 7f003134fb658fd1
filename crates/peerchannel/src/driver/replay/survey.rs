//! Asks every source at once which streams it holds.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use peerchannel_wire::limits::WIDE_CURSOR_STREAMS_MAX;
use peerchannel_wire::{
    Channels, Listed, ReplayEnd, ReplayQuery, ReplayReply, ReplayRequest, Sequence, SequenceSet, StreamId,
    Tier,
};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::session::SessionError;
use super::source::{SEARCH_MAX, Source};
use crate::driver::archives::Archives;
use crate::driver::host::Host;
use crate::types::StreamError;

/// How long silent sources are waited for once a good one has answered: a crashed member is not known as
/// such for some seconds.
const GRACE: Duration = Duration::from_secs(3);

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
    /// The sources that are the memory of a custodian.
    custodians: Vec<usize>,
    /// One of these is of a release without replay sessions.
    is_refused: bool,
    /// The channels of the archives that answered, and of those that are absent or did not.
    answered: Vec<Channels>,
    unanswered: Vec<Channels>,
}

/// What one source holds of one stream.
#[derive(Debug)]
pub(super) struct Offer {
    /// Its index.
    pub(super) source: usize,
    pub(super) expired: Sequence,
    pub(super) held: SequenceSet,
    /// The part of `held` that may lack messages.
    pub(super) doubtful: SequenceSet,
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
        Self::of(Source::all, host, query, matters).await
    }

    /// The same of the sources that `choose` names.
    pub(super) async fn of(
        choose: fn(&Host, &Archives, &Channels) -> Vec<Source>,
        host: &Arc<Host>,
        query: &ReplayQuery,
        matters: impl Fn(&Listed) -> bool,
    ) -> Self {
        let archives = host.archives();
        let sources = choose(host, &archives, &query.channels);
        let (sender, mut frames) = mpsc::channel(FRAMES_MAX);
        let mut tasks = JoinSet::new();
        for (index, source) in sources.iter().copied().enumerate() {
            let (host, query, sender) = (host.clone(), query.clone(), sender.clone());
            tasks.spawn(async move {
                if let Err(error) = list(&host, (index, source), query, &sender).await {
                    tracing::debug!(?source, %error, "a source of history did not answer");
                    let _ = sender.send((index, Err(error))).await;
                }
            });
        }
        let is_custodian = |index: &usize| {
            let neighbor = sources[*index].member.filter(|_| sources[*index].tier == Tier::Memory);
            neighbor.is_some_and(|node| host.with(|core, _| core.is_custodian_neighbor(node)) == Ok(true))
        };
        let custodians = (0..sources.len()).filter(is_custodian).collect();
        let mut survey = Self {
            custodians,
            sources: sources.into_iter().map(|source| (source, None)).collect(),
            ..Self::default()
        };
        let (limit, wants_archive) = (Instant::now() + SEARCH_MAX, host.knows_archive(&query.channels));
        let (mut open, mut answering, mut grace) =
            (survey.sources.len(), vec![false; survey.sources.len()], None);
        while open > 0 {
            let until = grace.filter(|_| !answering.contains(&true)).unwrap_or(limit);
            let Ok(Some((index, frame))) = timeout_at(until, frames.recv()).await else { break };
            answering[index] = matches!(frame, Ok(ReplayReply::Listed(_)));
            match frame {
                Ok(ReplayReply::Listed(listed)) if query.contains(&listed.stream) => {
                    survey.add(index, listed, &matters);
                }
                Ok(ReplayReply::Listed(_)) => {}
                Ok(ReplayReply::End(mut end)) => {
                    end.archived &= survey.sources[index].0.tier == Tier::Archive;
                    survey.sources[index].1 = Some(end);
                    open -= 1;
                }
                other => {
                    let is_refused = matches!(
                        other,
                        Err(SessionError::Stream(StreamError::NotTaken | StreamError::Unsupported))
                    );
                    survey.is_refused |= is_refused && survey.custodians.contains(&index);
                    open -= 1;
                }
            }
            if grace.is_none() && (survey.is_archived() || (!wants_archive && survey.has_custodian())) {
                grace = Some(Instant::now() + GRACE);
            }
            if Instant::now() >= limit {
                break;
            }
        }
        for archive in archives.all(&query.channels) {
            survey.note_archive(Source::of(archive), archive.stated(), &query.channels);
        }
        if let Some(store) = &host.archive {
            let kept: Vec<_> = store.rules().channels().cloned().collect();
            survey.note_archive(Source { member: None, tier: Tier::Archive }, Some(&kept), &query.channels);
        }
        survey
    }

    fn note_archive(&mut self, source: Source, stated: Option<&[Channels]>, asked: &Channels) {
        let end = self.sources.iter().find(|(other, _)| *other == source).and_then(|(_, end)| *end);
        let assumed = end.is_none_or(|end| end.archived).then(|| asked.clone());
        let kept =
            stated.unwrap_or(assumed.as_slice()).iter().filter(|kept| kept.may_overlap(asked)).cloned();
        if end.is_some() { &mut self.answered } else { &mut self.unanswered }.extend(kept);
    }

    pub(super) fn add(&mut self, source: usize, listed: Listed, matters: impl Fn(&Listed) -> bool) {
        let is_new = !self.streams.contains_key(&listed.stream);
        if is_new && self.streams.len() >= WIDE_CURSOR_STREAMS_MAX / 2 && !matters(&listed) {
            return;
        }
        let ranges = self.ranges + listed.held.ranges().chain(listed.doubtful.ranges()).count() + 1;
        if (is_new && self.streams.len() >= WIDE_CURSOR_STREAMS_MAX) || ranges > RANGES_MAX {
            self.truncated = true;
            return;
        }
        self.ranges = ranges;
        let Listed { stream, expired, held, doubtful, last_ms, start } = listed;
        let expired = if self.sources[source].0.tier == Tier::Archive { expired } else { Sequence::ZERO };
        let offers = self.streams.entry(stream).or_default();
        offers.retain(|offer| offer.source != source);
        offers.reserve_exact(1);
        offers.push(Offer { source, expired, held, doubtful, last_ms, start });
    }

    /// Whether an archive has answered that keeps all of the channels.
    pub(crate) fn is_archived(&self) -> bool {
        self.sources.iter().any(|(_, end)| end.is_some_and(|end| end.archived))
    }

    /// Whether a neighbor that keeps messages for others has answered.
    pub(crate) fn has_custodian(&self) -> bool {
        self.custodians.iter().any(|index| self.sources[*index].1.is_some())
    }

    /// Whether an archive keeps the channels, or has not said that it does not.
    pub(crate) const fn may_be_archived(&self) -> bool {
        !self.answered.is_empty() || !self.unanswered.is_empty()
    }

    /// The channels in which a missing message may be in an archive that did not answer.
    pub(super) fn unanswered(&self) -> &[Channels] {
        &self.unanswered
    }

    /// Whether a live archive did not answer.
    pub(super) fn has_silent_archive(&self) -> bool {
        self.sources.iter().any(|(source, end)| source.tier == Tier::Archive && end.is_none())
    }

    /// Whether there are channels of which every archive is missing.
    pub(super) fn lacks_archive(&self) -> bool {
        let is_covered = |channels| self.answered.iter().any(|kept| kept.covers(channels));
        !self.is_archived() && !self.unanswered.iter().all(is_covered)
    }

    /// Whether the sources that know the most may be missing.
    pub(super) fn is_unanswered(&self) -> bool {
        // Short-lived neighbors that hold nothing know no more than this node.
        let has_neighbors = self.sources.iter().any(|(source, _)| source.member.is_some());
        let needs_custodian = !self.custodians.is_empty() || (has_neighbors && self.streams.is_empty());
        !self.is_archived()
            && (self.lacks_archive() || self.is_refused || (needs_custodian && !self.has_custodian()))
    }

    /// Whether a source of a tier holds a message, or has let it expire.
    pub(crate) fn has(&self, tier: Tier, stream: &StreamId, sequence: Sequence) -> bool {
        let holds = |offer: &Offer| offer.held.contains(sequence) && !offer.doubtful.contains(sequence);
        let has = |offer: &Offer| {
            self.sources[offer.source].0.tier == tier && (sequence <= offer.expired || holds(offer))
        };
        self.streams.get(stream).is_some_and(|offers| offers.iter().any(has))
    }
}

/// Passes on the frames of a listing through its end.
async fn list(
    host: &Arc<Host>,
    (index, source): (usize, Source),
    query: ReplayQuery,
    frames: &mpsc::Sender<(usize, Result<ReplayReply, SessionError>)>,
) -> Result<(), SessionError> {
    let mut reading = source.ask(host, |tier| ReplayRequest::List(tier, query)).await?;
    loop {
        let frame = reading.next().await?;
        let goes_on = matches!(frame, ReplayReply::Listed(_));
        if frames.send((index, Ok(frame))).await.is_err() || !goes_on {
            return Ok(());
        }
    }
}
