//! A fuzz target for the mesh state machine, whose neighbors send arbitrary frames in any order.
//!
//! The first input byte configures the node. Frames go through the codec as on a link. After any input, the
//! node's own frames must be acceptable to an honest neighbor, its tables must stay within their limits, and
//! its timers must not livelock. The node checks its other invariants with debug assertions.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::{
    Candidate, Config, DialFailure, DialId, History, Input, Lane, LinkId, LinkLoss, LinkOpened, Me, Node,
    Output, Time,
};
use peerchannel_wire::{
    ChannelName, Connect, ControlFrame, DataFrame, Epoch, Features, FrameDecoder, LaneDecoder, LaneEncoder,
    LinkKind, LinkNumber, LinkPurpose, MemberFacts, MemberName, MeshId, NodeId, Signature, decode_volatile,
    encode_datagram, limits, split_datagram,
};

use crate::corpus;
use crate::steps::{Step, push, steps};

const CONTROL: u8 = 0;
const DATA: u8 = 1;
const WAIT: u8 = 2;
const OPEN: u8 = 3;
const GREET: u8 = 4;
const END: u8 = 5;
const QUEUE: u8 = 6;
const ANSWER_DIAL: u8 = 7;
const RESOLVED: u8 = 8;
const PUBLISH: u8 = 9;
const OWN: u8 = 10;
const DATAGRAM: u8 = 11;
const ENVIRONMENT: u8 = 12;
const KINDS: u8 = 13;

const ME: u8 = 0x55;

/// Maximum number of the node's pending dials that the fuzz target tracks. Dials beyond this number are never
/// answered. The real driver has a higher limit.
const DIALS_MAX: usize = 64;

/// Maximum number of timer expirations that the node may handle in one step of a fuzz input. A node that
/// needs more is livelocked.
const TIMEOUTS_MAX: u32 = 50_000;

struct World {
    now: Time,
    node: Node,
    config: Config,
    /// Each peer's latest link and the decoder of its data lane, keyed by the last byte of the peer's id.
    links: BTreeMap<u8, (LinkId, LaneDecoder)>,
    /// The codec state of the node's outgoing data lanes.
    lanes: BTreeMap<LinkId, (LaneEncoder, LaneDecoder)>,
    dials: Vec<(DialId, Candidate)>,
    next_link: u64,
}

fn id(peer: u8) -> NodeId {
    NodeId::from_bytes([peer; 32])
}

fn address(peer: u8) -> SocketAddr {
    ([192, 0, 2, peer], 4000).into()
}

fn channel() -> ChannelName {
    ChannelName::new("chat").expect("a name")
}

pub(crate) fn run(input: &[u8]) {
    let Some((choice, rest)) = input.split_first() else { return };
    let mut world = World::new(*choice);
    for step in steps(rest) {
        world.take(step);
        world.check();
    }
}

impl World {
    fn new(choice: u8) -> Self {
        let mut config = Config::default();
        config.origin_auth = choice & 1 == 0;
        config.trees = choice & 2 == 0;
        if choice & 4 != 0 {
            // Limits that an input can reach.
            (config.streams_max, config.channels_per_origin_max, config.members_max) = (16, 4, 4);
            config.hold_back_bytes = config.max_message;
        }
        let me = Me {
            mesh: MeshId::from_bytes([9; 32]),
            node: id(ME),
            epoch: Epoch::new(1).expect("small"),
            name: MemberName::default(),
            addresses: vec![address(ME)],
            wall_ms: 1_760_000_000_000,
        };
        let node = Node::new(config.clone(), me, [choice; 32], Time::ZERO).expect("it can work");
        let (links, lanes) = (BTreeMap::new(), BTreeMap::new());
        let mut world = Self { now: Time::ZERO, node, config, links, lanes, dials: Vec::new(), next_link: 0 };
        world.drain();
        world
    }

