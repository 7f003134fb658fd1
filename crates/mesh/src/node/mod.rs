//! One node in one mesh: the state machine's face, and where each input is sent.
//!
//! This file only dispatches. What an input *means* is in the file of its noun: `connect`
//! (links), `maintain`, `kinds`, `swap`, `prune` (whom to link to), `shuffle` (whom to know),
//! `flood` (the way of a message), `grow` (its trees), `repair`, `reconcile`, `publish`, ...

mod api;
mod bans;
mod events;
mod extension;
mod frames;
mod handshake;
mod invariants;
mod leave;
mod rejoin;
mod suspend;
mod teardown;
mod timers;
mod view;
mod wake;

use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_wire::{ChannelName, MemberRecord, limits};

use self::timers::FORGET_INTERVAL;
pub use self::view::NeighborView;
use crate::best_effort::{Asides, BestEffortEvent};
use crate::broadcast::{
    Activity, Baseline, BroadcastEvent, Dues, Interest, LocalStream, Neighbor, Parcels, Reach, RecentReports,
    Streams, Summed, Trees, Uncertified,
};
use crate::config::{Config, ConfigError};
use crate::context::{
    Allowance, Chance, Dial, Health, Job, Jobs, Leaving, Moment, Suspension, Timer, Timers, Violation,
};
use crate::direct::{Directs, Introductions};
use crate::epochs::{EpochsEvent, NoticeFilter, Recovery};
use crate::history::{Histories, HistoryEvent};
use crate::input::{DialId, Input};
use crate::links::{Level, Links, PerLink, Place};
use crate::me::Me;
use crate::membership::{
    Certified, Debt, JustFailed, Members, MembershipEvent, Peer, Refuting, Rumors, Suspects, Withheld,
    instance_of,
};
use crate::output::{NeighborLoss, Output};
use crate::overlay::{Candidates, Neighborhood, OverlayEvent, OverlayPeer, Reservoir, Sampler};
use crate::policy::{Avoided, Bans, Filters, PeerScores, Revocations};
use crate::publish::{Calls, Counts, Custody, PublishEvent, Publishing, Receiver};
use crate::stats::Stats;
use crate::store::Retention;
use crate::time::Time;

