//! Publishing: accept, number, gather, sign, flood; and what neighbors acknowledge.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_wire::limits::{HOPS_MAX, INTERACTIVE_BODY_MAX, KEY_MAX};
use peerchannel_wire::{AsideContent, AsideKind, ChannelName, Sequence, Signature, StreamId, UnsignedAside};

use crate::context::{Job, Leaving, Timer};
use crate::node::Node;
use crate::output::{Delivery, DeliveryLane, Output};
use crate::policy::{FilterView, Origination, Verdict};
use crate::publish_error::{PublishError, Published};
use crate::time::Time;

/// Largest payload of a volatile message: what surely fits a QUIC datagram of 1200 bytes with
/// channel name, key and signature beside it.
pub(crate) const VOLATILE_PAYLOAD_MAX: usize = 768;

impl Node {
    /// Implements `Node::publish`.
    pub(crate) fn publish_inner(
        &mut self,
        now: Time,
        channel: &ChannelName,
        payload: Bytes,
    ) -> Result<Published, PublishError> {
        self.publish_keyed_inner(now, channel, Bytes::new(), payload)
    }

    /// Implements `Node::publish_keyed`.
    pub(crate) fn publish_keyed_inner(
        &mut self,
        now: Time,
        channel: &ChannelName,
        key: Bytes,
        payload: Bytes,
    ) -> Result<Published, PublishError> {
        if key.len() > KEY_MAX {
            return Err(PublishError::KeyTooLong { size: key.len(), limit: KEY_MAX });
        }
        let limit = self.config.max_message;
        self.check_publish(channel, payload.len(), limit)?;
        self.check_window(now, channel, payload.len())?;
        let verdict = self.judge_own(channel, &key, &payload);
        let stream = self.own_stream(channel);
        let published_ms = self.wall_ms(now);
        let sequence = if verdict.propagates() {
            self.publishing.channels.entry(channel.clone()).or_default().accept(key.clone(), payload.clone())
        } else {
            Sequence::ZERO
        };
        self.stats.published += 1;
        self.note_published(now);
        self.echo(verdict, &stream, sequence, DeliveryLane::Reliable, published_ms, key, payload);
        self.sign_next(now, channel);
        Ok(Published { stream, sequence })
    }

    /// Implements `Node::publish_local`.
    pub(crate) fn publish_local_inner(
        &mut self,
        now: Time,
        channel: &ChannelName,
        payload: Bytes,
        hops: u32,
    ) -> Result<Published, PublishError> {
        if hops > HOPS_MAX {
            return Err(PublishError::TooManyHops { hops, limit: HOPS_MAX });
        }
        self.check_publish(channel, payload.len(), INTERACTIVE_BODY_MAX.min(self.config.max_message))?;
        let verdict = self.judge_own(channel, &Bytes::new(), &payload);
        let (content, sequence) = self.aside_content(now, AsideKind::Local, channel, Bytes::new(), payload);
        let lane = DeliveryLane::Local { hops_left: hops };
        self.echo_aside(verdict, &content, lane);
        let stream = content.stream.clone();
        if verdict.propagates() && hops > 0 {
            let message = UnsignedAside::new(AsideKind::Local, content);
            if self.config.origin_auth {
                let transcript = message.transcript(&self.me.mesh);
                let job = self.jobs.add(Job::SignLocal { message, hops });
                self.order(Output::Sign { job, transcript });
            } else {
                self.send_local(message.sign(None), hops);
            }
        }
        Ok(Published { stream, sequence })
    }

