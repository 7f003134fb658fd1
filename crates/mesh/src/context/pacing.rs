//! Pacing of acknowledgements, digests and pulls. These are the control frames whose volume grows with the
//! number of streams.
//!
//! A link's control lane queues 256 KiB, and the link is closed if that queue overflows. With thousands of
//! streams, these frames would overflow it. This module therefore delays them while the lane is busy. The
//! delayed frames keep their order on each link, but other control frames may overtake them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use peerchannel_wire::limits::POSITIONS_MAX;
use peerchannel_wire::{ControlFrame, DigestContent, DigestRange, Position, StreamId, StreamRange};

use super::outputs::Outputs;
use crate::input::LinkId;
use crate::output::Output;

/// Maximum bytes of paced control frames that the node outputs on a link at once. The node then waits, so
/// that the driver can report congestion.
///
/// The driver reports congestion when the link's control queue is half full. The other half has space for
/// `BURST` bytes plus one 64 KiB frame. The queue therefore cannot overflow before the driver's report
/// arrives.
const BURST: usize = 32 * 1024;

/// Maximum bytes of paced control frames queued for one link. This is enough for one acknowledgement in each
/// of 16,384 busy channels.
const LINK_MAX: usize = 4 << 20;

/// Maximum bytes of paced control frames queued for all links together (a guess).
const TOTAL_MAX: usize = 16 << 20;

/// Divisor that lowers the pacing queue limits for frames that may be dropped (`Paced::Repeatable`). Such
/// frames may fill only a quarter of `LINK_MAX` and of `TOTAL_MAX`.
const REPEATABLE_SHARE: usize = 4;

/// Estimated size in bytes of one stream's entry in a control frame, excluding the channel name. Pacing uses
/// this estimate for both the encoded size and the size in memory.
const ENTRY_BYTES: usize = 72;

/// The pacing class of a frame, with its size in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Paced {
    /// A frame that may be dropped if the pacing queue is full. This node sends it again later if it is still
    /// needed.
    Repeatable(usize),
    /// A frame that is never dropped. If the pacing queue is full, the frame goes straight to the driver,
    /// which may then close the link.
    Essential(usize),
    /// One of several frames that together list all streams.
    ///
    /// Such a frame stays in the pacing queue as long as necessary, and counts against no queue limit. Memory
    /// is still bounded, because this node queues at most two such lists per link: one baseline and one list
    /// of acknowledgements.
    Listing(usize),
}

impl Paced {
    /// Returns the pacing class of a control frame, or `None` if frames of its type are never delayed.
    pub(super) fn of(frame: &ControlFrame) -> Option<Self> {
        let positions = |list: &[Position]| Self::bytes(list.iter().map(|position| &position.stream));
        let ranges = |list: &[StreamRange]| Self::bytes(list.iter().map(StreamRange::stream));
        let digest = |range: &DigestRange| {
            let content = match &range.content {
                DigestContent::Fingerprint(_) => ENTRY_BYTES,
                DigestContent::Positions { positions: list, .. } => positions(list),
            };
            content + Self::bytes(range.from.iter().chain(&range.until))
        };
        Some(match frame {
            ControlFrame::Digest(list) => Self::Repeatable(list.iter().map(digest).sum()),
            ControlFrame::Pull(list) | ControlFrame::Gone(list) | ControlFrame::NotFromMe(list) => {
                Self::Repeatable(ranges(list))
            }
            ControlFrame::Announce(list) => Self::Essential(ranges(list)),
            ControlFrame::Ack(list) => Self::Essential(positions(list)),
            ControlFrame::Baseline { positions: list, .. } => Self::Listing(positions(list)),
            ControlFrame::Unwanted(list) | ControlFrame::Wanted(list) => Self::Essential(Self::bytes(list)),
            _ => return None,
        })
    }

    /// Returns an upper estimate of the bytes of a list with one entry per stream.
    pub(crate) fn bytes<'a>(streams: impl IntoIterator<Item = &'a StreamId>) -> usize {
        streams.into_iter().map(|stream| ENTRY_BYTES + stream.channel.as_str().len()).sum()
    }
}

/// The per-link queues of delayed control frames.
#[derive(Debug, Default)]
pub(crate) struct Pacing {
    // Invariant: no queue is empty.
    queues: BTreeMap<LinkId, Queue>,
    // Invariant: the bytes of all queues.
    bytes: usize,
    /// Links whose control lane is more than half full.
    congested: BTreeSet<LinkId>,
    /// Bytes output on each link since the driver last took the outputs.
    output_bytes: Vec<(LinkId, usize)>,
}

#[derive(Debug, Default)]
struct Queue {
    frames: VecDeque<Waiting>,
    // Invariant: the bytes of all frames that are not part of a listing.
    bytes: usize,
}

#[derive(Debug)]
struct Waiting {
    frame: ControlFrame,
    bytes: usize,
    is_listing: bool,
}

