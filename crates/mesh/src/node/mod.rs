//! One node in one mesh: the state machine's face, and where each input is sent.
//!
//! This file only dispatches. What an input *means* is in the file of its noun: `connect`
//! (links), `maintain`, `kinds`, `swap`, `prune` (whom to link to), `shuffle` (whom to know),
//! `flood` (the way of a message), `grow` (its trees), `repair`, `reconcile`, `publish`, ...

mod extension;
mod handshake;
mod invariants;
mod leave;
mod suspend;
mod teardown;
mod view;
mod wake;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_wire::{
    ChannelName, ControlFrame, DataFrame, Disconnect, DisconnectReason, Epoch, Extension, LinkKind,
    LinkPurpose, MemberName, MemberRecord, MeshId, NodeId, RefuseReason, Route, limits,
};

pub(crate) use self::handshake::{HEALING, HEALING_MAX, PAUSE_AFTER_GOODBYE};
pub(crate) use self::leave::Leaving;
use self::suspend::Suspension;
pub(crate) use self::suspend::takes_break;
pub use self::view::NeighborView;
use crate::best_effort::Asides;
use crate::broadcast::{Baseline, Dues, FORGET_INTERVAL, Interest, Parcels, Reach, Streams, Summed, Trees};
use crate::config::{Config, ConfigError};
use crate::context::{Chance, Health, Job, Jobs, Timer, Timers};
use crate::direct::{Directs, Introductions, is_direct};
use crate::epochs::{NoticeFilter, Recovery};
use crate::history::Histories;
use crate::incomplete::RecentReports;
use crate::input::{DialId, Input, Lane, LinkId};
use crate::links::{Level, Link, LinkState, Links, Place};
use crate::membership::{Certified, JustFailed, Members, Refuting, Rumors, Suspects, Withheld};
use crate::output::{Event, GapReason, NeighborLoss, Output};
use crate::overlay::{CandidateKey, Candidates, Neighborhood, Reservoir, Sampler};
use crate::policy::{Avoided, Bans, Filter, Filters, Revocations};
use crate::publish::{Calls, Counts, Custody, Publishing};
use crate::stats::Stats;
use crate::store::Retention;
use crate::time::Time;

/// Who this node is in a mesh.
#[derive(Debug, Clone)]
pub struct Me {
    /// The mesh.
    pub mesh: MeshId,
    /// Its id.
    pub node: NodeId,
    /// This join: higher than any earlier one of the same node in this mesh.
    pub epoch: Epoch,
    /// The name it shows.
    pub name: MemberName,
    /// Where it can be dialed.
    pub addresses: Vec<SocketAddr>,
    /// The wall clock in ms since 1970 at the moment given as `now`: advisory, for messages.
    pub wall_ms: u64,
}

/// What a node is dialed for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Errand {
    /// To become a neighbor.
    Neighbor,
    /// For a direct message.
    Direct,
    /// To become a neighbor, and so to mend a split.
    Heal,
    /// To see whether it is there.
    Audit,
}

