//! A harness for one node with scripted peers.
//!
//! The test decides which peers open which kinds of links, how they answer dials, and what their pongs
//! contain. The node's outputs are logged with their times. Time is virtual, and a seed determines the run.
#![allow(
    dead_code,
    unreachable_pub,
    missing_docs,
    missing_debug_implementations,
    clippy::unwrap_used,
    clippy::large_enum_variant,
    reason = "a test fixture of which each test file uses its part"
)]

pub mod forty;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::{
    Candidate, CloseCause, Config, DialFailure, DialId, Event, Farewell, Input, LinkId, LinkLoss, LinkOpened,
    Me, Node, Output, Past, Time,
};
use peerchannel_wire::{
    Balance, ChannelName, Connect, ControlFrame, Coordinate, DataFrame, Disconnect, DisconnectReason, Epoch,
    Features, Flood, LinkKind, LinkNumber, LinkPurpose, Member, MemberFacts, MemberName, MemberRecord,
    MemberStatus, MeshId, NodeId, Pong, Refuse, RefuseReason, Route, Sequence, Signature, StreamId,
    UnsignedBatch, Welcome,
};

use crate::transcript::TranscriptHash;

pub const SECOND: Duration = Duration::from_secs(1);

/// The default id of the node under test. It is less than the ids of its peers.
pub const ME: NodeId = NodeId::from_bytes([0x55; 32]);

/// A node id that is greater than the ids of the peers.
pub const GREATER: NodeId = NodeId::from_bytes([0xff; 32]);

/// The only signature of a message that fails verification.
pub const BAD_SIGNATURE: Signature = Signature::from_bytes([0xba; 64]);

/// A peer's response to a dial.
#[derive(Debug, Clone)]
pub enum DialResponse {
    /// The peer becomes a neighbor.
    Welcome,
    /// The peer answers `Connect` with `Refuse`.
    Refuse(RefuseReason),
    /// The dial fails.
    Fail(DialFailure),
    /// The dial never completes.
    Hang,
    /// The peer admits the link and sends nothing.
    Silent,
    /// The peer admits the link and closes it without sending a frame.
    CloseSilently,
}

/// A logged action of the node.
#[derive(Debug, Clone)]
pub enum Action {
    Dial(DialId),
    /// Sent a control frame other than `Disconnect` or `Refuse`.
    Send(ControlFrame),
    /// Ended a link with `Disconnect` or `Refuse`.
    End(Farewell),
    Close(CloseCause),
}

pub struct Stage {
    pub now: Time,
    pub node: Node,
    transcript: Option<TranscriptHash>,
    /// The node's actions, each with its time and peer.
    pub log: Vec<(Time, u16, Action)>,
    /// Times of the node's resolver queries.
    pub resolved: Vec<Time>,
    pub events: Vec<Event>,
    /// Addresses to which the node sent a hole-punching packet.
    pub hole_punches: Vec<SocketAddr>,
    /// Results of history requests.
    pub histories: Vec<Past>,
    /// Number of messages delivered to the application.
    pub delivered: usize,
    /// Number of `Output::Verify` jobs.
    pub verifications: usize,
    /// Recipient and route of each pushed batch.
    pub pushed: Vec<(u16, Route)>,
    /// Recipient and frame of each manifest or chunk sent.
    pub large: Vec<(u16, DataFrame)>,
    /// Round-trip times to peers. The default is 10 ms.
    pub rtt: BTreeMap<u16, Duration>,
    /// The number of spare links that each peer reports in its pongs. The default is none.
    pub balance: BTreeMap<u16, Balance>,
    pub coordinates: BTreeMap<u16, Coordinate>,
    /// Responses of peers to dials. By default a dial fails.
    pub answers: BTreeMap<u16, DialResponse>,
    /// Peers whose records have an address and are marked dialable.
    pub dialable_peers: BTreeSet<u16>,
    /// Addresses of peers. The default is a loopback address.
    pub at: BTreeMap<u16, SocketAddr>,
    /// Peers that do not answer pings.
    pub mute: BTreeSet<u16>,
    /// Whether peers answer every probe by confirming that the suspect is alive.
    pub vouch: bool,
    pub features: Features,
    /// Peers that the resolvers return.
    pub resolver_peers: Vec<u16>,
    links: BTreeMap<LinkId, u16>,
    // Established links, oldest first.
    up: Vec<LinkId>,
    queue: BTreeMap<(Time, u64), Input>,
    order: u64,
}

/// Returns the node id of peer `n`.
pub fn id(n: u16) -> NodeId {
    let mut bytes = [0xee; 32];
    bytes[..2].copy_from_slice(&(0x8000 | n).to_be_bytes());
    NodeId::from_bytes(bytes)
}