    fn take(&mut self, Step { what, target, body }: Step<'_>) {
        let bytes = || Bytes::copy_from_slice(body);
        let link = self.links.get(&target).map(|(link, _)| *link);
        match (what % KINDS, link) {
            (CONTROL, Some(link)) => match ControlFrame::decode(bytes()) {
                Ok(frame) => self.input(Input::Control { link, frame }),
                Err(error) => self.close(target, LinkLoss::BadFrame(error.to_string())),
            },
            (DATA, Some(link)) => match self.links.get_mut(&target).map(|(_, lane)| lane.decode(bytes())) {
                Some(Ok(frame)) => self.input(Input::Data { link, frame }),
                Some(Err(error)) => self.close(target, LinkLoss::BadFrame(error.to_string())),
                None => {}
            },
            (DATAGRAM, Some(link)) => {
                if let Ok(volatile) = split_datagram(bytes()).and_then(|(_, rest)| decode_volatile(rest)) {
                    self.input(Input::Data { link, frame: DataFrame::Volatile(volatile) });
                }
            }
            (WAIT, _) => self.wait(Duration::from_millis(1 << (target % 18))),
            (OPEN, _) => self.open(target, None),
            (GREET, _) => self.greet(target),
            (END, Some(link)) if body.is_empty() => self.input(Input::LaneFinished { link }),
            (END, Some(_)) => {
                let losses = [LinkLoss::TimedOut, LinkLoss::Reset, LinkLoss::ClosedByPeer(String::new())];
                self.close(target, losses[usize::from(body[0]) % 3].clone());
            }
            (QUEUE, Some(link)) => {
                let kind = body.first().copied().unwrap_or(0);
                let lane = [Lane::Control, Lane::Data, Lane::Bulk][usize::from(kind) % 3];
                self.input(match kind / 3 % 3 {
                    0 => Input::QueueHigh { link, lane },
                    1 => Input::QueueFull { link, lane },
                    _ => Input::QueueDrained { link, lane },
                });
            }
            (ANSWER_DIAL, _) => self.answer_dial(target, body.is_empty()),
            (RESOLVED, _) => {
                let found = |peer: &u8| Candidate { node: Some(id(*peer)), addresses: vec![address(*peer)] };
                self.input(Input::Resolved(body.iter().take(32).map(found).collect()));
            }
            (PUBLISH, _) => {
                let _ = self.node.publish(self.now, &channel(), bytes());
                self.drain();
            }
            (OWN, _) => self.own(target, body),
            (ENVIRONMENT, _) => self.input(match target % 3 {
                0 => Input::NetworkChanged,
                1 => Input::Resumed { paused: Duration::from_secs(body.len() as u64) },
                _ => Input::AddressesChanged(body.iter().take(16).map(|last| address(*last)).collect()),
            }),
            _ => {}
        }
    }

    /// Performs an application call on the node.
    fn own(&mut self, target: u8, body: &[u8]) {
        match body.first().copied().unwrap_or(0) % 6 {
            0 => drop(self.node.send_direct(self.now, id(target), Bytes::copy_from_slice(body))),
            1 => drop(self.node.set_metadata(self.now, Bytes::copy_from_slice(body))),
            2 => self.node.suspend(self.now),
            3 => self.node.resume(self.now),
            4 => drop(self.node.history(self.now, &channel(), History::Last(u32::from(target)), 8 << 20)),
            _ => self.node.leave(self.now),
        }
        self.drain();
    }

    /// Opens a link to an admitted peer, which sends nothing yet.
    fn open(&mut self, peer: u8, dial: Option<DialId>) {
        if peer == ME {
            return; // TLS refuses it.
        }
        self.next_link += 1;
        let link = LinkId(self.next_link);
        // The driver allows several links per peer. In this target, only the latest one carries frames.
        self.links.insert(peer, (link, LaneDecoder::new()));
        self.input(Input::LinkOpened(LinkOpened {
            link,
            peer: id(peer),
            dial,
            address: address(peer),
            number: LinkNumber(7),
            rtt: Duration::from_millis(10),
            features: Features::SUPPORTED,
        }));
    }

    /// Opens a link to an admitted peer, which sends a valid `Connect`.
    fn greet(&mut self, peer: u8) {
        self.open(peer, None);
        let Some((link, _)) = self.links.get(&peer) else { return };
        let epoch = Epoch::new(7).expect("small");
        let facts = MemberFacts::new(id(peer), epoch, 3, MemberName::default());
        let frame = ControlFrame::Connect(Connect {
            epoch,
            purpose: LinkPurpose::Neighbor,
            joining: false,
            urgent: false,
            kind: LinkKind::Near,
            coordinate: None,
            healing: false,
            lacking: true,
            member: facts.unsigned().sign(Signature::from_bytes([1; 64])),
        });
        self.input(Input::Control { link: *link, frame });
    }

    fn close(&mut self, peer: u8, loss: LinkLoss) {
        if let Some((link, _)) = self.links.remove(&peer) {
            self.lanes.remove(&link);
            self.input(Input::LinkClosed { link, loss });
        }
    }

    fn answer_dial(&mut self, target: u8, reached: bool) {
        if self.dials.is_empty() {
            return;
        }
        let (dial, candidate) = self.dials.remove(usize::from(target) % self.dials.len());
        match candidate.node {
            Some(node) if reached => self.open(node.as_bytes()[0], Some(dial)),
            None if reached => self.open(target, Some(dial)),
            _ => {
                let (failure, address) =
                    (DialFailure::Unreachable(String::new()), candidate.addresses.first().copied());
                self.input(Input::DialFailed { dial, address, failure });
            }
        }
    }

    fn wait(&mut self, duration: Duration) {
        let end = self.now + duration;
        let mut timeouts = 0;
        while let Some(at) = self.node.poll_timeout().filter(|at| *at <= end) {
            self.now = self.now.max(at);
            self.input(Input::Timeout);
            timeouts += 1;
            assert!(timeouts < TIMEOUTS_MAX, "it does not come to rest");
        }
        self.now = end;
    }

    fn input(&mut self, input: Input) {
        self.node.handle(self.now, input);
        self.drain();
    }

