//! The links of one mesh: frame encoding, acknowledgements and send queue levels.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use peerchannel_mesh::{CloseCause, Farewell, Input, Lane as CoreLane, LinkId, LinkOpened};
use peerchannel_transport::{
    CloseReason, Connection, DatagramError, Lane, Link, Path, PushError, QueueLevel,
};
use peerchannel_wire::limits::{CHANNEL_NAME_MAX, POSITIONS_MAX};
use peerchannel_wire::{
    ControlFrame, DataFrame, EncodedFrame, LaneEncoder, LinkDiagnostics, LinkNumber, NodeId, PathKind,
    Position, Rights, encode_datagram,
};

use super::context::Context;
use super::inbox::Inbox;
use super::link_reader;
use crate::net::{Opened, Use};

/// Maximum number of bytes that the encoder adds to a data frame for a stream definition, which tells the
/// receiver the stream's full id.
const HEAD_MAX: usize = CHANNEL_NAME_MAX + 128;

/// Queued bytes at which a link is flushed before the end of the wakeup. A queue then fills only if QUIC is blocked.
const FLUSH_BYTES: usize = 32 * 1024;

/// Datagram size that every path supports from the start: the payload of a 1200-byte QUIC packet (measured:
/// 1162).
pub(super) const DATAGRAM_MIN: usize = 1162;

/// The links of one mesh.
#[derive(Default)]
pub(super) struct Links {
    entries: BTreeMap<LinkId, Entry>,
    // The links with pending acknowledgements.
    acknowledging: Vec<LinkId>,
    // Whether the pending acknowledgements have already waited for one wakeup.
    are_acks_due: bool,
    // Bytes received and sent on links that have closed.
    bytes_in: u64,
    bytes_out: u64,
    datagrams_dropped: u64,
    /// Number of links opened so far. It is also the id of the newest link.
    opened: u64,
    /// Inputs that the core has not received yet: changes of send queue levels and of peer addresses.
    inputs: VecDeque<Input>,
}

struct Entry {
    link: Link,
    number: LinkNumber,
    // The rights in the certificate that the peer was admitted with.
    rights: Rights,
    // The peer's address as last reported to the core.
    address: SocketAddr,
    interactive: LaneEncoder,
    bulk: LaneEncoder,
    // Whether each lane was reported to the core as high or full, indexed by `Lane as usize`.
    high: [bool; Lane::ALL.len()],
    // Bytes queued since the last flush.
    unflushed: usize,
    // Pending acknowledgements: the latest position of each stream.
    acks: Vec<Position>,
    _usage: Use,
}

impl Links {
    /// Adds a link and passes its reader to the inbox. Returns the input that announces the link to the core.
    pub(super) fn open(&mut self, inbox: &mut Inbox, opened: Opened) -> Input {
        let Opened { dial, link, reader, peer, address, rtt, features, rights, usage } = opened;
        self.opened += 1;
        let id = LinkId(self.opened);
        let number = link.number();
        tracing::debug!(
            target: super::LOG_TARGET,
            event = "link_opened", node = %peer.short(), %address, dialed = dial.is_some(), "a link"
        );
        inbox.add_reader(link_reader::events(id, link.clone(), reader));
        let entry = Entry {
            number,
            rights,
            address: link.connection().remote_address(),
            link,
            interactive: LaneEncoder::new(),
            bulk: LaneEncoder::new(),
            high: [false; Lane::ALL.len()],
            unflushed: 0,
            acks: Vec::new(),
            _usage: usage,
        };
        self.entries.insert(id, entry);
        Input::LinkOpened(LinkOpened { link: id, peer, dial, address, number, rtt, features })
    }

    /// Returns whether a linked node may send this one a direct message.
    pub(super) fn allows_direct(&self, cx: &Context, from: NodeId) -> bool {
        let mut links =
            self.entries.values().filter(|entry| entry.link.connection().peer() == from).peekable();
        (links.peek().is_some() || !cx.host.trust().requires_certificates())
            && cx.listeners.permits(links.try_for_each(|entry| entry.rights.check_direct(cx.info.rights())))
    }

    /// Removes a link whose reader has ended.
    pub(super) fn remove(&mut self, id: LinkId) {
        if let Some(entry) = self.entries.remove(&id) {
            let traffic = entry.link.stats();
            self.bytes_in += traffic.bytes_received;
            self.bytes_out += traffic.bytes_sent;
        }
    }