/// A dial that has not been answered.
#[derive(Debug)]
pub(crate) struct Dial {
    /// The candidate it is for, if it is for one.
    pub(crate) candidate: Option<CandidateKey>,
    pub(crate) node: Option<NodeId>,
    /// Why it was made.
    pub(crate) kind: LinkKind,
    pub(crate) errand: Errand,
}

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
    next_dial: u64,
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
            recovery: Recovery::new(seed),
            notices: NoticeFilter::default(),
            chance,
            timers: Timers::default(),
            outputs: VecDeque::new(),
            links: Links::default(),
            dials: BTreeMap::new(),
            next_dial: 0,
            candidates: Candidates::new(config.passive_max, config.candidates_max),
            place: Place::default(),
            neighborhood: Neighborhood::new(sampler, now),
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
            rumors: Rumors::new(now),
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
                    self.send_local(now, message.sign(Some(signature)), hops);
                    self.goodbye_when_all_said(now);
                }
                Some(Job::SignVolatile { message, remaining_ms }) => {
                    self.send_volatile(now, message.sign(Some(signature)), remaining_ms);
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
                Some(Job::VerifyLocal { from, local }) => self.on_local_verified(now, from, local, valid),
                Some(Job::VerifyVolatile { from, volatile }) => {
                    self.on_volatile_verified(now, from, volatile, valid);
                }
                Some(Job::VerifyNotice(notice)) if valid => self.on_other_join(now, &notice),
                Some(Job::VerifyMember { from, member }) => self.on_member_verified(now, from, member, valid),
                _ => {}
            },
            Input::Unwelcome { job } => {
                if let Some(Job::VerifyMember { member, .. }) = self.jobs.take(job) {
                    self.on_unwelcome(now, &member);
                }
            }
            Input::Expelled { node } => self.expel(now, node, None),
            Input::Moved { link, address } => self.on_moved(link, address),
            Input::PasswordOutdated { node } => self.on_password_outdated(now, node),
            Input::Resolved(candidates) => self.on_resolved(now, candidates),
            Input::AddressesChanged(addresses) => {
                if self.me.addresses != addresses {
                    self.me.addresses = addresses;
                    self.dialable = false;
                    self.change_own_record(now, Duration::ZERO);
                }
            }
            Input::Resumed { paused } => self.on_resumed(now, paused),
            Input::NetworkChanged => self.on_network_changed(now),
            // What a burst needed once is not kept for ever.
            Input::Timeout => self.outputs.shrink_to_fit(),
        }
        self.run_timers(now);
        self.check_invariants();
    }

    /// The earliest deadline: call [`handle`](Self::handle) with `Input::Timeout` then. Poll
    /// again after every other call.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Time> {
        self.timers.next()
    }

    /// Whether the resolvers let members tell each other of third ones. One that does not shapes the
    /// mesh itself, and [`Config::referrals`](crate::Config::referrals) is off whatever it says.
    pub fn allow_referrals(&mut self, allowed: bool) {
        self.candidates.take_hearsay(allowed && self.config.referrals);
    }

    /// Whether the first answer of the resolvers may lack nodes that the second one names, as on a LAN.
    /// A node that joins then asks again soon, before it takes others that join for the whole mesh.
    pub const fn resolve_in_parts(&mut self, in_parts: bool) {
        self.resolves_in_parts = in_parts;
    }

    /// Replaces the propagation filter; `None` passes everything. Messages judged before
    /// keep their verdict.
    pub fn set_filter(&mut self, filter: Option<Box<dyn Filter>>) {
        self.filters.set(filter);
    }

    /// Replaces the propagation filter of one channel, which has its say beside that of the mesh:
    /// a message goes where both let it. `None` leaves it to that one.
    pub fn set_channel_filter(&mut self, channel: ChannelName, filter: Option<Box<dyn Filter>>) {
        self.filters.set_of_channel(channel, filter);
    }

    fn on_control(&mut self, now: Time, id: LinkId, frame: ControlFrame) {
        let Some(link) = self.links.get_mut(id) else { return };
        link.heard = now;
        match (&link.state, frame) {
            (LinkState::Finishing, _) => {}
            (LinkState::Awaiting, ControlFrame::Connect(connect)) if !link.opened_by_us() => {
                self.on_connect(now, id, connect);
            }
            (LinkState::Connecting, ControlFrame::Welcome(welcome)) => self.on_welcome(now, id, welcome),
            (LinkState::Connecting, ControlFrame::Refuse(refuse)) => self.on_refuse(now, id, &refuse),
            (LinkState::Connecting, ControlFrame::Direct { nonce: Extension::NONCE, payload }) => {
                self.on_extension(now, id, payload);
            }
            (LinkState::Up, frame) => self.on_up_frame(now, id, frame),
            // The peer said goodbye already: what it still asks for is void.
            (LinkState::Draining(_), _) => {}
            _ => self.violation(now, id, "a control frame that this state does not allow"),
        }
    }

    fn on_up_frame(&mut self, now: Time, id: LinkId, frame: ControlFrame) {
        if self.links.get(id).is_some_and(|link| link.purpose == LinkPurpose::Direct) && !is_direct(&frame) {
            return self.on_frame_of_neighbors(now, id, frame);
        }
        match frame {
            ControlFrame::Disconnect(disconnect) => self.on_disconnect(now, id, &disconnect),
            ControlFrame::Ping(nonce) => self.on_ping(now, id, nonce),
            ControlFrame::Pong(pong) => {
                self.on_measured(now, id, &pong);
                self.on_pong(now, id, pong.nonce);
            }
            ControlFrame::Probe { node, nonce, spread } => self.on_probe(now, id, node, nonce, spread),
            ControlFrame::ProbeResult { nonce, answers } => self.on_probe_result(now, nonce, answers),
            ControlFrame::Baseline { positions, last } => self.on_baseline(now, id, &positions, last),
            ControlFrame::Digest(ranges) => self.on_digest(now, id, ranges),
            ControlFrame::Announce(ranges) => self.on_announce(now, id, &ranges),
            ControlFrame::Pull(ranges) => self.on_pull(now, id, ranges),
            ControlFrame::Gone(ranges) => self.on_refused_range(now, id, &ranges, GapReason::Gone),
            ControlFrame::NotFromMe(ranges) => {
                self.on_refused_range(now, id, &ranges, GapReason::Filtered);
            }
            ControlFrame::Ack(positions) => self.on_ack(now, id, &positions),
            ControlFrame::Congestion { congested } => self.on_congestion(now, id, congested),
            ControlFrame::TreeProbes(probes) => self.on_tree_probes(now, id, probes),
            ControlFrame::Graft(trees) => self.on_graft(now, id, &trees),
            ControlFrame::Cut(trees) => self.on_cut(now, id, &trees),
            ControlFrame::HistoryAsk(ask) => self.on_history_ask(now, id, &ask),
            ControlFrame::HistoryList(list) => self.on_history_list(now, id, &list),
            ControlFrame::HistoryPull(pull) => self.on_history_pull(now, id, &pull),
            ControlFrame::HistoryAnswer(answer) => self.on_history_answer(now, id, &answer),
            ControlFrame::RollCall(call) => self.on_roll_call(now, id, call),
            ControlFrame::Receipt(receipt) => self.on_receipt(now, id, receipt),
            ControlFrame::ChunkPull(pull) => self.on_chunk_pull(now, id, pull),
            ControlFrame::ChunksLater(later) => self.on_chunks_later(now, id, later),
            ControlFrame::Unwanted(streams) => self.on_unwanted(now, id, streams),
            ControlFrame::Wanted(streams) => self.on_wanted(now, id, &streams),
            ControlFrame::Revocations(revocations) => self.on_revocations(now, id, &revocations),
            ControlFrame::Introduce(question) => self.on_introduce(now, id, question),
            ControlFrame::Introduced(answer) => self.on_introduced(now, id, answer),
            ControlFrame::Members(members) => self.on_members(now, id, members),
            ControlFrame::MemberDigest(digest) => self.on_member_digest(now, id, digest),
            ControlFrame::MemberPull(nodes) => self.on_member_pull(now, id, nodes),
            ControlFrame::MemberDoubt(marks) => self.on_member_doubt(now, id, marks),
            ControlFrame::Direct { nonce: Extension::NONCE, payload } => self.on_extension(now, id, payload),
            ControlFrame::Direct { nonce, payload } => self.on_direct(now, id, nonce, payload),
            ControlFrame::DirectAck { nonce } => self.on_direct_ack(id, nonce),
            ControlFrame::Shuffle(shuffle) => self.on_shuffle(now, id, &shuffle),
            // Its opener left the mesh while our Welcome was on the way.
            ControlFrame::Refuse(refuse)
                if refuse.reason == RefuseReason::LeavingMesh && !self.opened(id) =>
            {
                let reason = DisconnectReason::LeavingMesh;
                self.on_disconnect(now, id, &Disconnect { reason, referrals: refuse.referrals });
            }
            ControlFrame::Connect(_) | ControlFrame::Welcome(_) | ControlFrame::Refuse(_) => {
                self.violation(now, id, "a handshake frame on a link that is up");
            }
        }
    }

    fn opened(&self, id: LinkId) -> bool {
        self.links.get(id).is_some_and(Link::opened_by_us)
    }

    fn on_data(&mut self, now: Time, id: LinkId, frame: DataFrame) {
        let Some(link) = self.links.get(id) else { return };
        match link.state {
            LinkState::Up | LinkState::Draining(_) => {}
            LinkState::Finishing => return,
            LinkState::Awaiting | LinkState::Connecting | LinkState::Testing { .. } => {
                return self.violation(now, id, "a message before the link was up");
            }
        }
        if link.purpose != LinkPurpose::Neighbor {
            return self.violation(now, id, "a flood on a link for direct messages");
        }
        match frame {
            DataFrame::Flood(flood) if flood.route == Route::History => self.on_history_flood(now, id, flood),
            DataFrame::Flood(flood) => self.on_flood(now, id, flood),
            DataFrame::Local(local) => self.on_local(now, id, local),
            DataFrame::Volatile(volatile) => self.on_volatile(now, id, volatile),
            DataFrame::Large(large) => self.on_large(now, id, large),
            DataFrame::Chunk(chunk) => self.on_chunk(now, id, chunk),
        }
    }

    fn on_queue(&mut self, now: Time, id: LinkId, lane: Lane, level: Level) {
        if level == Level::Full {
            self.stats.queue_full += 1;
        }
        match lane {
            // A lost control frame would leave the two ends in different states.
            Lane::Control if level == Level::Full => {
                self.drop_link(now, id, DisconnectReason::NodeTooSlow);
            }
            Lane::Control => self.on_control_level(now, id, level),
            Lane::Data => self.on_data_level(now, id, level),
            Lane::Bulk => self.on_bulk_level(now, id, level),
        }
    }

    fn run_timers(&mut self, now: Time) {
        while let Some(timer) = self.timers.pop_due(now) {
            match timer {
                Timer::Maintain => self.maintain(now),
                Timer::Prune => self.prune(now),
                Timer::Shuffle => self.shuffle(now),
                Timer::Swap => self.swap(now),
                Timer::Rotate => self.rotate(now),
                Timer::Resolve => self.resolve(now),
                Timer::Forget => self.forget_old(now),
                Timer::Slow => self.check_slow(now),
                Timer::Sign(channel) => self.sign_next(now, &channel),
                Timer::Baseline => self.on_baseline_deadline(now),
                Timer::Leave => self.on_leave_deadline(now),
                Timer::Link(link) => self.on_link_deadline(now, link),
                Timer::Digest(link) => {
                    self.send_digest(now, link);
                    self.compare_members_if_due(now, link);
                }
                Timer::Announce(link) => self.send_announce(link),
                Timer::Serve(link) => {
                    self.serve(now, link);
                    self.serve_chunks(now, link);
                }
                Timer::Repair(stream) => self.repair(now, &stream),
                Timer::Suspect(node) => self.on_suspicion_deadline(now, node),
                Timer::Probe(nonce, node) => self.forget_question(nonce, node),
                Timer::OwnRecord => self.on_own_record_due(now),
                Timer::Owed(link) => self.pay(now, link),
                Timer::Rejoin => self.on_rejoin_deadline(now),
                Timer::Hint => self.hint(now),
                Timer::Calls => self.tend_calls(now),
                Timer::Chunks => self.tend_chunks(now),
                Timer::Bans => self.end_bans(now),
                Timer::Waiting => _ = self.send_waiting(now),
                Timer::Renew => self.renew_trees(now),
                Timer::Withheld => self.spread_withheld(now),
                Timer::Snapshot => self.members_known(now),
                Timer::Sample => self.refine_sample(now),
                Timer::Confirm => self.on_confirm_deadline(now),
                Timer::Reservoir => self.probe_past(now),
                Timer::Audit => self.audit(now),
                Timer::History(token) => self.pursue_history(now, token),
                Timer::Direct(token) => self.on_direct_deadline(token),
                Timer::JustFailed(node) => self.on_failed_for_a_while(node),
                Timer::Introduce(node) => self.on_head_start_over(now, node),
                Timer::Custody => self.after_acknowledgement(now),
                Timer::Timelines(link) => self.flush_timelines(now, link),
            }
        }
    }

    pub(crate) fn overloaded(&mut self, what: &'static str) {
        self.stats.overloads += 1;
        // Once per kind of overload would need memory; once per power of two needs none.
        if self.stats.overloads.is_power_of_two() {
            self.tell(Event::Overloaded(what));
        }
    }

    pub(crate) fn new_dial(&mut self, dial: Dial) -> DialId {
        self.check_dial(&dial);
        let id = DialId(self.next_dial);
        self.next_dial += 1;
        self.dials.insert(id, dial);
        id
    }

    /// The origin's wall clock for a message published now.
    pub(crate) fn wall_ms(&self, now: Time) -> u64 {
        self.me.wall_ms + u64::try_from(now.since(self.started).as_millis()).unwrap_or(u64::MAX)
    }
}
