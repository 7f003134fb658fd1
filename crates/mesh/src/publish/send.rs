//! The steps that a message takes when this node publishes it: validation, filtering, numbering, batching,
//! signing and sending.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_wire::limits::{HOPS_MAX, INTERACTIVE_BODY_MAX, KEY_MAX};
use peerchannel_wire::{
    Aside, AsideContent, AsideKind, Batch, ChannelName, LoggedBatch, Predecessor, Sequence, Signature,
    UnsignedAside,
};

use super::acks::commits_alone;
use super::budget::Cost;
use super::congestion::{Congestion, Sending};
use super::hold::Held;
use super::outgoing::{Outgoing, Unsent, window_cost};
use super::{Env, Publisher};
use crate::broadcast::broadcast_env;
use crate::context::{Context, Job, Leaving, Timer};
use crate::output::{Delivery, DeliveryLane, Event, Output};
use crate::policy::{FilterView, Origination, Verdict};
use crate::publish_error::{PublishError, Published};
use crate::time::Time;

/// Maximum payload of a volatile message, in bytes. With channel name, key and signature, it always fits a
/// QUIC datagram of 1200 bytes.
const VOLATILE_PAYLOAD_MAX: usize = 768;

impl Publisher {
    /// Implements `Node::publish`.
    pub(crate) fn publish(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        channel: &ChannelName,
        payload: Bytes,
    ) -> Result<Published, PublishError> {
        self.publish_keyed(env, now, channel, Bytes::new(), payload)
    }

    /// Implements `Node::publish_keyed`.
    pub(crate) fn publish_keyed(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        channel: &ChannelName,
        key: Bytes,
        payload: Bytes,
    ) -> Result<Published, PublishError> {
        let published = self.accept(env, now, channel, Unsent::new(key, payload))?;
        self.sign_next(env, now, channel);
        Ok(published)
    }

    /// Implements `Node::enqueue`.
    pub(crate) fn enqueue(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        channel: &ChannelName,
        message: Unsent,
    ) -> Result<Published, PublishError> {
        let published = self.accept(env, now, channel, message)?;
        if let Some(cost) = self.next_cost(channel) {
            self.queue_channel(env.cx, now, cost.lane, channel);
        } else {
            self.sign_next(env, now, channel);
        }
        Ok(published)
    }

    /// Implements `Node::set_predecessor`.
    pub(crate) fn follow(&mut self, predecessor: Predecessor) {
        if let Some(outgoing) = self.publishing.channels.get_mut(&predecessor.position.stream.channel) {
            outgoing.follows = Some(Box::new(predecessor));
        }
    }

    /// Accepts a reliable message for publishing. Checks its size and the flow control limits, applies the
    /// propagation filter, and assigns its sequence number.
    fn accept(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        channel: &ChannelName,
        Unsent { key, payload, attributes, stamp_ms }: Unsent,
    ) -> Result<Published, PublishError> {
        if key.len() > KEY_MAX {
            return Err(PublishError::KeyTooLong { size: key.len(), limit: KEY_MAX });
        }
        let limit = env.cx.config.max_message;
        check_publish(env.cx, payload.len(), limit)?;
        self.check_legacy_limit(env, channel)?;
        self.check_channel(env, now, channel)?;
        self.check_window(env, now, channel, payload.len() + attributes.size())?;
        let verdict = self.filter_local(env, channel, &key, &payload);
        let stream = env.cx.own_stream(channel);
        let wall_ms = env.cx.wall_ms(now);
        let stamp_ms = (!key.is_empty()).then(|| {
            let pending = self.publishing.channels.get(channel).and_then(|own| own.pending_stamp(&key));
            let previous = pending.max(env.store.own_value_stamp(&stream, &key, wall_ms));
            let stamp_ms = stamp_ms.unwrap_or_else(|| env.store.value_stamp(&stream, &key, wall_ms));
            stamp_ms.max(previous.unwrap_or_default())
        });
        if stamp_ms.is_some() {
            // The next value must be dated after those that others write meanwhile.
            env.broadcast.pin_channel(env.cx, channel);
        }
        let published_ms = stamp_ms.unwrap_or(wall_ms);
        let sequence = if verdict.propagates() {
            let message = Unsent {
                key: key.clone(),
                payload: payload.clone(),
                attributes: attributes.clone(),
                stamp_ms,
            };
            self.use_channel(env, channel, |outgoing| outgoing.accept(message))
        } else {
            Sequence::ZERO
        };
        self.publishing.streams += usize::from(sequence.get() == 1);
        env.cx.stats.published += 1;
        env.broadcast.note_published(now);
        if echoes(env.cx, verdict) || self.echo && verdict.delivers() {
            let (stream, lane) = (stream.clone(), DeliveryLane::Reliable);
            let delivery =
                Delivery { stream, sequence, lane, hops: 0, published_ms, key, payload, own: true };
            env.cx.outputs.deliver_one(delivery, attributes);
        }
        Ok(Published { stream, sequence })
    }