pub fn number(node: NodeId) -> u16 {
    u16::from_be_bytes([node.as_bytes()[0], node.as_bytes()[1]]) & 0x7fff
}

pub fn disconnect(reason: DisconnectReason) -> ControlFrame {
    ControlFrame::Disconnect(Disconnect { reason, referrals: vec![] })
}

impl Stage {
    pub fn new(config: &Config) -> Self {
        Self::seeded(config, 1)
    }

    pub fn seeded(config: &Config, seed: u8) -> Self {
        Self::of(ME, config, seed)
    }

    pub fn of(node: NodeId, config: &Config, seed: u8) -> Self {
        Self::with(config, seed, |me| me.node = node)
    }

    /// Creates a node whose `Me` is modified by `change`.
    pub fn with(config: &Config, seed: u8, change: impl FnOnce(&mut Me)) -> Self {
        let mut me = Me {
            mesh: MeshId::from_bytes([9; 32]),
            node: ME,
            epoch: Epoch::new(1).unwrap(),
            name: MemberName::default(),
            addresses: vec![([127, 0, 0, 1], 999).into()],
            wall_ms: 0,
        };
        change(&mut me);
        let mut stage = Self {
            now: Time::ZERO,
            node: Node::new(config.clone(), me, [seed; 32], Time::ZERO).unwrap(),
            transcript: TranscriptHash::if_requested(),
            log: Vec::new(),
            resolved: Vec::new(),
            events: Vec::new(),
            hole_punches: Vec::new(),
            histories: Vec::new(),
            delivered: 0,
            verifications: 0,
            pushed: Vec::new(),
            large: Vec::new(),
            rtt: BTreeMap::new(),
            balance: BTreeMap::new(),
            coordinates: BTreeMap::new(),
            answers: BTreeMap::new(),
            dialable_peers: BTreeSet::new(),
            at: BTreeMap::new(),
            mute: BTreeSet::new(),
            vouch: true,
            features: Features::SUPPORTED,
            resolver_peers: Vec::new(),
            links: BTreeMap::new(),
            up: Vec::new(),
            queue: BTreeMap::new(),
            order: 0,
        };
        stage.drain();
        stage
    }

    /// Creates a node that effectively makes no audits (periodic liveness checks of random members).
    pub fn without_audits(mut config: Config) -> Self {
        config.audit_interval = 86_400 * SECOND;
        Self::new(&config)
    }

    // ---- peer actions ------------------------------------------------------

    pub fn address(&self, n: u16) -> SocketAddr {
        self.at.get(&n).copied().unwrap_or_else(|| ([127, 0, 0, 1], 2000 + n).into())
    }

    pub fn candidate(&self, n: u16) -> Candidate {
        Candidate { node: Some(id(n)), addresses: vec![self.address(n)] }
    }

    pub fn record(&self, n: u16, epoch: u64) -> MemberRecord {
        let facts = MemberFacts::new(id(n), Epoch::new(epoch).unwrap(), 0, MemberName::default());
        let addresses = if self.dialable_peers.contains(&n) { vec![self.address(n)] } else { vec![] };
        let dialable = !addresses.is_empty();
        MemberFacts { addresses, dialable, ..facts }.unsigned().sign(Signature::from_bytes([7; 64]))
    }

    pub fn connect(&self, n: u16) -> Connect {
        Connect {
            epoch: Epoch::new(1).unwrap(),
            purpose: LinkPurpose::Neighbor,
            joining: false,
            urgent: false,
            kind: LinkKind::Near,
            coordinate: None,
            healing: false,
            lacking: true,
            member: self.record(n, 1),
        }
    }

    /// Has peer `n` open a link without sending `Connect`.
    pub fn peer_admitted(&mut self, n: u16) -> LinkId {
        let link = self.new_link(n);
        let opened = self.opened(n, link, None);
        self.input(Input::LinkOpened(opened));
        link
    }

    /// Has peer `n` open a link and send a `Connect` modified by `change`.
    pub fn peer_connects(&mut self, n: u16, change: impl FnOnce(&mut Connect)) -> LinkId {
        let link = self.peer_admitted(n);
        let mut connect = self.connect(n);
        change(&mut connect);
        self.control(link, ControlFrame::Connect(connect));
        link
    }

    /// Has each of `peers` open a near link.
    pub fn connect_near(&mut self, peers: impl IntoIterator<Item = u16>) {
        for n in peers {
            self.peer_connects(n, |_| ());
        }
    }

