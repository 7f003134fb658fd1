//! The channels that this node publishes in. Running totals avoid a scan of all channels for each message.
//!
//! ```text
//!          publish           committed and confirmed         room is needed, or a minute passed
//!  (new) ──────────► Busy ◄──────────────────────────► Idle ◄──────────────────────────────────► Released
//!                                    publish                              publish
//! ```
//! Busy and idle channels count against `channels_per_origin_max`. A *released* channel has had its send
//! state freed. It keeps only its sequence numbers and settings, and counts against
//! `Config::channels_per_join`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peerchannel_wire::{ChannelName, Sequence};

use super::acks::commits_alone;
use super::active_publishers::ActivePublishers;
use super::budget::SendBudget;
use super::congestion::Congestion;
use super::hop_limited::LocalBudget;
use super::outgoing::Outgoing;
use super::window::{Priority, RejectedSizes};
use super::{Env, Publisher};
use crate::config::Config;
use crate::input::LinkId;
use crate::publish_error::PublishError;
use crate::time::Time;

/// Threshold for the number of channels that each get their own roll calls. If this node has more
/// channels, one call covers several of them. The reason is that a neighbor forwards only 1024 roll
/// calls per second.
pub(super) const SEPARATE_CALLS_MAX: usize = 64;

/// Number of periodic cleanup passes that an idle channel survives before its send state is freed. The passes
/// are 30 s apart.
const IDLE_SWEEPS: u8 = 2;

/// Number of open channels above which a node that commits its own messages frees an idle one for each that it opens.
/// They take half a megabyte, and hold little that such a node needs.
const OPEN_ALONE_MAX: usize = 512;

/// All channels this node publishes in.
#[derive(Debug, Default)]
pub(crate) struct Publishing {
    /// The send state of each open channel, whether busy or idle. Any field that contributes to [`Load`] must
    /// be changed through [`Self::update`].
    pub(super) channels: BTreeMap<ChannelName, Outgoing>,
    released: BTreeMap<ChannelName, Released>,
    // Invariant: each set holds the channels whose `Load` has that property.
    busy: BTreeSet<ChannelName>,
    idle: BTreeSet<ChannelName>,
    uncommitted: BTreeSet<ChannelName>,
    uncalled: BTreeSet<ChannelName>,
    // Invariant: the sums of all loads, by priority.
    totals: [(usize, u64); 2],
    /// For each priority, the sent bytes that not all members have acknowledged, in channels whose send state
    /// has since been freed. These bytes still count for flow control. They are added to the next batch of
    /// the same priority, and are acknowledged together with it.
    orphaned: [u64; 2],
    /// Number of channels in which this node has published a reliable message in this epoch, including
    /// channels whose send state was freed.
    pub(super) streams: usize,
    /// The neighbors whose acknowledgements the publish window waits for, as of its last update. If this set
    /// changes, the acknowledged position of every busy channel must be recomputed.
    pub(super) waited_for: Vec<LinkId>,
    /// Channels that received an acknowledgement or a commit since the publish window was last updated.
    pub(super) acknowledged: Vec<ChannelName>,
    pub(super) rejected: RejectedSizes,
    /// Whether a publish was rejected because the maximum number of channels had messages in flight.
    pub(super) wants_channel: bool,
    pub(super) active_publishers: ActivePublishers,
    pub(super) budget: SendBudget,
    pub(super) local_budget: LocalBudget,
    pub(super) congestion: Congestion,
}

/// The remaining state of an idle channel after its send state is freed: the sequence numbers and settings
/// needed to reopen it.
#[derive(Debug, Default, Clone, Copy)]
struct Released {
    last: Sequence,
    local: Sequence,
    volatile: Sequence,
    priority: Priority,
    max_delay: Option<Duration>,
}

/// One channel's contribution to the byte totals and channel sets of `Publishing`.
#[derive(Debug, Default, Clone, Copy)]
struct Load {
    priority: Priority,
    unconfirmed: usize,
    unreached: u64,
    busy: bool,
    idle: bool,
    uncommitted: bool,
    uncalled: bool,
}