    /// Opens the data lanes of a link. If that fails, closes the link; the link's reader then reports
    /// the closure.
    pub(super) fn establish(&mut self, id: LinkId, number: LinkNumber) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        entry.number = number;
        if let Err(error) = entry.link.establish(number) {
            tracing::debug!(%error, "link not established");
            entry.link.close(CloseReason::ProtocolViolation);
        }
    }

    /// Queues a control frame. Acknowledgements are held and coalesced until [`end_wakeup`](Self::end_wakeup)
    /// sends them, or until another frame is sent on the same link.
    pub(super) fn send_control(&mut self, id: LinkId, frame: ControlFrame) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        let ControlFrame::Ack(positions) = frame else {
            entry.flush_acks(id, &mut self.inputs);
            return entry.push(id, Lane::Control, frame.encode().into(), &mut self.inputs);
        };
        if entry.acks.len() + positions.len() > POSITIONS_MAX {
            entry.flush_acks(id, &mut self.inputs);
        }
        if entry.acks.is_empty() {
            self.acknowledging.push(id);
        }
        coalesce(&mut entry.acks, positions);
    }

    /// Queues one acknowledgement frame on each link, if acknowledgements were already pending after the previous
    /// wakeup. Waiting for one wakeup lets subscribers read their messages first.
    pub(super) fn end_wakeup(&mut self) {
        if self.are_acks_due {
            for id in self.acknowledging.drain(..) {
                if let Some(entry) = self.entries.get_mut(&id) {
                    entry.flush_acks(id, &mut self.inputs);
                }
            }
        }
        self.are_acks_due = self.has_acks();
    }

    /// Returns whether acknowledgements are pending, in which case the driver must not sleep.
    pub(super) fn has_acks(&self) -> bool {
        !self.acknowledging.is_empty()
    }

    /// Writes the queued frames to QUIC. The driver must call this before it waits.
    pub(super) fn flush(&mut self) {
        for entry in self.entries.values_mut() {
            entry.flush();
        }
    }

    pub(super) fn send_data(&mut self, id: LinkId, frame: &DataFrame) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        if let DataFrame::Volatile(volatile) = frame {
            match entry.link.send_datagram(encode_datagram(entry.number, volatile)) {
                Ok(()) | Err(DatagramError::Closed) => {}
                Err(_) => self.datagrams_dropped += 1,
            }
            return;
        }
        let lane = Lane::from(frame.lane());
        // A frame is encoded only if it will be sent, because the receiver's dictionary must match the
        // encoder's.
        if !entry.has_capacity(id, lane, frame.encoded_len() + HEAD_MAX, &mut self.inputs) {
            return;
        }
        let encoder = if lane == Lane::Bulk { &mut entry.bulk } else { &mut entry.interactive };
        if let Some(encoded) = encoder.encode(frame) {
            entry.push(id, lane, encoded, &mut self.inputs);
        }
    }

    pub(super) fn finish(&mut self, id: LinkId, farewell: Farewell) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.flush_acks(id, &mut self.inputs);
            // A link that has already closed needs no farewell.
            let _ = entry.link.finish(ControlFrame::from(farewell).encode().into());
        }
    }

    pub(super) fn close(&self, id: LinkId, reason: CloseReason) {
        if let Some(entry) = self.entries.get(&id) {
            entry.link.close(reason);
        }
    }

    /// Queues an input for each peer that QUIC has migrated to another address.
    pub(super) fn detect_migrations(&mut self) {
        for (link, entry) in &mut self.entries {
            let address = entry.link.connection().remote_address();
            if std::mem::replace(&mut entry.address, address) != address {
                self.inputs.push_back(Input::Moved { link: *link, address });
            }
        }
    }

    /// Closes the connections whose local IP address is not in `present`, the machine's current addresses. An
    /// empty `present` means that the addresses could not be read, so nothing is closed.
    pub(super) fn close_stranded(&self, present: &[IpAddr]) {
        for entry in self.entries.values() {
            let connection = entry.link.connection();
            if connection.local_ip().is_some_and(|ip| !present.is_empty() && !present.contains(&ip)) {
                tracing::debug!(peer = %connection.peer().short(), "connection closed: its address is gone");
                connection.close(CloseReason::Abandoned);
            }
        }
    }

    /// Records that a lane's send queue has fallen below a quarter of its capacity.
    pub(super) fn drained(&mut self, id: LinkId, lane: Lane) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        let lane_of_core = core_lane(lane);
        let was_high = entry.is_high(lane_of_core);
        entry.high[lane as usize] = false;
        if was_high && !entry.is_high(lane_of_core) {
            self.inputs.push_back(Input::QueueDrained { link: id, lane: lane_of_core });
        }
    }

    /// If `frames` contains an `Introduce` frame, checks whether any peer has migrated to a new address.
    /// Returns whether `frames` contains such a frame.
    ///
    /// An introduction forwards a neighbor's address, so that address must be current.
    pub(super) fn refresh_addresses_for(&mut self, frames: &[ControlFrame]) -> bool {
        let has_introduction = frames.iter().any(|frame| matches!(frame, ControlFrame::Introduce(_)));
        if has_introduction {
            self.detect_migrations();
        }
        has_introduction
    }

    /// Removes the oldest input that the links have for the core.
    pub(super) fn pop_input(&mut self) -> Option<Input> {
        self.inputs.pop_front()
    }

    /// Returns the links whose connections use the low-power keep-alive interval, with those connections.
    pub(super) fn low_power(&self) -> impl Iterator<Item = (LinkId, &Connection)> {
        let connections = self.entries.iter().map(|(id, entry)| (*id, entry.link.connection()));
        connections.filter(|(_, connection)| connection.is_low_power())
    }

    pub(super) fn has_inputs(&self) -> bool {
        !self.inputs.is_empty()
    }

    pub(super) const fn datagrams_dropped(&self) -> u64 {
        self.datagrams_dropped
    }

    /// Returns the size of the largest datagram that every link currently supports.
    pub(super) fn datagram_limit(&self) -> usize {
        self.entries.values().filter_map(|entry| entry.link.datagram_limit()).min().unwrap_or(DATAGRAM_MIN)
    }

    /// Returns the total bytes received and sent.
    pub(super) fn traffic(&self) -> (u64, u64) {
        self.entries.values().fold((self.bytes_in, self.bytes_out), |(received, sent), entry| {
            let traffic = entry.link.stats();
            (received + traffic.bytes_received, sent + traffic.bytes_sent)
        })
    }

    /// Returns the connections in use, one per peer.
    pub(super) fn connections(&self) -> Vec<Connection> {
        let connections = self.entries.values().map(|entry| entry.link.connection());
        let by_peer: BTreeMap<_, _> = connections.map(|connection| (connection.peer(), connection)).collect();
        by_peer.into_values().cloned().collect()
    }

    /// Returns the path of the newest link to a node.
    pub(super) fn path_to(&self, node: NodeId) -> Option<Path> {
        let mut connections = self.entries.values().rev().map(|entry| entry.link.connection());
        connections.find(|connection| connection.peer() == node).map(Connection::path)
    }

    pub(super) fn queue_bytes(&self) -> u64 {
        self.entries.values().map(Entry::queue_bytes).sum()
    }

    /// Returns the combined diagnostics of all links to a neighbor. A neighbor may have a second link for
    /// direct messages.
    pub(super) fn diagnostics(&self, neighbor: NodeId, rtt: Duration) -> LinkDiagnostics {
        let path = match self.path_to(neighbor) {
            Some(Path::Punched) => PathKind::Punched,
            Some(Path::Relayed { .. }) => PathKind::Relayed,
            _ => PathKind::Direct,
        };
        let mut report = LinkDiagnostics::new(neighbor, rtt, path);
        for entry in self.entries.values().filter(|entry| entry.link.connection().peer() == neighbor) {
            let traffic = entry.link.stats();
            report.bytes_in += traffic.bytes_received;
            report.bytes_out += traffic.bytes_sent;
            report.queue_bytes += entry.queue_bytes();
            report.congested |= entry.high.contains(&true);
        }
        report
    }
}