    /// Implements `Node::publish_volatile`.
    pub(crate) fn publish_volatile_inner(
        &mut self,
        now: Time,
        channel: &ChannelName,
        key: Bytes,
        payload: Bytes,
        lifetime: Duration,
    ) -> Result<Published, PublishError> {
        if key.len() > KEY_MAX {
            return Err(PublishError::KeyTooLong { size: key.len(), limit: KEY_MAX });
        }
        self.check_publish(channel, payload.len(), VOLATILE_PAYLOAD_MAX)?;
        let verdict = self.judge_own(channel, &key, &payload);
        let (content, sequence) = self.aside_content(now, AsideKind::Volatile, channel, key, payload);
        self.echo_aside(verdict, &content, DeliveryLane::Volatile);
        let stream = content.stream.clone();
        if verdict.propagates() {
            let message = UnsignedAside::new(AsideKind::Volatile, content);
            let remaining_ms = u32::try_from(lifetime.as_millis()).unwrap_or(u32::MAX);
            if self.config.origin_auth {
                let transcript = message.transcript(&self.me.mesh);
                let job = self.jobs.add(Job::SignVolatile { message, remaining_ms });
                self.order(Output::Sign { job, transcript });
            } else {
                self.send_volatile(message.sign(None), remaining_ms);
            }
        }
        Ok(Published { stream, sequence })
    }

    fn check_publish(&self, channel: &ChannelName, size: usize, limit: usize) -> Result<(), PublishError> {
        if self.leaving != Leaving::No {
            return Err(PublishError::Leaving);
        }
        if size > limit {
            return Err(PublishError::TooLarge { size, limit });
        }
        let channels = self.publishing.channels.len();
        if channels >= self.config.channels_per_origin_max && !self.publishing.channels.contains_key(channel)
        {
            return Err(PublishError::TooManyChannels(channels));
        }
        Ok(())
    }

    fn judge_own(&mut self, channel: &ChannelName, key: &Bytes, payload: &Bytes) -> Verdict {
        let (origin, origination) = (self.me.node, Origination::Local);
        let view = FilterView { channel, origin, key, payload, hops: 0, origination };
        self.filters.judge(&view, &self.bans)
    }

    fn aside_content(
        &mut self,
        now: Time,
        kind: AsideKind,
        channel: &ChannelName,
        key: Bytes,
        payload: Bytes,
    ) -> (AsideContent, Sequence) {
        let stream = self.own_stream(channel);
        let published_ms = self.wall_ms(now);
        let outgoing = self.publishing.channels.entry(channel.clone()).or_default();
        let counter = match kind {
            AsideKind::Local => &mut outgoing.local,
            AsideKind::Volatile => &mut outgoing.volatile,
        };
        *counter = counter.next();
        let number = *counter;
        self.stats.published += 1;
        (AsideContent { stream, number, published_ms, key, payload }, number)
    }

    fn echo_aside(&mut self, verdict: Verdict, content: &AsideContent, lane: DeliveryLane) {
        let (key, payload) = (content.key.clone(), content.payload.clone());
        self.echo(verdict, &content.stream, content.number, lane, content.published_ms, key, payload);
    }

    #[expect(clippy::too_many_arguments, reason = "the fields of one delivery")]
    fn echo(
        &mut self,
        verdict: Verdict,
        stream: &StreamId,
        sequence: Sequence,
        lane: DeliveryLane,
        published_ms: u64,
        key: Bytes,
        payload: Bytes,
    ) {
        if self.config.echo && verdict.delivers() {
            let stream = stream.clone();
            let delivery =
                Delivery { stream, sequence, lane, hops: 0, published_ms, key, payload, own: true };
            self.order(Output::Deliver(delivery));
        }
    }

    /// Orders the signature of the next batch of a channel, if one is waiting.
    pub(crate) fn sign_next(&mut self, now: Time, channel: &ChannelName) {
        if !self.gathers(now, channel) && !self.waits_in_line(now, channel) {
            self.sign_batch(now, channel);
        }
    }

    /// Whether the next batch of a channel is worth waiting for more messages. If so, it is signed
    /// in time.
    pub(crate) fn gathers(&mut self, now: Time, channel: &ChannelName) -> bool {
        let outgoing = self.publishing.channels.get(channel);
        let Some(until) = outgoing.and_then(|outgoing| outgoing.gather_until(now)) else { return false };
        self.timers.set_by(Timer::Sign(channel.clone()), until);
        true
    }

