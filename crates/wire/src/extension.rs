//! Extension frames: control frames that can be added to the protocol without changing [`ControlFrame`].
//!
//! Existing code matches [`ControlFrame`] exhaustively, so a new variant would break that code. An extension
//! is therefore wrapped in the existing variant [`ControlFrame::Direct`], and marked by a reserved nonce. It
//! is sent only on links that have negotiated its [feature](Extension::feature).

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;

use crate::chunks::ChunkId;
use crate::control::ControlFrame;
use crate::epoch_notice::EpochNotice;
use crate::error::{DecodeError, limit};
use crate::expulsion::ExpulsionFrame;
use crate::features::Features;
use crate::generated as proto;
use crate::generated::extension::Kind;
use crate::id::{NodeId, Sequence};
use crate::limits::{CHECKPOINTS_MAX, EXTENSION_STREAMS_MAX};
use crate::pattern::Channels;
use crate::selection::{self, BackboneLabel};
use crate::stream::{
    Position, StreamId, StreamRange, positions_from_proto, positions_to_proto, ranges_from_proto,
    ranges_to_proto,
};

/// A control frame that belongs to an optional protocol feature. Any list in the frame has at most
/// [`EXTENSION_STREAMS_MAX`] streams.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Extension {
    /// The sender's uptime, and whether it is a custodian or is leaving.
    Status(PeerStatus),
    /// The sender's stream positions, with the ages of some of the messages.
    Timelines {
        /// The position and message ages of each reported stream.
        streams: Vec<StreamTimeline>,
        /// Whether this frame completes the baseline of a joining receiver.
        ends_baseline: bool,
    },
    /// Requests the position and message ages of one stream.
    TimelineRequest(StreamId),
    /// Searches for a custodian that holds the given messages.
    CustodyRequest(CustodyRequest),
    /// Confirms that a custodian holds the requested messages.
    CustodyReply {
        /// The request's nonce.
        nonce: u64,
        /// For each requested range, the last message that the custodian holds.
        positions: Vec<Position>,
    },
    /// Announces that the next [`HistoryList`](crate::HistoryList) with this nonce is incomplete.
    HistoryTruncated(u64),
    /// Reports that messages were lost in a network partition. Nodes on the other side of the partition
    /// evicted them from retention before the partition healed. Holds the age of the newest evicted message.
    PartitionLoss(Duration),
    /// Notifies the receiver that another process has joined with the same identity.
    EpochNotice(EpochNotice),
    /// Announces that the sender, a publisher, sends a batch to only one neighbor. That neighbor forwards the
    /// batch to the others.
    Stripe {
        /// The messages of the batch.
        messages: StreamRange,
        /// The neighbor that forwards the batch.
        forwarder: NodeId,
    },
    /// A step in the exchange of expulsions.
    Expulsions(ExpulsionFrame),
    /// Names the channels that the sender, a selective member, receives from now on.
    Select {
        /// A number that increases with each change.
        serial: u64,
        /// At most [`SELECTED_MAX`](crate::limits::SELECTED_MAX) entries. With [`Channels::All`], the sender also
        /// forwards messages.
        channels: BTreeSet<Channels>,
    },
    /// Follows the timelines of the streams that a [`Select`](Self::Select) has added.
    Selected {
        /// The serial of that selection.
        serial: u64,
        /// Whether the sender is a custodian and knows every stream, so that no other answer is needed.
        complete: bool,
    },
    /// Identifies the connected set of full members that the sender belongs to or is linked to.
    Backbone(BackboneLabel),
    /// Offers [swarmed](crate::Batch::is_swarmed) batches, each given by its messages. For their publisher, it
    /// acknowledges them.
    Have(Vec<StreamRange>),
    /// Offers chunks of swarmed messages. For their publisher, it acknowledges them.
    HaveChunks(Vec<ChunkId>),
    /// Requests offered chunks, in addition to those requested before.
    PullChunks(Vec<ChunkId>),
    /// Asks for offers of the swarmed batches with these messages.
    Want(StreamRange),
    /// Names the member that an open [`RollCall`](crate::RollCall) of the receiver waits for.
    Awaited {
        /// The nonce of the roll call.
        nonce: u64,
        /// The sender, or a member behind it.
        member: NodeId,
    },
    /// Asks the receiver to pause the volatile messages of a stream, which the sender gets from others.
    Mute(StreamId),
    /// Ends all of the sender's mutes.
    Unmute,
    /// Precedes a [`RollCall`](crate::RollCall), and names messages of the same origin in other channels that it covers.
    AlsoCalled {
        /// The nonce of the roll call.
        nonce: u64,
        /// The messages of each further channel.
        ranges: Vec<StreamRange>,
    },
    /// Reports the progress of a sender that is behind in an open [`RollCall`](crate::RollCall) of the receiver.
    Progress {
        /// The nonce of the roll call.
        nonce: u64,
        /// The bytes of the origin's messages, in all channels, that the sender has taken since its last report.
        bytes: u64,
    },
    /// Asks for the timeline of a stream that a batch names as its [predecessor](crate::Predecessor). The receiver
    /// answers even if it has nothing of the stream.
    PredecessorRequest(StreamId),
}