    /// Implements `Node::publish_local`.
    pub(crate) fn publish_local(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        channel: &ChannelName,
        payload: Bytes,
        hops: u32,
    ) -> Result<Published, PublishError> {
        if hops > HOPS_MAX {
            return Err(PublishError::TooManyHops { hops, limit: HOPS_MAX });
        }
        check_publish(env.cx, payload.len(), INTERACTIVE_BODY_MAX.min(env.cx.config.max_message))?;
        self.publishing.check_room(&env.cx.config, channel)?;
        let verdict = self.filter_local(env, channel, &Bytes::new(), &payload);
        let (content, sequence) =
            self.best_effort_content(env, now, AsideKind::Local, channel, Bytes::new(), payload);
        let lane = DeliveryLane::Local { hops_left: hops };
        echo_best_effort(env.cx, verdict, &content, lane);
        let stream = content.stream.clone();
        if verdict.propagates() && hops > 0 {
            self.publishing.local_budget.note_accepted(content.payload.len());
            let message = UnsignedAside::new(AsideKind::Local, content);
            if env.cx.config.origin_auth {
                let transcript = message.transcript(&env.cx.me.mesh);
                let job = env.cx.jobs.add(Job::SignLocal { message, hops });
                env.cx.push_output(Output::Sign { job, transcript });
            } else {
                self.send_local(env, message.sign(None), hops);
            }
        }
        Ok(Published { stream, sequence })
    }

    /// Sends a hop-limited message of this node that has been signed.
    pub(crate) fn send_local(&mut self, env: &mut Env<'_>, message: Aside, hops: u32) {
        self.publishing.local_budget.note_sent(message.content().payload.len());
        env.best_effort.send_local(env.cx, env.links, message, hops);
    }

    /// Implements `Node::publish_volatile`.
    pub(crate) fn publish_volatile(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        channel: &ChannelName,
        key: Bytes,
        payload: Bytes,
        lifetime: Duration,
    ) -> Result<Published, PublishError> {
        if key.len() > KEY_MAX {
            return Err(PublishError::KeyTooLong { size: key.len(), limit: KEY_MAX });
        }
        check_publish(env.cx, payload.len(), VOLATILE_PAYLOAD_MAX)?;
        self.publishing.check_room(&env.cx.config, channel)?;
        let verdict = self.filter_local(env, channel, &key, &payload);
        let (content, sequence) =
            self.best_effort_content(env, now, AsideKind::Volatile, channel, key, payload);
        echo_best_effort(env.cx, verdict, &content, DeliveryLane::Volatile);
        let stream = content.stream.clone();
        if verdict.propagates() {
            let message = UnsignedAside::new(AsideKind::Volatile, content);
            let remaining_ms = u32::try_from(lifetime.as_millis()).unwrap_or(u32::MAX);
            if env.cx.config.origin_auth {
                let transcript = message.transcript(&env.cx.me.mesh);
                let job = env.cx.jobs.add(Job::SignVolatile { message, remaining_ms });
                env.cx.push_output(Output::Sign { job, transcript });
            } else {
                env.best_effort.send_volatile(env.cx, env.links, now, message.sign(None), remaining_ms);
            }
        }
        Ok(Published { stream, sequence })
    }

    fn filter_local(
        &mut self,
        env: &mut Env<'_>,
        channel: &ChannelName,
        key: &Bytes,
        payload: &Bytes,
    ) -> Verdict {
        let (origin, origination) = (env.cx.me.node, Origination::Local);
        let view = FilterView { channel, origin, key, payload, hops: 0, origination };
        env.policy.judge(&view)
    }

    fn best_effort_content(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        kind: AsideKind,
        channel: &ChannelName,
        key: Bytes,
        payload: Bytes,
    ) -> (AsideContent, Sequence) {
        let stream = env.cx.own_stream(channel);
        let published_ms = env.cx.wall_ms(now);
        let number = self.use_channel(env, channel, |outgoing| {
            let counter = match kind {
                AsideKind::Local => &mut outgoing.local,
                AsideKind::Volatile => &mut outgoing.volatile,
            };
            *counter = counter.next();
            *counter
        });
        env.cx.stats.published += 1;
        (AsideContent { stream, number, published_ms, key, payload }, number)
    }