    /// Has neighbor `n` send `Disconnect` and finish its lanes.
    pub fn peer_disconnects(&mut self, n: u16, reason: DisconnectReason) {
        let link = self.link(n);
        self.control(link, disconnect(reason));
        self.input(Input::LaneFinished { link });
        self.input(Input::LaneFinished { link });
    }

    pub fn control(&mut self, link: LinkId, frame: ControlFrame) {
        self.input(Input::Control { link, frame });
    }

    /// Times out the link to neighbor `n`.
    pub fn lose_link(&mut self, n: u16) {
        let link = self.link(n);
        self.links.remove(&link);
        self.input(Input::LinkClosed { link, loss: LinkLoss::TimedOut });
    }

    /// Has neighbor `by` report `members` as alive.
    pub fn report_alive(&mut self, by: u16, members: impl IntoIterator<Item = u16>) {
        self.report(by, members, MemberStatus::Alive);
    }

    /// Has neighbor `by` report `members` with `status`.
    pub fn report(&mut self, by: u16, members: impl IntoIterator<Item = u16>, status: MemberStatus) {
        let said = |n| Member { status, record: self.record(n, 1) };
        let members: Vec<Member> = members.into_iter().map(said).collect();
        let link = self.link(by);
        self.control(link, ControlFrame::Members(members));
    }

    /// Returns a flood frame with `count` messages of a remote origin, numbered from `first`.
    pub fn flood(&self, first: u64, count: usize) -> DataFrame {
        self.flood_of(first, vec![Bytes::from_static(b"x"); count])
    }

    pub fn flood_of(&self, first: u64, payloads: Vec<Bytes>) -> DataFrame {
        let batch = UnsignedBatch::new(Sequence::new(first).unwrap(), 0, payloads).unwrap().sign(None);
        let (origin, epoch) = (id(0x7000), Epoch::new(1).unwrap());
        let stream = StreamId { origin, epoch, channel: ChannelName::new("c").unwrap() };
        DataFrame::Flood(Flood { stream, hops: 1, route: Route::default(), batch: Arc::new(batch) })
    }

    /// Has neighbor `by` forward `count` messages of a remote origin, numbered from `first`.
    pub fn peer_floods(&mut self, by: u16, first: u64, count: usize) {
        let (link, frame) = (self.link(by), self.flood(first, count));
        self.input(Input::Data { link, frame });
    }

    /// Supplies `peers` as a resolver result.
    pub fn resolve(&mut self, peers: impl IntoIterator<Item = u16>) {
        let candidates = peers.into_iter().map(|n| self.candidate(n)).collect();
        self.input(Input::Resolved(candidates));
    }

    pub fn input(&mut self, input: Input) {
        self.node.handle(self.now, input);
        self.drain();
    }

    // ---- observations ------------------------------------------------------

    /// Returns the most recently established link to neighbor `n`.
    pub fn link(&self, n: u16) -> LinkId {
        let up = self.neighbors();
        assert!(up.contains(&n), "{n} is no neighbor of {up:?}");
        *self.up.iter().rfind(|link| self.links.get(link) == Some(&n)).unwrap()
    }

    pub fn neighbors(&self) -> Vec<u16> {
        let mut peers: Vec<u16> = self.node.neighbors().map(|n| number(n.node)).collect();
        peers.sort_unstable();
        peers
    }

    pub fn is_neighbor(&self, n: u16) -> bool {
        self.neighbors().contains(&n)
    }

    /// Returns the node's outbound far neighbors.
    pub fn outbound_far(&self) -> Vec<u16> {
        let own = self.node.neighbors().filter(|n| n.far && n.opened_by_us);
        own.map(|n| number(n.node)).collect()
    }

    /// Returns the time and peer of each dial, in order.
    pub fn dials(&self) -> Vec<(Time, u16)> {
        self.log
            .iter()
            .filter(|(.., action)| matches!(action, Action::Dial(_)))
            .map(|(at, n, _)| (*at, *n))
            .collect()
    }

    pub fn dials_of(&self, n: u16) -> Vec<Time> {
        self.dials().into_iter().filter(|(_, peer)| *peer == n).map(|(at, _)| at).collect()
    }

    /// Returns the time, peer and link kind of each `Connect` that the node sent.
    pub fn connects(&self) -> Vec<(Time, u16, LinkKind)> {
        let connects = self.log.iter().filter_map(|(at, n, action)| match action {
            Action::Send(ControlFrame::Connect(connect)) => Some((*at, *n, connect.kind)),
            _ => None,
        });
        connects.collect()
    }