    fn drain(&mut self) {
        while let Some(output) = self.node.poll_output() {
            match output {
                Output::Sign { job, .. } => {
                    self.node
                        .handle(self.now, Input::Signed { job, signature: Signature::from_bytes([1; 64]) });
                }
                Output::Verify { job, signature, .. } => self.verified(job, &signature),
                Output::VerifyMember { job, record } => self.verified(job, record.signature()),
                Output::Dial { dial, candidate } if self.dials.len() < DIALS_MAX => {
                    self.dials.push((dial, candidate));
                }
                Output::Control { frame, .. } => check_control(&frame),
                Output::Data { link, frame } => self.check_data(link, &frame),
                Output::Finish { link, farewell } => {
                    check_control(&farewell.into());
                    self.node.handle(self.now, Input::LinkClosed { link, loss: LinkLoss::ClosedLocally });
                    self.forget(link);
                }
                Output::Close { link, .. } => self.forget(link),
                _ => {}
            }
        }
    }

    /// Completes a verification job. A signature is valid unless its first byte is zero.
    fn verified(&mut self, job: peerchannel_mesh::JobId, signature: &Signature) {
        self.node.handle(self.now, Input::Verified { job, valid: signature.as_bytes()[0] != 0 });
    }

    fn forget(&mut self, link: LinkId) {
        self.links.retain(|_, (other, _)| *other != link);
        self.lanes.remove(&link);
    }

    /// Checks that an honest neighbor can decode a data frame from this node.
    fn check_data(&mut self, link: LinkId, frame: &DataFrame) {
        if let DataFrame::Volatile(volatile) = frame {
            let (_, rest) = split_datagram(encode_datagram(LinkNumber(7), volatile)).expect("a link number");
            decode_volatile(rest).expect("an honest neighbor takes it");
            return;
        }
        let (encoder, decoder) = self.lanes.entry(link).or_default();
        let encoded = encoder.encode(frame).expect("not a datagram");
        let body = unframed(&[&encoded.head[..], &encoded.body[..]].concat(), limits::BULK_FRAME_MAX);
        decoder.decode(body).expect("an honest neighbor takes it");
    }

    fn check(&self) {
        let stats = self.node.stats();
        assert!(stats.streams <= self.config.streams_max as u64 + 1, "{stats:?}");
        // Neighbors are in the member table even when it is at its limit.
        assert!(stats.members <= self.config.members_max as u64 + stats.neighbors + 1, "{stats:?}");
        assert!(stats.held_back_bytes <= self.config.hold_back_bytes as u64 + 4096, "{stats:?}");
        assert!(stats.retained_bytes <= self.config.retention_bytes as u64, "{stats:?}");
    }
}

fn check_control(frame: &ControlFrame) {
    let body = unframed(&frame.encode(), limits::CONTROL_FRAME_MAX);
    if let Err(error) = ControlFrame::decode(body) {
        panic!("an honest neighbor refuses {frame:?}: {error}");
    }
}

fn unframed(bytes: &[u8], limit: usize) -> Bytes {
    let mut decoder = FrameDecoder::new(limit);
    decoder.push(bytes);
    decoder.next_frame().expect("within the limit").expect("a whole frame")
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    // Four neighbors and one published message, then one frame of each kind.
    let begin = |choice: u8| {
        let mut input = vec![choice];
        for peer in 1..=4 {
            push(&mut input, GREET, peer, &[]);
        }
        push(&mut input, PUBLISH, 0, b"hello");
        push(&mut input, WAIT, 11, &[]);
        input
    };
    let data = |name: &str| name.starts_with("flood") || ["local", "large", "chunk"].contains(&name);
    let first = corpus::golden_bodies().find(|(name, _)| *name == "flood_first_use").map(|(_, body)| body);
    let mut seeds = Vec::new();
    for (choice, (name, body)) in (0..).zip(corpus::golden_bodies()) {
        let mut input = begin(choice % 8);
        if name == "volatile_datagram" {
            push(&mut input, DATAGRAM, 1, &body);
        } else if data(name) {
            push(&mut input, DATA, 1, first.as_deref().unwrap_or_default());
            push(&mut input, DATA, 1, &body);
        } else if !name.starts_with("lane_header") {
            push(&mut input, CONTROL, 1, &body);
        }
        push(&mut input, WAIT, 12, &[]);
        push(&mut input, END, 2, &[1]);
        push(&mut input, WAIT, 14, &[]);
        seeds.push(input);
    }
    let mut life = begin(0);
    push(&mut life, RESOLVED, 0, &[5, 6, 7]);
    push(&mut life, ANSWER_DIAL, 0, &[]);
    push(&mut life, ANSWER_DIAL, 0, &[1]);
    push(&mut life, QUEUE, 1, &[1]);
    push(&mut life, QUEUE, 1, &[7]);
    for own in 0..6 {
        push(&mut life, OWN, 1, &[own]);
        push(&mut life, ENVIRONMENT, own, &[1, 2]);
        push(&mut life, WAIT, 13, &[]);
    }
    seeds.push(life);
    seeds
}