impl Load {
    fn of(outgoing: &Outgoing) -> Self {
        let uncommitted = outgoing.committed < outgoing.accepted;
        let busy = uncommitted || outgoing.unconfirmed_bytes > 0;
        Self {
            priority: outgoing.priority,
            unconfirmed: outgoing.unconfirmed_bytes,
            unreached: outgoing.unreached_bytes(),
            busy,
            idle: !busy,
            uncommitted,
            uncalled: outgoing.spread.uncalled_bytes() > 0,
        }
    }
}

impl Publishing {
    /// Applies `change` to an open channel's send state, and updates the running totals and channel sets.
    /// Returns `None` if the channel is not open.
    pub(super) fn update<T>(
        &mut self,
        channel: &ChannelName,
        change: impl FnOnce(&mut Outgoing) -> T,
    ) -> Option<T> {
        let outgoing = self.channels.get_mut(channel)?;
        let before = Load::of(outgoing);
        let result = change(outgoing);
        let after = Load::of(outgoing);
        self.account(channel, before, after);
        Some(result)
    }

    fn account(&mut self, channel: &ChannelName, before: Load, after: Load) {
        let total = &mut self.totals[before.priority as usize];
        *total = (total.0 - before.unconfirmed, total.1 - before.unreached);
        let total = &mut self.totals[after.priority as usize];
        *total = (total.0 + after.unconfirmed, total.1 + after.unreached);
        for (index, was, is) in [
            (&mut self.busy, before.busy, after.busy),
            (&mut self.idle, before.idle, after.idle),
            (&mut self.uncommitted, before.uncommitted, after.uncommitted),
            (&mut self.uncalled, before.uncalled, after.uncalled),
        ] {
            match (was, is) {
                (false, true) => _ = index.insert(channel.clone()),
                (true, false) => _ = index.remove(channel),
                _ => {}
            }
        }
    }

    /// Checks that a channel is open or can be opened. If the check fails because too many channels have
    /// messages in flight, `Event::PublishReady` is emitted later.
    pub(super) fn check_room(&mut self, config: &Config, channel: &ChannelName) -> Result<(), PublishError> {
        if self.channels.contains_key(channel) {
            return Ok(());
        }
        if self.used() >= config.channels_per_join() && !self.released.contains_key(channel) {
            return Err(PublishError::ChannelsExhausted(self.used()));
        }
        if !self.has_free_channel(config) {
            self.wants_channel = true;
            return Err(PublishError::TooManyChannels(self.channels.len()));
        }
        Ok(())
    }

    pub(super) fn has_free_channel(&self, config: &Config) -> bool {
        self.busy.len() < config.active_channels()
    }

    /// Creates the send state of a channel, restoring its sequence numbers and settings if it was used
    /// before.
    fn open(&mut self, channel: &ChannelName) {
        let Released { last, local, volatile, priority, max_delay } =
            self.released.remove(channel).unwrap_or_default();
        let mut outgoing = Outgoing::after(last);
        (outgoing.local, outgoing.volatile, outgoing.priority) = (local, volatile, priority);
        outgoing.max_delay = max_delay;
        self.account(channel, Load::default(), Load::of(&outgoing));
        self.channels.insert(channel.clone(), outgoing);
    }

    /// Frees an idle channel's send state, keeping only its sequence numbers and settings. Returns the
    /// channel's former contribution to the running totals.
    fn release(&mut self, channel: &ChannelName) -> Load {
        let Some(outgoing) = self.channels.remove(channel) else { return Load::default() };
        let Outgoing { accepted: last, local, volatile, priority, max_delay, .. } = outgoing;
        self.released.insert(channel.clone(), Released { last, local, volatile, priority, max_delay });
        let load = Load::of(&outgoing);
        self.account(channel, load, Load::default());
        load
    }

    /// Sets a channel's priority. Has no effect on a new channel if `Config::channels_per_join` channels have
    /// already been used.
    pub(super) fn set_priority(&mut self, config: &Config, channel: &ChannelName, priority: Priority) {
        if self.update(channel, |outgoing| outgoing.priority = priority).is_none()
            && let Some(released) = self.released_or_new(config, channel)
        {
            released.priority = priority;
        }
    }