    /// Requests the signature of a channel's next batch, unless the batch must wait.
    pub(crate) fn sign_next(&mut self, env: &mut Env<'_>, now: Time, channel: &ChannelName) {
        if let Some(sending) = self.sending_now(env, now, channel)
            && !self.queue_if_blocked(env, now, channel)
        {
            self.sign_batch(env, now, channel, sending);
        }
    }

    /// Returns how a channel's next batch is sent, or `None` if it must wait to collect more messages or because of
    /// congestion. A timer or an acknowledgement then ends the wait.
    pub(super) fn sending_now(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        channel: &ChannelName,
    ) -> Option<Sending> {
        let gathers = self.publishing.channels.get(channel).and_then(|outgoing| outgoing.gather_until(now));
        match gathers.map_or_else(|| self.next_sending(env, now, channel), Sending::WaitUntil) {
            Sending::WaitUntil(until) => {
                env.cx.timers.set_by(Timer::Sign(channel.clone()), until);
                None
            }
            Sending::WaitForSeed => None,
            sending => Some(sending),
        }
    }

    /// Requests the signature of a channel's next batch, bypassing the send budget.
    pub(super) fn sign_batch(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        channel: &ChannelName,
        sending: Sending,
    ) {
        if env.epochs.recovery().holds_messages() {
            return;
        }
        let published_ms = env.cx.wall_ms(now);
        let stream = env.cx.own_stream(channel);
        let lane = self.next_cost(channel).map(|cost| cost.lane);
        let cut = self.publishing.update(channel, |outgoing| {
            let gathered = outgoing.gathered_bytes();
            let batch = outgoing.next_batch(now, published_ms, sending)?;
            let transcript = env.cx.config.origin_auth.then(|| batch.transcript(&env.cx.me.mesh, &stream));
            let bytes = gathered - outgoing.gathered_bytes();
            let cost = lane.map(|lane| Cost::of_signing(lane, bytes));
            outgoing.signing_cost = cost;
            Some((transcript, cost, (outgoing.last_batched(), bytes)))
        });
        let Some((transcript, cost, messages)) = cut.flatten() else { return };
        self.note_batch(env, now, channel, sending, messages);
        self.publishing.budget.note_signing(cost);
        if let Some(transcript) = transcript {
            let job = env.cx.jobs.add(Job::SignBatch(channel.clone()));
            env.cx.push_output(Output::Sign { job, transcript });
        } else {
            self.on_batch_signed(env, now, channel, None);
        }
    }

    pub(crate) fn on_batch_signed(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        channel: &ChannelName,
        signature: Option<Signature>,
    ) {
        let Some(outgoing) = self.publishing.channels.get_mut(channel) else { return };
        let Some(batch) = outgoing.take_signing() else { return };
        let (batch, cost) = (Arc::new(batch.sign(signature)), outgoing.signing_cost.take());
        let Some(signed) = &mut self.signed else { return self.send_batch(env, now, channel, batch, cost) };
        signed.push(LoggedBatch { stream: env.cx.own_stream(channel), batch: batch.clone(), stored_ms: 0 });
        outgoing.held.push_back(Held { batch, cost, is_cleared: false });
        self.sign_next(env, now, channel);
    }

    /// Retains and floods a signed batch.
    pub(super) fn send_batch(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        channel: &ChannelName,
        batch: Arc<Batch>,
        cost: Option<Cost>,
    ) {
        if let Some(outgoing) = self.publishing.channels.get_mut(channel) {
            outgoing.note_retained(&batch);
        }
        self.publishing.budget.note_signed(cost);
        self.publishing.congestion.note_signed(&batch);
        env.cx.stats.batches_sent += 1;
        let bytes = window_cost(&batch);
        self.publishing.note_flooded(now, channel, batch.last(), bytes);
        let last = batch.last();
        self.extend_tail(env, now, channel, (batch.first(), last));
        let required = self.publishing.position(channel, Outgoing::seed_position).unwrap_or_default();
        let flood = env.broadcast.send_own(&mut broadcast_env!(env), now, channel, batch, required);
        self.publishing.budget.note_sent(&flood);
        self.start_slow_check(env, now);
        self.call_after_batch(env, now, channel, bytes);
        self.poll_queries(env, now);
        if commits_alone(env) {
            self.commit(env, now, channel, last);
            self.recompute_confirmed(env);
        }
        self.update_custody(env, now);
        self.sign_next(env, now, channel);
    }