    /// Returns the time, peer and reason of each `Disconnect` that the node sent.
    pub fn drops(&self) -> Vec<(Time, u16, DisconnectReason)> {
        let drops = self.log.iter().filter_map(|(at, n, action)| match action {
            Action::End(Farewell::Disconnect(disconnect)) => Some((*at, *n, disconnect.reason)),
            _ => None,
        });
        drops.collect()
    }

    pub fn refusals(&self) -> Vec<(u16, RefuseReason)> {
        let refusals = self.log.iter().filter_map(|(_, n, action)| match action {
            Action::End(Farewell::Refuse(refuse)) => Some((*n, refuse.reason)),
            _ => None,
        });
        refusals.collect()
    }

    pub fn closes(&self) -> Vec<(Time, u16, CloseCause)> {
        let closes = self.log.iter().filter_map(|(at, n, action)| match action {
            Action::Close(cause) => Some((*at, *n, *cause)),
            _ => None,
        });
        closes.collect()
    }

    /// Returns the times at which the node sent peer `n` a frame that matches `like`.
    pub fn sent(&self, n: u16, like: impl Fn(&ControlFrame) -> bool) -> Vec<Time> {
        let sent = self
            .log
            .iter()
            .filter(|(_, peer, action)| *peer == n && matches!(action, Action::Send(frame) if like(frame)));
        sent.map(|(at, ..)| *at).collect()
    }

    /// Sends a ping from neighbor `n` and returns the node's pong.
    pub fn ping(&mut self, n: u16) -> Pong {
        let link = self.link(n);
        self.control(link, ControlFrame::Ping(42));
        let pong = self.log.iter().rev().find_map(|(.., action)| match action {
            Action::Send(ControlFrame::Pong(pong)) if pong.nonce == 42 => Some(*pong),
            _ => None,
        });
        pong.unwrap()
    }

    /// Has neighbor `n` send an unsolicited pong that reports how many links it can spare.
    pub fn pong(&mut self, n: u16, balance: Balance) {
        let link = self.link(n);
        let pong = Pong { nonce: 0, coordinate: None, balance: Some(balance) };
        self.control(link, ControlFrame::Pong(pong));
    }

    // ---- time --------------------------------------------------------------

    pub fn run_for(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.step(end) {}
        self.now = end;
    }

    /// Runs until `done` holds. Panics if that takes longer than `limit`.
    pub fn run_until(&mut self, limit: Duration, what: &str, done: impl Fn(&Self) -> bool) {
        let end = self.now + limit;
        while !done(self) {
            assert!(self.step(end), "not within {limit:?}: {what} (at {:?})", self.now);
        }
    }

    fn step(&mut self, end: Time) -> bool {
        let timer = self.node.poll_timeout();
        let queued = self.queue.first_key_value().map(|((at, _), _)| *at);
        let Some(at) = timer.into_iter().chain(queued).min().filter(|at| *at <= end) else { return false };
        self.now = self.now.max(at);
        if queued == Some(at) {
            let (_, input) = self.queue.pop_first().unwrap();
            if self.is_known(&input) {
                self.input(input);
            }
        } else {
            self.input(Input::Timeout);
        }
        true
    }

    fn is_known(&self, input: &Input) -> bool {
        match input {
            Input::Control { link, .. } | Input::LinkClosed { link, .. } => self.links.contains_key(link),
            _ => true,
        }
    }

    fn schedule(&mut self, after: Duration, input: Input) {
        self.order += 1;
        self.queue.insert((self.now + after, self.order), input);
    }

    fn round_trip(&self, n: u16) -> Duration {
        self.rtt.get(&n).copied().unwrap_or(SECOND / 100)
    }

    fn new_link(&mut self, n: u16) -> LinkId {
        self.order += 1;
        let link = LinkId(self.order);
        self.links.insert(link, n);
        link
    }

    fn opened(&self, n: u16, link: LinkId, dial: Option<DialId>) -> LinkOpened {
        LinkOpened {
            link,
            peer: id(n),
            dial,
            address: self.address(n),
            number: LinkNumber(1),
            rtt: self.round_trip(n),
            features: self.features,
        }
    }

    pub fn drain(&mut self) {
        while let Some(output) = self.node.poll_output() {
            if let Some(transcript) = &mut self.transcript {
                transcript.record(self.now, 0, &output);
            }
            self.execute(output);
        }
    }