    /// Sets a channel's maximum delay, with the same exception as [`set_priority`](Self::set_priority).
    pub(super) fn set_max_delay(&mut self, config: &Config, channel: &ChannelName, delay: Option<Duration>) {
        if self.update(channel, |outgoing| outgoing.max_delay = delay).is_none()
            && let Some(released) = self.released_or_new(config, channel)
        {
            released.max_delay = delay;
        }
    }

    fn released_or_new(&mut self, config: &Config, channel: &ChannelName) -> Option<&mut Released> {
        let has_room = self.used() < config.channels_per_join() || self.released.contains_key(channel);
        has_room.then(|| self.released.entry(channel.clone()).or_default())
    }

    /// Counts a sent batch against the mesh-wide flow control window. Its bytes stay in that window until a
    /// roll call confirms that the members have received them.
    pub(super) fn note_flooded(&mut self, now: Time, channel: &ChannelName, last: Sequence, bytes: u64) {
        let priority = self.priority(channel);
        // No window waits for a live feed's calls, so they must not cover other channels.
        let adopts = self.channels.get(channel).is_some_and(|outgoing| outgoing.max_delay.is_none());
        let adopted = if adopts { std::mem::take(&mut self.orphaned[priority as usize]) } else { 0 };
        self.update(channel, |outgoing| {
            outgoing.flooded = last;
            outgoing.spread.note_sent(now, bytes + adopted);
        });
    }

    /// Starts a new epoch for the channels whose send state was freed, by resetting their saved sequence
    /// numbers.
    pub(super) fn restart_released(&mut self) {
        self.released.retain(|_, released| {
            *released = Released {
                priority: released.priority,
                max_delay: released.max_delay,
                ..Released::default()
            };
            released.priority != Priority::Normal || released.max_delay.is_some()
        });
        self.streams = self.channels.values().filter(|outgoing| outgoing.accepted > Sequence::ZERO).count();
    }

    /// Returns the number of channels used since this node joined, whether or not they are still open.
    pub(super) fn used(&self) -> usize {
        self.channels.len() + self.released.len()
    }

    /// Returns a position of one of this node's channels. The callback `of` selects it from the channel's
    /// send state, for example the last committed message.
    ///
    /// An idle channel may have no send state any more. All of its messages were then sent and acknowledged,
    /// so its last sequence number is returned.
    pub(super) fn position(
        &self,
        channel: &ChannelName,
        of: impl Fn(&Outgoing) -> Sequence,
    ) -> Option<Sequence> {
        self.channels
            .get(channel)
            .map(of)
            .or_else(|| self.released.get(channel).map(|released| released.last))
    }

    /// Returns the last accepted message of every channel.
    pub(super) fn accepted(&self) -> impl Iterator<Item = (&ChannelName, Sequence)> {
        let released = self.released.iter().map(|(channel, released)| (channel, released.last));
        self.channels.iter().map(|(channel, outgoing)| (channel, outgoing.accepted)).chain(released)
    }

    pub(super) fn priority(&self, channel: &ChannelName) -> Priority {
        let open = self.channels.get(channel).map(|outgoing| outgoing.priority);
        open.or_else(|| self.released.get(channel).map(|released| released.priority)).unwrap_or_default()
    }

    /// Returns the channels with messages that are not yet committed, or not yet acknowledged by the
    /// neighbors.
    pub(super) fn busy(&self) -> impl Iterator<Item = (&ChannelName, &Outgoing)> {
        self.busy.iter().filter_map(|channel| self.channels.get_key_value(channel))
    }

    pub(super) fn busy_count(&self) -> usize {
        self.busy.len()
    }

    pub(super) fn uncommitted(&self) -> impl Iterator<Item = (&ChannelName, &Outgoing)> {
        self.uncommitted.iter().filter_map(|channel| self.channels.get_key_value(channel))
    }

