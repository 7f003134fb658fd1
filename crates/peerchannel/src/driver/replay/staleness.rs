//! Detects when a listing of latest values has become incomplete. No I/O.
//!
//! A subscription to latest values skips older messages, because the listing stands for them. An archive that gets
//! such a message only after the listing may have a value that neither the listing nor a stream will bring.

use peerchannel_wire::{Growth, StreamId};

use super::plan::Cut;
use super::survey::Survey;

#[derive(Debug, Default)]
pub(super) struct Staleness {
    /// Where the core's streams stood when the subscription began.
    skipped: Cut,
    is_stale: bool,
}

impl Staleness {
    pub(super) fn note_start(&mut self, cut: &Cut) {
        self.skipped.clone_from(cut);
    }

    pub(super) fn note_survey(&mut self, survey: &Survey) {
        self.is_stale |= survey.streams.iter().any(|(stream, offers)| {
            offers.iter().filter_map(|offer| offer.growth).any(|growth| self.may_be_skipped(stream, growth))
        });
    }

    /// Whether the values have to be listed again. The caller does that.
    pub(super) fn take(&mut self) -> bool {
        std::mem::take(&mut self.is_stale)
    }

    /// What an archive got live follows the start of the subscription, unless the core knew of it before.
    fn may_be_skipped(&self, stream: &StreamId, growth: Growth) -> bool {
        let is_live = growth.live_since == Some(growth.before.next());
        let precedes_start = self.skipped.get(stream).is_some_and(|skipped| growth.before < *skipped);
        growth.through > growth.before && (!is_live || precedes_start)
    }
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::{ChannelName, Epoch, Listed, NodeId, Sequence, Tier};

    use super::super::source::Source;
    use super::*;

    /// Whether an archive's growth calls for a listing, if the subscription began after message 3.
    fn is_stale(before: u64, through: u64, live_since: Option<u64>) -> bool {
        let (origin, epoch) = (NodeId::from_bytes([1; 32]), Epoch::new(1).unwrap());
        let stream = StreamId { origin, epoch, channel: ChannelName::new("c").unwrap() };
        let (mut staleness, mut growth) = (Staleness::default(), Growth::default());
        staleness.note_start(&[(stream.clone(), Sequence::ZERO.plus(3))].into());
        (growth.before, growth.through) = (Sequence::ZERO.plus(before), Sequence::ZERO.plus(through));
        growth.live_since = live_since.and_then(Sequence::new);
        let mut survey = Survey::new(vec![Source { member: None, tier: Tier::Archive }], |_| false);
        survey.add(0, Listed::new(stream), Some(growth), |_| true);
        staleness.note_survey(&survey);
        staleness.take() && !staleness.take()
    }

    #[test]
    fn values_are_listed_again_when_an_archive_gets_a_message_that_may_have_been_skipped() {
        assert!(is_stale(2, 3, Some(3)), "it is from before the start");
        assert!(is_stale(5, 6, None) && is_stale(5, 7, Some(7)), "the archive has fetched it");
        assert!(!is_stale(3, 9, Some(4)) && !is_stale(2, 2, None));
    }
}
