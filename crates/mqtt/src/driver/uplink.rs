//! Publishing into the mesh for the engine, and the receipts of the open batch.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use mqtt_proto::TopicFilter;
use mqtt_proto::v5::PubackReasonCode;
use mqtt_proto::{QoS, TopicName};
use peerchannel::channel::ChannelPattern;
use peerchannel::channel::{ChannelName, Channels, Headers};
use peerchannel::error::MissingRight;
use peerchannel::error::{PublishError, PublishRejectReason};
use peerchannel::membership::Epoch;
use peerchannel::security::{Right, Rights};
use peerchannel::{Channel, Mesh, Published};

use crate::engine::{Accepted, Placement, Rejection, Uplink};
use crate::message::{self, Exchange, Position, Publication, RETAINED_KEY};
use crate::record::{Key, LISTENERS_CHANNEL, STATE_CHANNEL};
use crate::topic::{self, OVERFLOW_CHANNEL};

/// Number of channels after which most new topics share the overflow channel. It is half of what a node may use in
/// one join, by default.
const USUAL_CHANNELS_MAX: usize = 16_384;

/// Number of channels after which no topic gets its own. The rest is for records and consumer groups.
const CHANNELS_MAX: usize = 30_720;

/// Maximum number of QoS 2 messages whose receipts are kept for a retry.
const UNCONFIRMED_MAX: usize = 65_536;

/// A write that a batch waits for.
#[derive(Clone)]
pub(super) struct Receipt {
    pub(super) published: Published,
    pub(super) channel: ChannelName,
    /// Whether it is a latest value, whose confirmation takes a request of its own.
    pub(super) is_keyed: bool,
    exchange: Option<Exchange>,
}

/// A channel that this listener publishes in.
struct Target {
    channel: Channel,
    /// The hash of this node's stream in the channel, and the epoch that it is valid for.
    stream: Option<(Epoch, u64)>,
}

pub(crate) struct MeshUplink {
    mesh: Mesh,
    series: u64,
    /// The topics that have their own channel. The mesh limits their number.
    targets: HashMap<TopicName, Target>,
    overflow: Target,
    /// The headers of a message without properties, by its QoS.
    plain_headers: [Headers; 3],
    /// Whether an acknowledgement waits even if the node has no neighbor.
    needs_archive: bool,
    /// Whether the options demand copies even in channels that no archive keeps.
    needs_copies: bool,
    receipts: Vec<Receipt>,
    /// The QoS 2 messages of persistent sessions that are published, but not known to be stored.
    unconfirmed: BTreeMap<Exchange, Receipt>,
}

impl MeshUplink {
    pub(super) fn new(mesh: &Mesh, copies: Option<usize>) -> Self {
        Self {
            mesh: mesh.clone(),
            series: message::series(mesh.node_id(), mesh.epoch(), ""),
            targets: HashMap::new(),
            overflow: Target { channel: mesh.channel(OVERFLOW_CHANNEL), stream: None },
            plain_headers: [QoS::Level0, QoS::Level1, QoS::Level2].map(message::qos_header),
            needs_archive: copies.map_or(mesh.store_status().is_some(), |copies| copies > 0),
            needs_copies: copies.is_some_and(|copies| copies > 0),
            receipts: Vec::new(),
            unconfirmed: BTreeMap::new(),
        }
    }

    pub(super) fn take_receipts(&mut self) -> Vec<Receipt> {
        std::mem::take(&mut self.receipts)
    }

    pub(super) fn note_stored(&mut self, receipts: &[Receipt]) {
        for exchange in receipts.iter().filter_map(|receipt| receipt.exchange) {
            self.unconfirmed.remove(&exchange);
        }
    }
}