    /// Orders the signature of the next batch, whatever else waits.
    pub(crate) fn sign_batch(&mut self, now: Time, channel: &ChannelName) {
        if self.recovery.holds_messages() {
            return;
        }
        let published_ms = self.wall_ms(now);
        let stream = self.own_stream(channel);
        let is_small = self.small_batch(channel).is_some();
        let Some(outgoing) = self.publishing.channels.get_mut(channel) else { return };
        let gathered = outgoing.gathered_bytes();
        let Some(batch) = outgoing.next_batch(now, published_ms) else { return };
        if self.config.origin_auth {
            let transcript = batch.transcript(&self.me.mesh, &stream);
            outgoing.signing_bytes = if is_small { gathered - outgoing.gathered_bytes() } else { 0 };
            self.publishing.ahead.note_signing(outgoing.signing_bytes);
            let job = self.jobs.add(Job::SignBatch(channel.clone()));
            self.order(Output::Sign { job, transcript });
        } else {
            self.on_batch_signed(now, channel, None);
        }
    }

    pub(crate) fn on_batch_signed(&mut self, now: Time, channel: &ChannelName, signature: Option<Signature>) {
        let Some(outgoing) = self.publishing.channels.get_mut(channel) else { return };
        let Some(batch) = outgoing.take_signing() else { return };
        let batch = Arc::new(batch.sign(signature));
        self.publishing.ahead.note_signed(std::mem::take(&mut outgoing.signing_bytes));
        outgoing.flooded = batch.last();
        outgoing.spread.note(&batch);
        let flood = self.send_own(now, channel, batch);
        self.publishing.ahead.note_sent(&flood);
        self.watch_slow(now);
        self.ask_how_far(now);
        self.tend_counts(now);
        self.update_custody(now);
        self.sign_next(now, channel);
    }

    /// Signs the next batch of every channel.
    pub(crate) fn sign_all(&mut self, now: Time) {
        for channel in self.publishing.channels.keys().cloned().collect::<Vec<_>>() {
            self.sign_next(now, &channel);
        }
    }

    /// Moves uncommitted messages to the streams of the next epoch, numbered from 1.
    pub(crate) fn renumber(&mut self, now: Time) {
        self.jobs.cancel_batch_signatures();
        let mut positions = Vec::new();
        for (channel, outgoing) in &mut self.publishing.channels {
            let stream = StreamId { origin: self.me.node, epoch: self.me.epoch, channel: channel.clone() };
            let committed = outgoing.committed;
            self.publishing.ahead.note_signed(outgoing.signing_bytes);
            outgoing.restart(self.retention.take(&stream, committed.next(), outgoing.flooded));
            self.counts.renumber(now, channel, committed);
            positions.push((channel.clone(), outgoing.flooded));
        }
        self.restart_local(positions);
    }

    /// The last message that was accepted in a channel.
    pub(crate) fn last_accepted(&self, channel: &ChannelName) -> Sequence {
        self.publishing.channels.get(channel).map_or(Sequence::ZERO, |own| own.accepted)
    }

    /// Whether a message up to this one is still to be signed.
    pub(crate) fn is_unsigned(&self, channel: &ChannelName, through: Sequence) -> bool {
        self.publishing.channels.get(channel).is_some_and(|own| own.flooded < through)
    }

    /// Whether a custodian has every accepted message.
    pub(crate) fn all_committed(&self) -> bool {
        self.publishing.all_committed()
    }

    /// Whether a message was sent that no custodian has acknowledged.
    pub(crate) fn has_uncommitted_sent(&self) -> bool {
        self.publishing.channels.values().any(|own| own.committed < own.flooded)
    }

    pub(crate) fn channel_count(&self) -> usize {
        self.publishing.channels.len()
    }
}