/// The status that a neighbor reports about itself, such as its uptime and whether it is a custodian.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct PeerStatus {
    /// Whether the neighbor is a custodian. An acknowledgement from a custodian commits the messages, and
    /// means that the custodian retains them for other members.
    pub custodian: bool,
    /// Whether the neighbor is leaving the mesh.
    pub leaving: bool,
    /// Whether the neighbor had no neighbors recently.
    pub was_offline: bool,
    /// Time since the neighbor joined.
    pub uptime: Duration,
    /// Age of the newest message, of any stream, that the neighbor has evicted from its retention.
    pub forgotten_age: Option<Duration>,
    /// The age up to which the neighbor, or a node that relies on it, may lack messages that the receiver has.
    pub missed_age: Option<Duration>,
    /// The age up to which the neighbor has told the receiver of all messages that the receiver may lack.
    pub answered_age: Option<Duration>,
    /// The size of the largest message that the neighbor accepts in chunks, in bytes, if it states one.
    pub message_max: Option<u64>,
}

/// The position of a stream, with the age of some of its messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamTimeline {
    /// The sender's position in the stream.
    pub position: Position,
    /// Minimum ages of the stream's messages, each valid up to a sequence number. There are at most
    /// [`CHECKPOINTS_MAX`] checkpoints, and none is beyond `position`.
    pub checkpoints: Vec<Checkpoint>,
}

/// A minimum age that holds for all messages of a stream up to a given sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Checkpoint {
    /// The last message that the checkpoint covers.
    pub through: Sequence,
    /// The minimum age of the covered messages when the frame was sent, in whole microseconds.
    pub age: Duration,
}

/// A request that searches for a custodian that holds the given messages. Nodes that are not custodians
/// forward the request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CustodyRequest {
    /// A random id of the request. Forwarders use it to route replies back along the request's path.
    pub nonce: u64,
    /// The ranges of messages for which a custodian is sought.
    pub ranges: Vec<StreamRange>,
    /// Number of times that the request may still be forwarded.
    pub hops_left: u32,
    /// Whether the receiver should pull any missing messages from the sender.
    pub transfer: bool,
}

impl Extension {
    /// The nonce that marks a [`ControlFrame::Direct`] as an extension.
    pub const NONCE: u64 = u64::MAX;

    /// Returns the feature that a link needs to carry this frame.
    #[must_use]
    pub const fn feature(&self) -> Features {
        match self {
            Self::Status(_)
            | Self::Timelines { .. }
            | Self::TimelineRequest(_)
            | Self::CustodyRequest(_)
            | Self::CustodyReply { .. }
            | Self::PartitionLoss(_)
            | Self::HistoryTruncated(_) => Features::CUSTODY,
            Self::EpochNotice(_) => Features::EPOCH_RECOVERY,
            Self::Stripe { .. } => Features::STRIPES,
            Self::Expulsions(_) => Features::EXPULSIONS,
            Self::Select { .. } | Self::Selected { .. } | Self::Backbone(_) => Features::SELECTION,
            Self::Have(_)
            | Self::HaveChunks(_)
            | Self::PullChunks(_)
            | Self::Want(_)
            | Self::Awaited { .. }
            | Self::AlsoCalled { .. }
            | Self::Progress { .. }
            | Self::Mute(_)
            | Self::Unmute => Features::SWARM,
            Self::PredecessorRequest(_) => Features::CLIENTS,
        }
    }