impl Pacing {
    /// Outputs a paced control frame, or queues it if the link is busy. If the queue is full, a frame of the
    /// class `Paced::Repeatable` is dropped.
    pub(super) fn send(&mut self, outputs: &mut Outputs, link: LinkId, frame: ControlFrame, paced: Paced) {
        let (bytes, share) = match paced {
            Paced::Repeatable(bytes) => (bytes, REPEATABLE_SHARE),
            Paced::Essential(bytes) | Paced::Listing(bytes) => (bytes, 1),
        };
        let queued = self.queues.get(&link).map(|queue| queue.bytes);
        let output_bytes = output_bytes_on(&mut self.output_bytes, link);
        if queued.is_none() && *output_bytes < BURST && !self.congested.contains(&link) {
            *output_bytes += bytes;
            return outputs.push(Output::Control { link, frame });
        }
        if matches!(paced, Paced::Listing(_)) {
            let waiting = Waiting { frame, bytes, is_listing: true };
            return self.queues.entry(link).or_default().frames.push_back(waiting);
        }
        let queued = queued.unwrap_or(0);
        // Every link may queue one burst, so that others cannot starve it by using up the common share.
        let total_max = if queued < BURST { TOTAL_MAX } else { TOTAL_MAX / share };
        if queued < LINK_MAX / share && self.bytes < total_max {
            self.bytes += self.queues.entry(link).or_default().push(frame, bytes);
        } else if matches!(paced, Paced::Essential(_)) {
            self.output_all(outputs, link);
            outputs.push(Output::Control { link, frame });
        }
    }

    fn output_all(&mut self, outputs: &mut Outputs, link: LinkId) {
        let queue = self.queues.remove(&link).unwrap_or_default();
        self.bytes -= queue.bytes;
        queue
            .frames
            .into_iter()
            .for_each(|Waiting { frame, .. }| outputs.push(Output::Control { link, frame }));
    }

    /// Outputs about `BURST` bytes of queued frames on each link that is not congested.
    pub(crate) fn flush(&mut self, outputs: &mut Outputs) {
        for (&link, queue) in self.queues.iter_mut().filter(|(link, _)| !self.congested.contains(link)) {
            let output_bytes = output_bytes_on(&mut self.output_bytes, link);
            while *output_bytes < BURST
                && let Some(Waiting { frame, bytes, is_listing }) = queue.frames.pop_front()
            {
                *output_bytes += bytes;
                if !is_listing {
                    queue.bytes -= bytes;
                    self.bytes -= bytes;
                }
                outputs.push(Output::Control { link, frame });
            }
        }
        self.queues.retain(|_, queue| !queue.frames.is_empty());
    }

    /// Drops the unsent frames of the list of acknowledgements for all streams that is queued for `link`.
    /// Called when a newer list replaces that list.
    pub(crate) fn cancel_ack_listing(&mut self, link: LinkId) {
        let Some(queue) = self.queues.get_mut(&link) else { return };
        queue.frames.retain(|waiting| !(waiting.is_listing && matches!(waiting.frame, ControlFrame::Ack(_))));
        if queue.frames.is_empty() {
            self.queues.remove(&link);
        }
    }

    /// Returns whether frames are queued for a link that is not congested.
    pub(crate) fn is_ready(&self) -> bool {
        self.queues.keys().any(|link| !self.congested.contains(link))
    }

    pub(crate) fn set_congested(&mut self, link: LinkId, congested: bool) {
        _ = if congested { self.congested.insert(link) } else { self.congested.remove(&link) };
    }

    pub(crate) fn on_outputs_taken(&mut self) {
        self.output_bytes.clear();
    }

    /// Drops the queue and congestion state of a link that can no longer send.
    pub(crate) fn forget_link(&mut self, link: LinkId) {
        self.congested.remove(&link);
        self.bytes -= self.queues.remove(&link).map_or(0, |queue| queue.bytes);
    }
}

fn output_bytes_on(output_bytes: &mut Vec<(LinkId, usize)>, link: LinkId) -> &mut usize {
    let index = output_bytes.iter().position(|(id, _)| *id == link).unwrap_or_else(|| {
        output_bytes.push((link, 0));
        output_bytes.len() - 1
    });
    &mut output_bytes[index].1
}

impl Queue {
    /// Appends a frame to the queue, or merges it into the last queued frame. Returns the number of bytes by
    /// which the queue grew.
    fn push(&mut self, frame: ControlFrame, bytes: usize) -> usize {
        let added = match (self.frames.back_mut(), frame) {
            (
                Some(Waiting { frame: ControlFrame::Ack(last), bytes: size, is_listing: false }),
                ControlFrame::Ack(more),
            ) if last.len() + more.len() <= POSITIONS_MAX => {
                last.extend(more);
                *size += bytes;
                bytes
            }
            (_, frame) => {
                let bytes = bytes + size_of::<ControlFrame>();
                self.frames.push_back(Waiting { frame, bytes, is_listing: false });
                bytes
            }
        };
        self.bytes += added;
        added
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queues_of_congested_links_are_bounded() {
        let (mut pacing, mut outputs) = (Pacing::default(), Outputs::default());
        for link in (0..8).map(LinkId) {
            pacing.set_congested(link, true);
            for paced in [Paced::Repeatable(1000), Paced::Essential(1000)] {
                for _ in 0..3000 {
                    pacing.send(&mut outputs, link, ControlFrame::Ping(0), paced);
                    assert!(pacing.bytes < TOTAL_MAX + 2000);
                    assert!(pacing.queues.values().all(|queue| queue.bytes < LINK_MAX + 2000));
                }
            }
        }
        assert!(!outputs.is_empty() && !pacing.is_ready());
        (0..8).for_each(|link| pacing.forget_link(LinkId(link)));
        assert_eq!(pacing.bytes, 0);
    }

    #[test]
    fn link_can_queue_frames_even_if_other_links_used_up_the_shared_budget() {
        let (mut pacing, mut outputs) = (Pacing::default(), Outputs::default());
        for link in (0..8).map(LinkId) {
            pacing.set_congested(link, true);
            for _ in 0..3000 {
                pacing.send(&mut outputs, link, ControlFrame::Ping(0), Paced::Repeatable(1000));
            }
            assert!(outputs.is_empty() && pacing.queues.contains_key(&link), "{link:?}");
        }
    }
}