/// Merges positions into a pending acknowledgement, which holds the latest one of each stream.
fn coalesce(pending: &mut Vec<Position>, positions: Vec<Position>) {
    if pending.is_empty() {
        *pending = positions;
        return;
    }
    for position in positions {
        match pending.iter_mut().find(|earlier| earlier.stream == position.stream) {
            Some(earlier) => earlier.contiguous = position.contiguous,
            None => pending.push(position),
        }
    }
}

impl Entry {
    fn flush(&mut self) {
        if std::mem::take(&mut self.unflushed) > 0 {
            self.link.flush();
        }
    }

    fn flush_acks(&mut self, id: LinkId, inputs: &mut VecDeque<Input>) {
        if !self.acks.is_empty() {
            let frame = ControlFrame::Ack(std::mem::take(&mut self.acks));
            self.push(id, Lane::Control, frame.encode().into(), inputs);
        }
    }

    fn queue_bytes(&self) -> u64 {
        Lane::ALL.iter().map(|lane| self.link.queued_bytes(*lane) as u64).sum()
    }

    fn is_high(&self, lane: CoreLane) -> bool {
        Lane::ALL.iter().any(|other| core_lane(*other) == lane && self.high[*other as usize])
    }

    /// Returns whether a frame of `size` bytes fits into the lane's send queue. If not, reports the full
    /// queue to the core.
    ///
    /// The core then waits until the link reports that the queue has drained. That report is certain to come,
    /// because a queue that cannot take a frame is more than half full.
    fn has_capacity(&mut self, id: LinkId, lane: Lane, size: usize, inputs: &mut VecDeque<Input>) -> bool {
        if self.link.room(lane) >= size {
            return true;
        }
        // A closed link is reported by its reader instead.
        if !self.link.is_over() {
            self.high[lane as usize] = true;
            inputs.push_back(Input::QueueFull { link: id, lane: core_lane(lane) });
        }
        false
    }