    /// Wraps the extension in a control frame.
    #[must_use]
    pub fn to_frame(&self) -> ControlFrame {
        let kind = match self {
            Self::Status(status) => Kind::Status(proto::PeerStatus {
                custodian: status.custodian,
                leaving: status.leaving,
                was_offline: status.was_offline,
                uptime_us: micros(status.uptime),
                forgotten_age_us: status.forgotten_age.map(micros),
                missed_age_us: status.missed_age.map(micros),
                answered_age_us: status.answered_age.map(micros),
                message_max: status.message_max,
            }),
            Self::Timelines { streams, ends_baseline } => Kind::Timelines(proto::Timelines {
                streams: streams.iter().map(StreamTimeline::to_proto).collect(),
                ends_baseline: *ends_baseline,
            }),
            Self::TimelineRequest(stream) => Kind::TimelineRequest(stream.to_proto()),
            Self::CustodyRequest(request) => Kind::CustodyRequest(proto::CustodyRequest {
                nonce: request.nonce,
                ranges: ranges_to_proto(&request.ranges),
                hops_left: request.hops_left,
                transfer: request.transfer,
            }),
            Self::CustodyReply { nonce, positions } => Kind::CustodyReply(proto::CustodyReply {
                nonce: *nonce,
                positions: positions_to_proto(positions),
            }),
            Self::Expulsions(frame) => frame.to_proto(),
            Self::HistoryTruncated(nonce) => Kind::HistoryTruncated(*nonce),
            Self::PartitionLoss(age) => Kind::PartitionLossAgeUs(micros(*age)),
            Self::EpochNotice(notice) => Kind::EpochNotice(notice.to_proto()),
            Self::Stripe { messages, forwarder } => Kind::Stripe(proto::Stripe {
                messages: Some(messages.to_proto()),
                forwarder: Bytes::copy_from_slice(forwarder.as_bytes()),
            }),
            Self::Select { serial, channels } => Kind::Select(selection::to_proto(*serial, channels)),
            &Self::Selected { serial, complete } => Kind::Selected(proto::Selected { serial, complete }),
            Self::Backbone(label) => Kind::Backbone(label.to_proto()),
            Self::Have(batches) => Kind::Have(proto::Have { batches: ranges_to_proto(batches) }),
            Self::HaveChunks(chunks) => Kind::HaveChunks(ChunkId::list_to_proto(chunks)),
            Self::PullChunks(chunks) => Kind::PullChunks(ChunkId::list_to_proto(chunks)),
            Self::PredecessorRequest(stream) => Kind::PredecessorRequest(stream.to_proto()),
            Self::Mute(stream) => Kind::Mute(stream.to_proto()),
            Self::Unmute => Kind::Unmute(proto::Unmute {}),
            Self::Want(messages) => Kind::Want(messages.to_proto()),
            Self::AlsoCalled { nonce, ranges } => {
                Kind::AlsoCalled(proto::AlsoCalled { nonce: *nonce, ranges: ranges_to_proto(ranges) })
            }
            &Self::Progress { nonce, bytes } => Kind::Progress(proto::Progress { nonce, bytes }),
            Self::Awaited { nonce, member } => Kind::Awaited(proto::Awaited {
                nonce: *nonce,
                member: Bytes::copy_from_slice(member.as_bytes()),
            }),
        };
        let payload = proto::Extension { kind: Some(kind) }.encode_to_vec().into();
        ControlFrame::Direct { nonce: Self::NONCE, payload }
    }