impl Uplink for MeshUplink {
    fn publish(
        &mut self,
        publication: &Publication<'_>,
        placement: Placement,
    ) -> Result<Accepted, Rejection> {
        let (packet, used, mut new) = (publication.packet, self.targets.len(), None);
        let target = match (self.targets.get_mut(&packet.topic_name), placement) {
            (Some(target), _) => target,
            // The overflow channel must not bypass the rights in the topic's own.
            (None, _) if let Err(missing) = check_publish(self.mesh.rights(), &packet.topic_name) => {
                return Err(refusal(&missing.into()));
            }
            (None, Placement::Usual) if used >= USUAL_CHANNELS_MAX => return Err(Rejection::Crowded),
            (None, Placement::Reserve) if used >= CHANNELS_MAX => {
                let problem =
                    format!("this listener has used {CHANNELS_MAX} channels since its start: restart it");
                return Err(Rejection::Refused(PubackReasonCode::QuotaExceeded, problem));
            }
            (None, Placement::Overflow) => &mut self.overflow,
            (None, _) => new.insert(Target {
                channel: self.mesh.channel(topic::channel_of(&packet.topic_name)),
                stream: None,
            }),
        };
        let channel = target.channel.name().map_err(|error| refusal(&error.clone().into()))?;
        let (name, qos) = (channel.as_str(), packet.qos_pid.qos());
        // Waiting for its copies would fail the whole batch. Without any archive, the client should retry instead.
        if self.needs_copies
            && qos > QoS::Level0
            && !self.mesh.has_archive_for(&Channels::One(channel.clone()))
            && self.mesh.has_archive_for(&Channels::All)
        {
            let problem = "copies are required, but no archive keeps this channel".to_owned();
            return Err(Rejection::Refused(PubackReasonCode::ImplementationSpecificError, problem));
        }
        let headers = if publication.has_more_headers(name) {
            publication.headers(name).map_err(|error| refusal(&error.into()))?
        } else {
            self.plain_headers[qos as usize].clone()
        };
        let key = if packet.retain { RETAINED_KEY } else { &[] };
        let mut message = target.channel.message(packet.payload.clone()).key(key).headers(headers);
        if let Some(id) = &publication.retry_id {
            message = message.id(id);
        }
        let published = message.now().map_err(|error| refusal(&error))?.ok_or(Rejection::Busy)?;

        let stream = target.stream.filter(|(epoch, _)| *epoch == published.epoch);
        let series = stream.map_or_else(
            || message::series(self.mesh.node_id(), published.epoch, name),
            |(_, series)| series,
        );
        target.stream = Some((published.epoch, series));
        let id = Position { series, number: published.sequence.get() };
        let is_pending = qos > QoS::Level0 && (self.needs_archive || self.mesh.is_online());
        if is_pending {
            let exchange = publication.exchange;
            let receipt = Receipt { published, channel: channel.clone(), is_keyed: packet.retain, exchange };
            self.unconfirmed.extend(exchange.map(|exchange| (exchange, receipt.clone())));
            if self.unconfirmed.len() > UNCONFIRMED_MAX {
                self.unconfirmed.pop_first();
            }
            self.receipts.push(receipt);
        }
        if let Some(target) = new {
            self.targets.insert(packet.topic_name.clone(), target);
            if self.targets.len() == USUAL_CHANNELS_MAX {
                tracing::warn!(
                    "clients have published on {USUAL_CHANNELS_MAX} topics: further ones share the channel \"~\""
                );
            }
        }
        Ok(Accepted { id, is_pending })
    }

    fn write(&mut self, key: Option<Key>, value: Bytes) -> Result<(), Rejection> {
        let is_presence = matches!(key, Some(Key::Listener(_)));
        let channel = self.mesh.channel(if is_presence { LISTENERS_CHANNEL } else { STATE_CHANNEL });
        let name = channel.name().map_err(|error| refusal(&error.clone().into()))?.clone();
        let message = channel.message(value).key(key.map(Key::encode).unwrap_or_default());
        let published = message.now().map_err(|error| refusal(&error))?.ok_or(Rejection::Busy)?;
        // Replies wait only for sessions. Checkpoints precede those in the same stream.
        if matches!(key, Some(Key::Session(_))) {
            self.receipts.push(Receipt { published, channel: name, is_keyed: true, exchange: None });
        }
        Ok(())
    }

    fn confirm_again(&mut self, exchange: Exchange) {
        self.receipts.extend(self.unconfirmed.get(&exchange).cloned());
    }

    fn may_subscribe(&self, filter: &TopicFilter) -> bool {
        let rights = self.mesh.rights();
        if !rights.is_restricted() || filter.starts_with("$SYS") {
            return true;
        }
        if filter.is_shared() {
            let holds = |text: &str, right: fn(ChannelPattern) -> Right| {
                ChannelPattern::new(text).is_ok_and(|pattern| rights.holds(&right(pattern)))
            };
            return holds(&topic::pattern_of(topic::unshared(filter)), Right::Read)
                && holds("$groups/#", Right::Read)
                && holds("$groups/#", Right::Publish)
                && holds("$dead/#", Right::Publish);
        }
        let overlaps = |text: &str| {
            ChannelPattern::new(text)
                .is_ok_and(|pattern| rights.check_read(&Channels::Matching(pattern)).is_ok())
        };
        overlaps(filter)
            || overlaps(&topic::channel_of(filter))
            || (filter.starts_with('$') && overlaps(&topic::pattern_of(filter)))
    }

    fn is_alone(&self) -> bool {
        !self.mesh.is_online()
    }

    fn series(&self) -> u64 {
        self.series
    }
}

pub(super) fn check_publish(rights: &Rights, topic: &str) -> Result<(), MissingRight> {
    ChannelName::new(&topic::channel_of(topic)).map_or(Ok(()), |channel| rights.check_publish(&channel))
}

fn refusal(error: &PublishError) -> Rejection {
    let code = match error {
        PublishError::Header(peerchannel::error::HeaderError::TooLarge { size, limit }) => {
            let problem =
                format!("the properties and a long topic take {size} bytes, but the limit is {limit}");
            return Rejection::Refused(PubackReasonCode::QuotaExceeded, problem);
        }
        PublishError::Rejected(PublishRejectReason::TooLarge { size, limit }) => {
            let problem = format!("the payload has {size} bytes, but the mesh's max_message is {limit}");
            return Rejection::Refused(PubackReasonCode::QuotaExceeded, problem);
        }
        PublishError::Rejected(PublishRejectReason::ChannelsExhausted(_)) => PubackReasonCode::QuotaExceeded,
        PublishError::Forbidden(_) => PubackReasonCode::NotAuthorized,
        _ => PubackReasonCode::ImplementationSpecificError,
    };
    Rejection::Refused(code, error.to_string())
}