    fn push(&mut self, id: LinkId, lane: Lane, frame: EncodedFrame, inputs: &mut VecDeque<Input>) {
        if self.unflushed >= FLUSH_BYTES {
            self.flush();
        }
        self.unflushed += frame.len();
        match self.link.queue(lane, frame) {
            Ok(QueueLevel::Low) => {}
            Ok(QueueLevel::High) => {
                let lane_of_core = core_lane(lane);
                if !self.is_high(lane_of_core) {
                    inputs.push_back(Input::QueueHigh { link: id, lane: lane_of_core });
                }
                self.high[lane as usize] = true;
            }
            Err(PushError::Full(_)) => {
                self.high[lane as usize] = true;
                inputs.push_back(Input::QueueFull { link: id, lane: core_lane(lane) });
            }
            // The reader reports that the link closed.
            Err(PushError::Closed) => {}
            Err(error) => {
                // The core and the transport disagree about a limit or a state.
                tracing::error!(%error, ?lane, "frame not sent, link closed");
                self.link.close(CloseReason::Abandoned);
            }
        }
    }
}

/// Returns the core's equivalent of a transport lane.
const fn core_lane(lane: Lane) -> CoreLane {
    match lane {
        Lane::Control => CoreLane::Control,
        Lane::Interactive => CoreLane::Data,
        Lane::Bulk => CoreLane::Bulk,
    }
}

/// Returns the reason that the peer receives when the core closes a link.
pub(super) const fn close_reason(cause: CloseCause) -> CloseReason {
    match cause {
        CloseCause::Done => CloseReason::Unused,
        CloseCause::Unwanted => CloseReason::Busy,
        CloseCause::Violation => CloseReason::ProtocolViolation,
        CloseCause::TooLate => CloseReason::DeadlinePassed,
    }
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::{ChannelName, Epoch, Sequence, StreamId};

    use super::*;

    #[test]
    fn coalesced_ack_has_latest_position_per_stream() {
        let at = |channel, sequence| {
            let (origin, epoch) = (NodeId::from_bytes([1; 32]), Epoch::new(1).unwrap());
            let stream = StreamId { origin, epoch, channel: ChannelName::new(channel).unwrap() };
            Position { stream, contiguous: Sequence::new(sequence).unwrap() }
        };
        let mut pending = Vec::new();
        for positions in [vec![at("a", 1)], vec![at("b", 7)], vec![at("a", 2), at("c", 1)]] {
            coalesce(&mut pending, positions);
        }
        assert_eq!(pending, [at("a", 2), at("b", 7), at("c", 1)]);
    }
}