    /// Decodes the payload of a frame with [`NONCE`](Self::NONCE). `None` for an unknown kind.
    ///
    /// # Errors
    /// [`DecodeError`] if it is malformed or exceeds a limit.
    pub fn decode(payload: Bytes) -> Result<Option<Self>, DecodeError> {
        let Some(kind) = proto::Extension::decode(payload)?.kind else { return Ok(None) };
        Ok(Some(match kind {
            Kind::Status(status) => Self::Status(PeerStatus {
                custodian: status.custodian,
                leaving: status.leaving,
                was_offline: status.was_offline,
                uptime: Duration::from_micros(status.uptime_us),
                forgotten_age: status.forgotten_age_us.map(Duration::from_micros),
                missed_age: status.missed_age_us.map(Duration::from_micros),
                answered_age: status.answered_age_us.map(Duration::from_micros),
                message_max: status.message_max,
            }),
            Kind::Timelines(list) => {
                limit("timelines", list.streams.len(), EXTENSION_STREAMS_MAX)?;
                let streams =
                    list.streams.iter().map(StreamTimeline::from_proto).collect::<Result<_, _>>()?;
                Self::Timelines { streams, ends_baseline: list.ends_baseline }
            }
            Kind::TimelineRequest(stream) => Self::TimelineRequest(StreamId::from_proto(&stream)?),
            Kind::CustodyRequest(proto::CustodyRequest { nonce, ranges, hops_left, transfer }) => {
                limit("ranges", ranges.len(), EXTENSION_STREAMS_MAX)?;
                Self::CustodyRequest(CustodyRequest {
                    nonce,
                    ranges: ranges_from_proto(&ranges)?,
                    hops_left,
                    transfer,
                })
            }
            Kind::CustodyReply(reply) => {
                limit("positions", reply.positions.len(), EXTENSION_STREAMS_MAX)?;
                Self::CustodyReply { nonce: reply.nonce, positions: positions_from_proto(&reply.positions)? }
            }
            Kind::ExpulsionPull(pull) => Self::Expulsions(ExpulsionFrame::from_pull(&pull)?),
            Kind::Expulsions(list) => Self::Expulsions(ExpulsionFrame::from_list(list)?),
            Kind::HistoryTruncated(nonce) => Self::HistoryTruncated(nonce),
            Kind::PartitionLossAgeUs(age) => Self::PartitionLoss(Duration::from_micros(age)),
            Kind::EpochNotice(notice) => Self::EpochNotice(EpochNotice::from_proto(&notice)?),
            Kind::Stripe(stripe) => Self::Stripe {
                messages: StreamRange::from_proto(&stripe.messages.unwrap_or_default())?,
                forwarder: NodeId::decode("forwarder", &stripe.forwarder)?,
            },
            Kind::Select(select) => {
                Self::Select { serial: select.serial, channels: selection::from_proto(&select)? }
            }
            Kind::Selected(proto::Selected { serial, complete }) => Self::Selected { serial, complete },
            Kind::Backbone(label) => Self::Backbone(BackboneLabel::from_proto(&label)?),
            Kind::HaveChunks(list) => Self::HaveChunks(ChunkId::list_from_proto(&list)?),
            Kind::PullChunks(list) => Self::PullChunks(ChunkId::list_from_proto(&list)?),
            Kind::PredecessorRequest(stream) => Self::PredecessorRequest(StreamId::from_proto(&stream)?),
            Kind::Mute(stream) => Self::Mute(StreamId::from_proto(&stream)?),
            Kind::Unmute(proto::Unmute {}) => Self::Unmute,
            Kind::Want(messages) => Self::Want(StreamRange::from_proto(&messages)?),
            Kind::Awaited(proto::Awaited { nonce, member }) => {
                Self::Awaited { nonce, member: NodeId::decode("member", &member)? }
            }
            Kind::AlsoCalled(proto::AlsoCalled { nonce, ranges }) => {
                limit("ranges", ranges.len(), EXTENSION_STREAMS_MAX)?;
                Self::AlsoCalled { nonce, ranges: ranges_from_proto(&ranges)? }
            }
            Kind::Progress(proto::Progress { nonce, bytes }) => Self::Progress { nonce, bytes },
            Kind::Have(proto::Have { batches }) => {
                limit("batches", batches.len(), EXTENSION_STREAMS_MAX)?;
                Self::Have(ranges_from_proto(&batches)?)
            }
        }))
    }
}

impl StreamTimeline {
    fn to_proto(&self) -> proto::StreamTimeline {
        proto::StreamTimeline {
            stream: Some(self.position.stream.to_proto()),
            contiguous: self.position.contiguous.get(),
            sequences: self.checkpoints.iter().map(|checkpoint| checkpoint.through.get()).collect(),
            ages_us: self.checkpoints.iter().map(|checkpoint| micros(checkpoint.age)).collect(),
        }
    }