/// The state machine of one node in one mesh. See the crate's front page for the contract.
#[derive(Debug)]
pub struct Node {
    pub(crate) config: Arc<Config>,
    pub(crate) me: Me,
    pub(crate) started: Time,
    pub(crate) record: Option<MemberRecord>,
    pub(crate) incarnation: u32,
    pub(crate) recovery: Recovery,
    pub(crate) notices: NoticeFilter,
    pub(crate) chance: Chance,
    pub(crate) timers: Timers,
    pub(crate) outputs: VecDeque<Output>,
    pub(crate) links: Links,
    pub(crate) dials: BTreeMap<DialId, Dial>,
    pub(crate) next_dial: u64,
    pub(crate) candidates: Candidates,
    /// Where this node is in the space of round-trip times.
    pub(crate) place: Place,
    pub(crate) neighborhood: Neighborhood,
    pub(crate) resolving: bool,
    pub(crate) resolve_pause: Duration,
    pub(crate) members: Members,
    pub(crate) certified: Certified,
    /// Whom this node wants nothing of.
    pub(crate) bans: Bans,
    pub(crate) avoided: Avoided,
    /// Which tickets admit nobody any more.
    pub(crate) revocations: Revocations,
    pub(crate) suspects: Suspects,
    pub(crate) health: Health,
    /// Nobody is suspected before: this node was asleep, or its network changed.
    pub(crate) withheld_until: Time,
    /// When it last ran again after a pause.
    pub(crate) woke: Time,
    /// Until then links are lost because this node was stopped for long, or moved.
    pub(crate) own_fault: bool,
    pub(crate) reservoir: Reservoir,
    pub(crate) withheld: Withheld,
    pub(crate) just_failed: JustFailed,
    pub(crate) refuting: Refuting,
    pub(crate) rumors: Rumors,
    pub(crate) suspension: Suspension,
    pub(crate) goodbye_wants_link: bool,
    /// What the application says of this node.
    pub(crate) metadata: Bytes,
    /// Somebody has dialed this node.
    pub(crate) dialable: bool,
    /// When its own record changed last.
    pub(crate) own_changed: Time,
    /// The application was told that the member table is complete.
    pub(crate) snapshot_told: bool,
    pub(crate) baseline: Baseline,
    /// Since when it is looked for while no neighbor knows either.
    pub(crate) baseline_wanted: Option<Time>,
    /// The first answer of the resolvers may lack nodes that the second one names.
    pub(crate) resolves_in_parts: bool,
    /// Answers of the resolvers so far.
    pub(crate) answers: u64,
    pub(crate) streams: Streams,
    /// What the application takes.
    pub(crate) interest: Interest,
    pub(crate) retention: Retention,
    /// Large messages on their way to this node.
    pub(crate) parcels: Parcels,
    /// Their chunks, and those of complete ones, that neighbors are to be sent.
    pub(crate) dues: Dues,
    pub(crate) histories: Histories,
    /// Along which links messages are pushed.
    pub(crate) trees: Trees,
    pub(crate) publishing: Publishing,
    /// How far all members are with the messages of origins.
    pub(crate) roll_calls: Calls,
    /// Questions of the application about own messages.
    pub(crate) counts: Counts,
    pub(crate) custody: Custody,
    pub(crate) reach: Reach,
    pub(crate) reports: RecentReports,
    pub(crate) asides: Asides,
    pub(crate) directs: Directs,
    pub(crate) jobs: Jobs,
    pub(crate) introductions: Introductions,
    pub(crate) filters: Filters,
    /// How long messages have lately taken to come by themselves after they were missed.
    pub(crate) lateness: Duration,
    /// When a position last changed: digests are frequent for a while after.
    pub(crate) active: Time,
    /// What all positions came to when they were last compared. Invariant: none since a
    /// position changed.
    pub(crate) summed: Option<Summed>,
    pub(crate) instance: NonZeroU32,
    pub(crate) gossip: PerLink<Debt>,
    pub(crate) member_peers: PerLink<Peer>,
    pub(crate) notice_limits: PerLink<Allowance>,
    pub(crate) history_limits: PerLink<Allowance>,
    pub(crate) revocation_limits: PerLink<Allowance>,
    pub(crate) introduction_limits: PerLink<(Allowance, Allowance)>,
    pub(crate) scores: PeerScores,
    pub(crate) overlay_peers: PerLink<OverlayPeer>,
    pub(crate) publish_peers: PerLink<Receiver>,
    pub(crate) broadcast_peers: PerLink<Neighbor>,
    pub(crate) uncertified: Uncertified,
    pub(crate) local: BTreeMap<ChannelName, LocalStream>,
    pub(crate) activity: Activity,
    pub(crate) custodian: bool,
    pub(crate) passed_over: bool,
    pub(crate) wanted_since: BTreeMap<ChannelName, Moment>,
    pub(crate) membership_events: VecDeque<MembershipEvent>,
    pub(crate) overlay_events: VecDeque<OverlayEvent>,
    pub(crate) broadcast_events: VecDeque<BroadcastEvent>,
    pub(crate) epochs_events: VecDeque<EpochsEvent>,
    pub(crate) best_effort_events: VecDeque<BestEffortEvent>,
    pub(crate) publish_events: VecDeque<PublishEvent>,
    pub(crate) history_events: VecDeque<HistoryEvent>,
    pub(crate) violations: VecDeque<Violation>,
    pub(crate) leaving: Leaving,
    pub(crate) stats: Stats,
    /// Counts the calls of a debug build, to check its invariants.
    pub(crate) calls: u32,
}

