//! Whether a requested history reaches back further than the messages that the sources still keep.

use peerchannel_wire::{Sequence, StreamId, Window};

use crate::placement::{self, choose_leader};
use crate::survey::{Offer, Survey};

/// Returns whether messages in `window` may have been evicted from all sources.
pub(crate) fn reaches_into(window: Window, survey: &Survey) -> bool {
    let since_ms = match window {
        Window::Last(0) => return false,
        Window::Last(count) => survey
            .more_since_ms()
            .unwrap_or_else(|| choose_leader(&survey.streams, survey.sources.len(), count).1),
        Window::Since(ms) => ms,
    };
    // A listing from memory omits the streams of which nothing is left.
    survey.evicted_ms() >= Some(since_ms)
        || survey.streams.iter().any(|(stream, offers)| lacks_beginning(stream, offers, survey, since_ms))
}

/// Returns whether the messages that are gone from the beginning of a stream may be from `since_ms` or later.
fn lacks_beginning(stream: &StreamId, offers: &[Offer], survey: &Survey, since_ms: u64) -> bool {
    let expired = placement::expired(offers, survey);
    let end = offers.iter().map(Offer::end).max().unwrap_or_default();
    let first_held = offers.iter().filter_map(|offer| offer.held.first()).min();
    let gone = first_held.map_or(end, Sequence::previous).max(expired);
    if gone == Sequence::ZERO {
        return false;
    }
    if gone >= end {
        return offers.iter().any(|offer| offer.last_ms >= since_ms);
    }
    let start = offers.iter().filter_map(|offer| offer.start).min();
    if start.is_none_or(|(first, first_ms)| first > gone.next() || first_ms < since_ms) {
        return false;
    }
    let expired_ms = offers.iter().filter_map(|offer| Some(offer.growth?.expired_ms)).max();
    let gone_before_ms = expired_ms.filter(|_| expired == gone).or(survey.evicted_ms());
    stream.epoch.get() >= since_ms || gone_before_ms.is_none_or(|ms| ms >= since_ms)
}