    fn from_proto(message: &proto::StreamTimeline) -> Result<Self, DecodeError> {
        let proto::StreamTimeline { stream, contiguous, sequences, ages_us } = message;
        limit("checkpoints", sequences.len(), CHECKPOINTS_MAX)?;
        if sequences.len() != ages_us.len() || sequences.iter().any(|sequence| sequence > contiguous) {
            return Err(DecodeError::Invalid {
                field: "checkpoints",
                why: "unpaired or beyond the position",
            });
        }
        let checkpoint = |(through, age): (&u64, &u64)| {
            Ok(Checkpoint {
                through: Sequence::decode("checkpoint", *through)?,
                age: Duration::from_micros(*age),
            })
        };
        Ok(Self {
            position: Position {
                stream: StreamId::from_field(stream.as_ref())?,
                contiguous: Sequence::decode("contiguous", *contiguous)?,
            },
            checkpoints: sequences.iter().zip(ages_us).map(checkpoint).collect::<Result<_, DecodeError>>()?,
        })
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{CHANNEL_NAME_MAX, DIRECT_PAYLOAD_MAX, SEQUENCE_MAX};
    use crate::{ChannelName, Epoch};

    fn position(channel: &str, sequence: u64) -> Position {
        let (origin, epoch) = (NodeId::from_bytes([1; 32]), Epoch::new(1 << 50).unwrap());
        let stream = StreamId { origin, epoch, channel: ChannelName::new(channel).unwrap() };
        Position { stream, contiguous: Sequence::new(sequence).unwrap() }
    }

    fn timelines(streams: usize, checkpoints: usize, contiguous: u64) -> Extension {
        let checkpoint = Checkpoint {
            through: Sequence::new(SEQUENCE_MAX).unwrap(),
            age: Duration::from_micros(u64::MAX >> 1),
        };
        let position = position(&"c".repeat(CHANNEL_NAME_MAX), contiguous);
        let timeline = StreamTimeline { position, checkpoints: vec![checkpoint; checkpoints] };
        Extension::Timelines { streams: vec![timeline; streams], ends_baseline: true }
    }

    fn payload(extension: &Extension) -> Bytes {
        let ControlFrame::Direct { nonce: Extension::NONCE, payload } = extension.to_frame() else {
            unreachable!()
        };
        payload
    }

    #[test]
    fn every_extension_round_trips_within_one_direct_frame() {
        let Position { stream, contiguous } = position("c", 7);
        let ranges = vec![StreamRange::new(stream.clone(), contiguous, contiguous).unwrap()];
        for extension in [
            Extension::Status(PeerStatus {
                leaving: true,
                forgotten_age: Some(Duration::ZERO),
                ..PeerStatus::default()
            }),
            timelines(EXTENSION_STREAMS_MAX, CHECKPOINTS_MAX, SEQUENCE_MAX),
            Extension::Stripe { messages: ranges[0].clone(), forwarder: stream.origin },
            Extension::Have(ranges.clone()),
            Extension::Want(ranges[0].clone()),
            Extension::Awaited { nonce: 7, member: NodeId::from_bytes([3; 32]) },
            Extension::AlsoCalled { nonce: 7, ranges: ranges.clone() },
            Extension::Progress { nonce: 7, bytes: 1 << 40 },
            Extension::Mute(stream.clone()),
            Extension::Unmute,
            Extension::TimelineRequest(stream),
            Extension::CustodyRequest(CustodyRequest { nonce: 1, ranges, hops_left: 2, transfer: true }),
            Extension::CustodyReply { nonce: 1, positions: vec![position("c", 7)] },
            Extension::HistoryTruncated(0),
            Extension::PartitionLoss(Duration::from_secs(1)),
        ] {
            assert!(payload(&extension).len() <= DIRECT_PAYLOAD_MAX);
            assert_eq!(Extension::decode(payload(&extension)), Ok(Some(extension)));
        }
    }

    #[test]
    fn decoder_rejects_invalid_message_ages_but_skips_unknown_extensions() {
        for invalid in [timelines(65, 1, SEQUENCE_MAX), timelines(1, 17, SEQUENCE_MAX), timelines(1, 1, 5)] {
            assert!(Extension::decode(payload(&invalid)).is_err());
        }
        assert_eq!(Extension::decode(Bytes::from_static(&[0xf8, 0x07, 1])), Ok(None));
    }
}
