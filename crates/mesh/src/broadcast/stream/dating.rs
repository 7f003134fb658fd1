//! Maintenance of stream timelines, which record how old a stream's messages are. This node uses them to skip
//! messages that were published before it joined.

use std::time::Duration;

use peerchannel_wire::{Position, Sequence, StreamId};

use super::dormant::{Cause, Dormant};
use super::table::{Evidence, FollowError, StreamTable};
use crate::context::{Context, Moment, Timeline};
use crate::input::LinkId;
use crate::time::Time;

impl StreamTable {
    /// Returns whether this node is a custodian.
    pub(crate) fn is_custodian(&self) -> bool {
        self.custodian
    }

    /// Sets whether this node is a custodian. Only a custodian updates a stream's timeline whenever messages
    /// of the stream arrive.
    pub(crate) fn set_custodian(&mut self, now: Time, custodian: bool) {
        self.custodian = custodian;
        if custodian {
            self.checkpoint_all(now);
        }
    }

    /// Adds a checkpoint to each stream's timeline, which records that the messages received so far existed
    /// at `now`.
    pub(crate) fn checkpoint_all(&mut self, now: Time) {
        for (_, inbound) in self.table.iter_mut() {
            inbound.checkpoint(now);
        }
    }

    /// Adds `lasted` to the recorded age of all messages, to account for a period in which this node's clock
    /// was stopped.
    pub(crate) fn age_by(&mut self, lasted: Duration) {
        self.table.iter_mut().for_each(|(_, inbound)| inbound.timeline.age_by(lasted));
        self.dormant.age_by(lasted);
        self.evicted = self.evicted.map(|at| at.minus(lasted));
        self.forgotten = self.forgotten.map(|at| at.minus(lasted));
        self.local.age_by(lasted);
        self.selection.age_by(lasted);
    }

    /// Returns a stream's position and its timeline (the ages of its messages), or `None` if the stream has
    /// not begun. This node's own uncommitted messages are omitted, since a joining node must not skip them
    /// as history.
    pub(crate) fn timeline_of(&self, cx: &Context, stream: &StreamId) -> Option<(Sequence, &Timeline)> {
        let found = if cx.is_own(stream) {
            self.local.committed(&stream.channel)
        } else if let Some(dormant) = self.dormant.get(stream) {
            Some((dormant.position, &dormant.timeline))
        } else {
            let inbound = self.get(stream).filter(|inbound| inbound.proven || !inbound.presumed_old);
            inbound.map(|inbound| (inbound.processed(), &inbound.timeline))
        };
        found.filter(|(position, _)| *position > Sequence::ZERO)
    }

    /// Returns the position of a dormant stream, or zero for any other.
    pub(crate) fn dormant_position(&self, stream: &StreamId) -> Sequence {
        self.dormant.get(stream).map_or(Sequence::ZERO, |dormant| dormant.position)
    }

    /// Iterates over the dormant streams that may have messages from `moment` or later.
    pub(crate) fn dormant_since(&self, moment: Moment) -> impl Iterator<Item = &StreamId> {
        self.dormant.advanced_since(moment)
    }

    /// Records that this node has copied the messages up to `last` of a stream that it has never followed, so that it can
    /// offer them to a returning neighbor. Only the publisher's clock dates them.
    pub(crate) fn note_restored(&mut self, stream: &StreamId, last: Sequence, published: Moment) {
        if self.get(stream).is_some() || self.is_dormant_through(stream, Sequence::ZERO) {
            return;
        }
        // The source of a copy names the streams, and must not displace those that this node has followed.
        if self.dormant.get(stream).is_none() && self.dormant.is_half_full() {
            self.forgotten = self.forgotten.max(Some(published));
            return;
        }
        let timeline = Timeline::default();
        let new = Dormant { position: last, unfetched: Sequence::ZERO, timeline, cause: Cause::Restored };
        let mut dormant = self.dormant.remove(stream).unwrap_or(new);
        dormant.position = dormant.position.max(last);
        dormant.timeline.record(published, last);
        self.insert_dormant(stream, dormant);
    }

    /// Returns the last message of a stream that its timeline shows to be older than `moment`.
    pub(crate) fn last_before(&self, stream: &StreamId, moment: Moment) -> Sequence {
        self.table.get(stream).map_or(Sequence::ZERO, |inbound| inbound.timeline.before(moment))
    }

    /// Returns the time by which a message was published, if this node has had it or learned its age.
    pub(crate) fn published_by(&self, stream: &StreamId, sequence: Sequence) -> Option<Moment> {
        self.table.get(stream)?.timeline.published_by(sequence)
    }

    /// Sets a stream's starting position from a neighbor's baseline that has no timelines. The messages up to
    /// `position` are skipped as history. Since their age is unknown, this node records that they already
    /// existed at the time `dated`.
    pub(crate) fn start_after(
        &mut self,
        now: Time,
        from: LinkId,
        position: &Position,
        dated: Moment,
    ) -> Result<(), FollowError> {
        let inbound = self.follow(&position.stream, position.contiguous, Evidence::Advertised, now)?;
        let dropped = inbound.skip_to(position.contiguous);
        inbound.progress = now;
        inbound.sources.note(from, position.contiguous);
        inbound.timeline.record(dated, position.contiguous);
        self.held_bytes -= dropped;
        self.fingerprint = None;
        Ok(())
    }

    /// Skips a stream's messages up to `through` as history, and records that the stream began before this
    /// node joined.
    pub(crate) fn skip_history(&mut self, stream: &StreamId, through: Sequence) {
        if let Some(inbound) = self.table.get_mut(stream) {
            inbound.is_past = true;
            self.held_bytes -= inbound.skip_to(through);
            self.fingerprint = None;
        }
    }

    /// Skips a stream's messages up to the sequence `history`, because a neighbor's timeline shows them to be
    /// older than this node's join. `position` is that neighbor's position. `is_late` is set if the timeline
    /// arrived after the baseline.
    pub(crate) fn skip_dated(
        &mut self,
        now: Time,
        from: LinkId,
        position: &Position,
        history: Sequence,
        is_late: bool,
    ) {
        let Some(inbound) = self.table.get_mut(&position.stream) else { return };
        inbound.is_past |= is_late;
        inbound.progress = now;
        inbound.repair = None;
        inbound.sources.note(from, position.contiguous);
        inbound.unfetched = history;
        self.held_bytes -= inbound.skip_to(history);
        self.fingerprint = None;
    }
}