    /// Signs the next batch of every channel.
    pub(crate) fn sign_all(&mut self, env: &mut Env<'_>, now: Time) {
        for channel in self.publishing.busy().map(|(channel, _)| channel.clone()).collect::<Vec<_>>() {
            self.sign_next(env, now, &channel);
        }
    }

    /// Moves this node's uncommitted messages to the streams of its new epoch, where they get new sequence
    /// numbers starting at 1. It drops and reports those that it has lost the right to publish.
    pub(crate) fn renumber(&mut self, env: &mut Env<'_>, now: Time) {
        env.cx.jobs.cancel_batch_signatures();
        self.signed.iter_mut().for_each(Vec::clear);
        let mut positions = Vec::new();
        let committed = |channel: &ChannelName| self.publishing.position(channel, |own| own.committed);
        self.queries.renumber(now, committed);
        self.release_all_idle(env);
        for channel in self.publishing.channels.keys().cloned().collect::<Vec<_>>() {
            let stream = env.cx.own_stream(&channel);
            let restarted = self.publishing.update(&channel, |outgoing| {
                let costs: Vec<_> =
                    outgoing.held.iter().map(|held| held.cost).chain([outgoing.signing_cost]).collect();
                let signed = env.store.take(&stream, outgoing.committed.next(), outgoing.flooded);
                if !env.policy.may_publish(&channel)
                    && let Some((first, last)) = outgoing.abandon()
                {
                    env.cx.emit(Event::Uncommitted { channel: channel.clone(), first, last });
                }
                outgoing.restart(signed);
                (costs, outgoing.flooded)
            });
            let Some((costs, flooded)) = restarted else { continue };
            costs.into_iter().for_each(|cost| self.publishing.budget.note_signed(cost));
            positions.push((channel, flooded));
        }
        self.publishing.restart_released();
        self.publishing.congestion = Congestion::default();
        env.broadcast.restart_local(&broadcast_env!(env), positions);
    }

    /// Returns the last message that was accepted in a channel.
    pub(crate) fn last_accepted(&self, channel: &ChannelName) -> Sequence {
        self.publishing.position(channel, |own| own.accepted).unwrap_or_default()
    }

    /// Returns the last accepted sequence of every channel.
    pub(crate) fn accepted(&self) -> impl Iterator<Item = (&ChannelName, Sequence)> {
        self.publishing.accepted()
    }

    /// Returns whether any message up to `through` has yet to be signed and sent.
    pub(crate) fn is_unsigned(&self, channel: &ChannelName, through: Sequence) -> bool {
        self.publishing.channels.get(channel).is_some_and(|own| own.flooded < through)
    }

    /// Returns whether a custodian has every accepted message.
    pub(crate) fn all_committed(&self) -> bool {
        self.publishing.all_committed()
    }

    /// Returns the channels in which a sent message still awaits a custodian's acknowledgement.
    pub(crate) fn uncommitted_sent(&self) -> impl Iterator<Item = &ChannelName> {
        self.publishing
            .uncommitted()
            .filter(|(_, own)| own.committed < own.flooded)
            .map(|(channel, _)| channel)
    }

    /// Returns the number of open channels. Idle channels whose send state was freed are not counted.
    pub(crate) fn channel_count(&self) -> usize {
        self.publishing.channels.len()
    }
}

/// Returns whether this node delivers a message of its own to the application.
fn echoes(cx: &Context, verdict: Verdict) -> bool {
    cx.config.echo && verdict.delivers()
}

fn echo_best_effort(cx: &mut Context, verdict: Verdict, content: &AsideContent, lane: DeliveryLane) {
    if echoes(cx, verdict) {
        let AsideContent { stream, number: sequence, published_ms, key, payload } = content.clone();
        let delivery = Delivery { stream, sequence, lane, hops: 0, published_ms, key, payload, own: true };
        cx.push_output(Output::Deliver(delivery));
    }
}

fn check_publish(cx: &Context, size: usize, limit: usize) -> Result<(), PublishError> {
    if cx.leaving != Leaving::No {
        return Err(PublishError::Leaving);
    }
    if size > limit {
        return Err(PublishError::TooLarge { size, limit });
    }
    Ok(())
}
