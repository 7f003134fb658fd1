//! Publishing into the mesh for the engine, and the receipts of the open batch.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use mqtt_proto::v5::PubackReasonCode;
use mqtt_proto::{QoS, TopicFilter};
use peerchannel::channel::ChannelPattern;
use peerchannel::channel::{ChannelName, Channels, Headers};
use peerchannel::error::MissingRight;
use peerchannel::error::{PublishError, PublishRejectReason};
use peerchannel::security::{Right, Rights};
use peerchannel::{Mesh, Published};

use super::channels::Targets;
use crate::engine::{Accepted, HoldIndex, Placement, Rejection, Uplink};
use crate::message::{self, Exchange, Position, Publication, RETAINED_KEY};
use crate::record::{Key, LISTENERS_CHANNEL, STATE_CHANNEL};
use crate::topic;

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

pub(crate) struct MeshUplink {
    mesh: Mesh,
    targets: Targets,
    /// The holds whose topics refuse messages, while the store holds too much.
    refused: Option<Arc<HoldIndex>>,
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
            targets: Targets::new(mesh),
            refused: None,
            plain_headers: [QoS::Level0, QoS::Level1, QoS::Level2].map(message::qos_header),
            needs_archive: copies.map_or(mesh.store_status().is_some(), |copies| copies > 0),
            needs_copies: copies.is_some_and(|copies| copies > 0),
            receipts: Vec::new(),
            unconfirmed: BTreeMap::new(),
        }
    }

    pub(super) const fn targets(&mut self) -> &mut Targets {
        &mut self.targets
    }

    pub(super) fn refuse_held(&mut self, holds: Option<Arc<HoldIndex>>) {
        self.refused = holds;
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
        let packet = publication.packet;
        // The overflow channel must not bypass the rights in the topic's own.
        if self.mesh.rights().is_restricted() {
            check_publish(self.mesh.rights(), &packet.topic_name)
                .map_err(|missing| refusal(&missing.into()))?;
        }
        if publication.is_confirmed
            && !publication.is_from_reader
            && let Some(hold) = self.refused.as_ref().and_then(|holds| holds.oldest(&packet.topic_name))
        {
            return Err(Rejection::Full(format!(
                "the store is full of messages for absent clients, one of which has subscribed to {:?}: let them \
                 connect, or raise --keep",
                hold.filter
            )));
        }
        let target = self.targets.select(&packet.topic_name, placement)?;
        let channel = target.channel.name().map_err(|error| refusal(&error.clone().into()))?.clone();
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
        let mut headers = if publication.has_more_headers(name) {
            publication.headers(name).map_err(|error| refusal(&error.into()))?
        } else {
            self.plain_headers[qos as usize].clone()
        };
        if let Some(after) = publication.after.filter(|after| !target.contains(after.id)) {
            message::append_predecessor(&mut headers, after);
        }
        let key = if publication.is_value() { RETAINED_KEY } else { &[] };
        let mut message = target.channel.message(packet.payload.clone()).key(key).headers(headers);
        if let Some(id) = &publication.retry_id {
            message = message.id(id);
        }
        let published = message.now().map_err(|error| refusal(&error))?.ok_or(Rejection::Busy)?;

        let epoch = published.epoch.get();
        let series = target.note_published(&self.mesh, published.epoch, name);
        let id = Position { series, number: published.sequence.get() };
        let is_pending = publication.is_confirmed && (self.needs_archive || self.mesh.is_online());
        if is_pending {
            let exchange = publication.exchange;
            let receipt = Receipt { published, channel, is_keyed: publication.is_value(), exchange };
            self.unconfirmed.extend(exchange.map(|exchange| (exchange, receipt.clone())));
            if self.unconfirmed.len() > UNCONFIRMED_MAX {
                self.unconfirmed.pop_first();
            }
            self.receipts.push(receipt);
        }
        Ok(Accepted { id, epoch, is_pending })
    }

    fn write(&mut self, key: Option<Key>, value: Bytes) -> Result<(), Rejection> {
        let is_presence = matches!(key, Some(Key::Listener(_)));
        let channel = self.mesh.channel(if is_presence { LISTENERS_CHANNEL } else { STATE_CHANNEL });
        channel.exempt_from_flush();
        let name = channel.name().map_err(|error| refusal(&error.clone().into()))?.clone();
        let message = channel.message(value).key(key.map_or_default(Key::encode));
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

    fn may_read(&self, topic: &str) -> bool {
        let rights = self.mesh.rights();
        !rights.is_restricted()
            || topic.starts_with("$SYS")
            || ChannelName::new(&topic::channel_of(topic)).map_or(true, |channel| rights.may_read(&channel))
    }

    fn is_alone(&self) -> bool {
        !self.mesh.is_online()
    }

    fn series(&self) -> u64 {
        message::series(self.mesh.node_id(), self.mesh.epoch(), "")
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