    /// Returns the channels that have sent data since their last roll call (request for aggregated
    /// acknowledgements).
    pub(super) fn uncalled(&self) -> impl Iterator<Item = (&ChannelName, &Outgoing)> {
        self.uncalled.iter().filter_map(|channel| self.channels.get_key_value(channel))
    }

    pub(super) fn uncalled_count(&self) -> usize {
        self.uncalled.len()
    }

    pub(super) const fn unconfirmed_bytes(&self) -> usize {
        self.totals[0].0 + self.totals[1].0
    }

    /// Returns the number of accepted bytes that some member has yet to acknowledge. Slow members are ignored.
    pub(super) const fn unreached_bytes(&self) -> u64 {
        self.totals[0].1 + self.totals[1].1
    }

    /// Returns two byte counts for background channels: the bytes that neighbors have not acknowledged, and
    /// the bytes that are not acknowledged mesh-wide.
    pub(super) const fn in_background(&self) -> (usize, u64) {
        self.totals[Priority::Background as usize]
    }

    pub(super) fn all_committed(&self) -> bool {
        self.uncommitted.is_empty()
    }

    /// Panics in a debug build if the running totals or channel sets do not match the channels' states.
    pub(super) fn check(&self) {
        let (mut totals, mut sizes) = ([(0, 0); 2], [0; 4]);
        for load in self.channels.values().map(Load::of) {
            let total = &mut totals[load.priority as usize];
            *total = (total.0 + load.unconfirmed, total.1 + load.unreached);
            for (size, is) in sizes.iter_mut().zip([load.busy, load.idle, load.uncommitted, load.uncalled]) {
                *size += usize::from(is);
            }
        }
        debug_assert_eq!(totals, self.totals);
        debug_assert_eq!(
            sizes,
            [&self.busy, &self.idle, &self.uncommitted, &self.uncalled].map(BTreeSet::len)
        );
    }
}

impl Publisher {
    /// Opens a channel if necessary, and updates its send state. The channel must have passed
    /// [`Publishing::check_room`]. At the limit of open channels, an idle channel's state is freed first.
    pub(super) fn use_channel(
        &mut self,
        env: &mut Env<'_>,
        channel: &ChannelName,
        number: impl FnOnce(&mut Outgoing) -> Sequence,
    ) -> Sequence {
        let publishing = &mut self.publishing;
        if !publishing.channels.contains_key(channel) {
            let mut open_max = env.cx.config.active_channels();
            if commits_alone(env) {
                open_max = open_max.min(OPEN_ALONE_MAX);
            }
            if publishing.channels.len() >= open_max
                && let Some(idle) = publishing.idle.first().cloned()
            {
                let load = publishing.release(&idle);
                publishing.orphaned[load.priority as usize] += load.unreached;
                env.broadcast.remove_acks(env.links, &idle);
            }
            publishing.open(channel);
        }
        let number = |outgoing: &mut Outgoing| {
            outgoing.idle_sweeps = 0;
            number(outgoing)
        };
        publishing.update(channel, number).unwrap_or_default()
    }

    /// Frees the send state of all idle channels, whose streams end with the epoch.
    pub(super) fn release_all_idle(&mut self, env: &mut Env<'_>) {
        for channel in self.publishing.idle.clone() {
            self.publishing.release(&channel);
            env.broadcast.remove_acks(env.links, &channel);
        }
    }

    /// Frees the send state of channels that have been idle for a minute.
    pub(crate) fn release_idle(&mut self, env: &mut Env<'_>, now: Time) {
        for channel in self.publishing.idle.clone() {
            let Some(outgoing) = self.publishing.channels.get_mut(&channel) else { continue };
            if outgoing.tail.is_some_and(|tail| tail.may_return(now)) {
                outgoing.idle_sweeps = 0;
            }
            outgoing.idle_sweeps = outgoing.idle_sweeps.saturating_add(1);
            if outgoing.idle_sweeps > IDLE_SWEEPS && !outgoing.spread.awaits_answer() {
                self.publishing.release(&channel);
                env.broadcast.remove_acks(env.links, &channel);
            }
        }
        self.notify_if_ready(env);
    }
}