impl Node {
    /// A node that has no neighbor yet. Its first orders are to sign its own member record
    /// and to resolve.
    ///
    /// All randomness comes from `seed`; `now` is the moment of the join. Many nodes of one
    /// process can share their configuration.
    ///
    /// # Errors
    /// [`ConfigError`] if the configuration cannot work.
    pub fn new(
        config: impl Into<Arc<Config>>,
        me: Me,
        seed: [u8; 32],
        now: Time,
    ) -> Result<Self, ConfigError> {
        let config: Arc<Config> = config.into();
        config.validate()?;
        let mut chance = Chance::fork(seed, 0);
        let sampler = Sampler::new(&mut chance);
        let mut node = Self {
            reservoir: Reservoir::new(&mut chance),
            started: now,
            record: None,
            incarnation: 0,
            recovery: Recovery::new(instance_of(seed)),
            notices: NoticeFilter::default(),
            chance,
            timers: Timers::default(),
            outputs: VecDeque::new(),
            links: Links::default(),
            dials: BTreeMap::new(),
            next_dial: 0,
            candidates: Candidates::new(config.passive_max, config.candidates_max),
            place: Place::default(),
            neighborhood: Neighborhood::new(sampler),
            resolving: false,
            resolve_pause: Duration::ZERO,
            members: Members::new(me.mesh, config.members_max),
            certified: Certified::default(),
            bans: Bans::default(),
            avoided: Avoided::default(),
            revocations: Revocations::default(),
            suspects: Suspects::default(),
            health: Health::default(),
            withheld_until: Time::ZERO,
            woke: Time::ZERO,
            own_fault: false,
            withheld: Withheld::default(),
            just_failed: JustFailed::default(),
            refuting: Refuting::default(),
            rumors: Rumors::default(),
            suspension: Suspension::Active,
            goodbye_wants_link: false,
            metadata: Bytes::new(),
            dialable: false,
            own_changed: now,
            snapshot_told: false,
            baseline: Baseline::Unknown,
            baseline_wanted: None,
            resolves_in_parts: false,
            answers: 0,
            streams: Streams::new(config.streams_max, config.channels_per_origin_max),
            interest: Interest::default(),
            retention: Retention::new(config.retention_bytes),
            parcels: Parcels::default(),
            dues: Dues::default(),
            histories: Histories::default(),
            trees: Trees::default(),
            publishing: Publishing::default(),
            roll_calls: Calls::default(),
            counts: Counts::default(),
            custody: Custody::default(),
            reach: Reach::new(now),
            reports: RecentReports::default(),
            asides: Asides::default(),
            directs: Directs::default(),
            introductions: Introductions::default(),
            jobs: Jobs::new((config.retention_bytes / 2).max(limits::BULK_FRAME_MAX)),
            filters: Filters::default(),
            lateness: Duration::ZERO,
            active: now,
            summed: None,
            instance: instance_of(seed),
            gossip: PerLink::default(),
            member_peers: PerLink::default(),
            notice_limits: PerLink::default(),
            history_limits: PerLink::default(),
            revocation_limits: PerLink::default(),
            introduction_limits: PerLink::default(),
            scores: PeerScores::new(now),
            overlay_peers: PerLink::default(),
            publish_peers: PerLink::default(),
            broadcast_peers: PerLink::default(),
            uncertified: Uncertified::default(),
            local: BTreeMap::default(),
            activity: Activity::default(),
            custodian: true,
            passed_over: false,
            wanted_since: BTreeMap::default(),
            membership_events: VecDeque::new(),
            overlay_events: VecDeque::new(),
            broadcast_events: VecDeque::new(),
            epochs_events: VecDeque::new(),
            best_effort_events: VecDeque::new(),
            publish_events: VecDeque::new(),
            history_events: VecDeque::new(),
            violations: VecDeque::new(),
            leaving: Leaving::No,
            stats: Stats::default(),
            calls: 0,
            config,
            me,
        };
        node.allow_referrals(true);
        node.sign_own_record();
        node.start_maintaining(now);
        node.start_healing(now);
        node.timers.set(Timer::Forget, now + FORGET_INTERVAL);
        Ok(node)
    }