    fn execute(&mut self, output: Output) {
        match output {
            Output::Sign { job, .. } => {
                self.input(Input::Signed { job, signature: Signature::from_bytes([7; 64]) });
            }
            Output::VerifyMember { job, .. } => self.input(Input::Verified { job, valid: true }),
            Output::Verify { job, signature, .. } => {
                self.verifications += 1;
                self.input(Input::Verified { job, valid: signature != BAD_SIGNATURE });
            }
            Output::Deliver(_) => self.delivered += 1,
            Output::Resolve => {
                self.resolved.push(self.now);
                let resolver_peers = self.resolver_peers.iter().map(|n| self.candidate(*n)).collect();
                self.schedule(SECOND / 100, Input::Resolved(resolver_peers));
            }
            Output::Dial { dial, candidate } => self.dialed(dial, &candidate),
            Output::Control { link, frame } => {
                let Some(n) = self.links.get(&link).copied() else { return };
                // A peer may answer `Welcome` immediately with messages and `Disconnect`, so the lanes must
                // exist first.
                let has_lanes = self.up.contains(&link);
                assert!(has_lanes || !matches!(frame, ControlFrame::Welcome(_)), "{n} is welcomed too soon");
                self.answer(link, n, &frame);
                self.log.push((self.now, n, Action::Send(frame)));
            }
            Output::Finish { link, farewell } => {
                let Some(n) = self.links.get(&link).copied() else { return };
                self.log.push((self.now, n, Action::End(farewell)));
                self.schedule(self.round_trip(n), Input::LinkClosed { link, loss: LinkLoss::ClosedLocally });
            }
            Output::Close { link, cause } => {
                let Some(n) = self.links.remove(&link) else { return };
                self.log.push((self.now, n, Action::Close(cause)));
            }
            Output::Data { link, frame: DataFrame::Flood(flood) } => {
                self.pushed.extend(self.links.get(&link).map(|n| (*n, flood.route)));
            }
            Output::Data { link, frame: frame @ (DataFrame::Large(_) | DataFrame::Chunk(_)) } => {
                self.large.extend(self.links.get(&link).map(|n| (*n, frame)));
            }
            Output::Establish { link, .. } => self.up.push(link),
            Output::Event(event) => self.events.push(event),
            Output::Knock(address) => self.hole_punches.push(address),
            Output::History { past, .. } => self.histories.push(past),
            _ => {}
        }
    }

    fn dialed(&mut self, dial: DialId, candidate: &Candidate) {
        let n = number(candidate.node.unwrap());
        self.log.push((self.now, n, Action::Dial(dial)));
        let wait = self.round_trip(n);
        let failure = match self.answers.get(&n).cloned() {
            Some(DialResponse::Hang) => return,
            Some(DialResponse::Fail(failure)) => failure,
            None => DialFailure::Unreachable("nobody".into()),
            Some(
                DialResponse::Welcome
                | DialResponse::Refuse(_)
                | DialResponse::Silent
                | DialResponse::CloseSilently,
            ) => {
                let link = self.new_link(n);
                let opened = self.opened(n, link, Some(dial));
                return self.schedule(wait, Input::LinkOpened(opened));
            }
        };
        self.schedule(wait, Input::DialFailed { dial, address: Some(self.address(n)), failure });
    }

    fn answer(&mut self, link: LinkId, n: u16, frame: &ControlFrame) {
        let wait = self.round_trip(n);
        let reply = match frame {
            ControlFrame::Connect(_) => match self.answers.get(&n).cloned() {
                Some(DialResponse::Welcome) => ControlFrame::Welcome(Welcome {
                    epoch: Epoch::new(1).unwrap(),
                    joining: false,
                    member: self.record(n, 1),
                    link_number: LinkNumber(1),
                    referrals: vec![],
                    coordinate: None,
                }),
                Some(DialResponse::Refuse(reason)) => {
                    ControlFrame::Refuse(Refuse { reason, referrals: vec![] })
                }
                Some(DialResponse::CloseSilently) => {
                    let loss = LinkLoss::ClosedByPeer("without a word".into());
                    return self.schedule(wait, Input::LinkClosed { link, loss });
                }
                _ => return,
            },
            ControlFrame::Ping(nonce) if !self.mute.contains(&n) => {
                let balance = self.balance.get(&n).copied().unwrap_or(Balance { spare: 0, surplus: 0 });
                let coordinate = self.coordinates.get(&n).copied();
                let speaks = self.features.contains(Features::NEIGHBORHOOD);
                let said = Pong { nonce: *nonce, coordinate, balance: Some(balance) };
                ControlFrame::Pong(if speaks { said } else { Pong::plain(*nonce) })
            }
            ControlFrame::Probe { nonce, .. } if self.vouch => {
                ControlFrame::ProbeResult { nonce: *nonce, answers: true }
            }
            _ => return,
        };
        self.schedule(wait, Input::Control { link, frame: reply });
    }
}