    /// Takes in one fact. Afterwards drain [`poll_output`](Self::poll_output).
    pub fn handle(&mut self, now: Time, input: Input) {
        self.mind_lateness(now);
        match input {
            Input::LinkOpened(opened) => self.on_link_opened(now, &opened),
            Input::DialFailed { dial, address, failure } => self.on_dial_failed(now, dial, address, failure),
            Input::Control { link, frame } => self.on_control(now, link, frame),
            Input::Data { link, frame } => self.on_data(now, link, frame),
            Input::LaneFinished { link } => self.on_lane_finished(now, link),
            Input::QueueHigh { link, lane } => self.on_queue(now, link, lane, Level::High),
            Input::QueueFull { link, lane } => self.on_queue(now, link, lane, Level::Full),
            Input::QueueDrained { link, lane } => self.on_queue(now, link, lane, Level::Low),
            Input::LinkClosed { link, loss } => self.on_link_closed(now, link, NeighborLoss::Lost(loss)),
            Input::Signed { job, signature } => match self.jobs.take(job) {
                Some(Job::SignBatch(channel)) => self.on_batch_signed(now, &channel, Some(signature)),
                Some(Job::SignLocal { message, hops }) => {
                    self.send_local(message.sign(Some(signature)), hops);
                    self.goodbye_when_all_said(now);
                }
                Some(Job::SignVolatile { message, remaining_ms }) => {
                    self.send_volatile(message.sign(Some(signature)), remaining_ms);
                    self.goodbye_when_all_said(now);
                }
                Some(Job::SignMember(member)) => self.on_record_signed(now, member.sign(signature)),
                _ => {}
            },
            Input::Verified { job, valid } => match self.jobs.take(job) {
                Some(Job::VerifyBatch(flood)) => self.on_batch_verified(now, flood, valid),
                Some(Job::VerifyHistory { from, flood }) => {
                    self.on_history_verified(now, from, &flood, valid);
                }
                Some(Job::VerifyLarge { from, key, .. }) => self.on_large_verified(now, from, &key, valid),
                Some(Job::VerifyLocal { from, local }) => self.on_local_verified(from, local, valid),
                Some(Job::VerifyVolatile { from, volatile }) => {
                    self.on_volatile_verified(from, volatile, valid);
                }
                Some(Job::VerifyNotice(notice)) if valid => self.on_other_join(now, &notice),
                Some(Job::VerifyMember { from, member }) => self.on_member_verified(now, from, member, valid),
                _ => {}
            },
            Input::Unwelcome { job } => {
                if let Some(Job::VerifyMember { member, .. }) = self.jobs.take(job)
                    && self.is_unwelcome_join(&member)
                {
                    let facts = member.record.facts();
                    self.expel(now, facts.node, Some(facts.epoch));
                }
            }
            Input::Expelled { node } => self.expel(now, node, None),
            Input::Moved { link, address } => self.on_moved(link, address),
            Input::PasswordOutdated { node } => self.on_password_outdated(now, node),
            Input::Resolved(candidates) => {
                self.on_resolved(now, candidates);
                self.maintain(now);
            }
            Input::AddressesChanged(addresses) => self.set_addresses(now, addresses),
            Input::Resumed { paused } => self.on_resumed(now, paused),
            Input::NetworkChanged => self.on_network_changed(now),
            // What a burst needed once is not kept for ever.
            Input::Timeout => self.outputs.shrink_to_fit(),
        }
        self.dispatch(now);
        self.run_timers(now);
        self.check_invariants();
    }

    /// The earliest deadline: call [`handle`](Self::handle) with `Input::Timeout` then. Poll
    /// again after every other call.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Time> {
        self.timers.next()
    }

    /// The next order, in the sequence in which they arose. Call until `None` after every
    /// other call.
    pub fn poll_output(&mut self) -> Option<Output> {
        let output = self.outputs.pop_front();
        if self.outputs.is_empty() {
            self.on_outputs_taken();
        }
        output
    }

    /// Every order there is at once, appended to `orders`: for a driver that shares the node
    /// behind a lock.
    pub fn take_outputs(&mut self, orders: &mut VecDeque<Output>) {
        self.on_outputs_taken();
        if orders.is_empty() {
            std::mem::swap(orders, &mut self.outputs);
        } else {
            orders.append(&mut self.outputs);
        }
    }
}
