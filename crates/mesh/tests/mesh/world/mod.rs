//! A small deterministic network simulator: nodes, links with delay, and a virtual clock.
//!
//! It acts as the driver. Frames are *encoded and decoded* between nodes, so that the codec is exercised, and
//! signatures use a stand-in (a keyed hash would add nothing here). Tests can drop, cut or slow links. A seed
//! determines the run.
#![allow(
    dead_code,
    unreachable_pub,
    missing_docs,
    missing_debug_implementations,
    clippy::unwrap_used,
    clippy::large_enum_variant,
    reason = "a test fixture of which each test file uses its part"
)]

mod clock;
mod control;
mod faults;
mod outputs;
mod throttle;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::{Config, Delivery, Event, Input, Interest, LinkId, LinkLoss, Me, Node, Past, Time};
use peerchannel_wire::{
    ChannelName, ControlFrame, Coordinate, DataLane, Delegation, Epoch, Features, FrameDecoder, LaneDecoder,
    LaneEncoder, LinkNumber, MemberCertificate, MemberFacts, MemberName, MemberRecord, MeshId, NodeId,
    Sequence, Signature, Transcript, limits,
};

use self::control::ControlLane;
use self::throttle::{Direction, Throttle};

use crate::transcript::TranscriptHash;

pub const MESH: MeshId = MeshId::from_bytes([9; 32]);

pub const DELAY: Duration = Duration::from_millis(5);

/// One end of a link.
struct End {
    node: usize,
    link: LinkId,
    encoders: BTreeMap<DataLane, LaneEncoder>,
    decoders: BTreeMap<DataLane, LaneDecoder>,
}

struct Wire {
    number: LinkNumber,
    ends: [End; 2],
    /// Whether the simulated connection drops frames silently. The nodes at its ends find out only when the
    /// test notifies them.
    dead: bool,
}

enum Scheduled {
    Control {
        wire: usize,
        to: usize,
        bytes: Bytes,
    },
    Data {
        wire: usize,
        to: usize,
        lane: DataLane,
        bytes: Bytes,
    },
    Datagram {
        wire: usize,
        to: usize,
        bytes: Bytes,
    },
    LanesFinished {
        wire: usize,
        to: usize,
    },
    Gone {
        wire: usize,
        to: usize,
        loss: LinkLoss,
    },
    Input {
        node: usize,
        input: Input,
    },
    /// A throttled node has finished transferring a frame.
    Transferred {
        end: (usize, Direction),
    },
}

pub struct Member {
    pub node: Option<Node>,
    pub id: NodeId,
    pub epoch: u64,
    pub config: Config,
    pub delivered: Vec<Delivery>,
    pub events: Vec<Event>,
    /// Results of history requests, by token.
    pub histories: BTreeMap<u64, Past>,
    /// Nodes that this member's resolver returns. A node that is listed twice is returned with a second
    /// address.
    pub bootstrap: Vec<usize>,
    /// Wall-clock time at virtual time zero, in ms.
    pub clock_ms: u64,
}

pub struct World {
    pub now: Time,
    pub members: Vec<Member>,
    wires: Vec<Wire>,
    by_link: BTreeMap<(usize, LinkId), usize>,
    queue: BTreeMap<(Time, u64), Scheduled>,
    order: u64,
    next_link: u64,
    /// Pairs of dialer and target for which dials fail.
    pub cut: BTreeSet<(usize, usize)>,
    /// The last delivered sequence number, keyed by receiver index and stream. Used to check the order of
    /// every delivery.
    last: BTreeMap<(usize, String), u64>,
    forged: bool,
    frames: u64,
    /// Bytes of data frames sent, including headers.
    data_bytes: u64,
    /// The channels to which each node subscribes, keyed by node index. A node without an entry subscribes to
    /// all.
    interests: BTreeMap<usize, BTreeSet<ChannelName>>,
    /// Number of dials and resolver queries per node.
    actions: BTreeMap<usize, u64>,
    /// Probes and probe results sent since the test last cleared the list.
    pub sent: Vec<(usize, LinkId, ControlFrame)>,
    /// The length of the absence that each node has claimed last.
    pub claimed_absence: BTreeMap<usize, Duration>,
    /// Nodes that answer dials but have not joined the mesh yet.
    pub unjoined: BTreeSet<usize>,
    /// Additional delay of individual links, keyed by the order in which the links were created.
    pub slow: BTreeMap<usize, Duration>,
    /// Additional one-way delay between pairs of nodes.
    pub distance: BTreeMap<(usize, usize), Duration>,
    /// Maps a node's index to the protocol features that it offers.
    pub features: fn(usize) -> Features,
    /// Whether a frame or field of the *neighborhood* feature was sent on a link without it.
    pub sent_without_feature: bool,
    /// The coordinate in each node's latest pong.
    pub coordinates: BTreeMap<usize, Coordinate>,
    /// Bandwidth limits and their queues, per node and direction.
    throttles: BTreeMap<(usize, Direction), Throttle>,
    /// Bandwidth of each control lane in bytes per second, if limited.
    pub control_rate: Option<u64>,
    control_lanes: BTreeMap<(usize, LinkId), ControlLane>,
    /// Bytes of control frames that were sent.
    pub control_bytes: u64,
    /// Bytes of control and data frames that were sent to each node.
    pub bytes_to: BTreeMap<usize, u64>,
    /// Stopped nodes and their queued events.
    stopped: BTreeMap<usize, Vec<Scheduled>>,
    /// Whether the mesh requires certificates.
    pub certified: bool,
    /// Pairs of (verifier, member) for which the verifier rejects the member's certificate.
    pub revoked: BTreeSet<(usize, usize)>,
    /// Pairs of (verifier, member) for which the verifier never finishes verifying the member's record.
    pub unverified: BTreeSet<(usize, usize)>,
    /// Nodes that ban other members. They skip the messages of banned publishers, so the harness does not
    /// check their delivery order.
    pub banning: BTreeSet<usize>,
    pub transcript: TranscriptHash,
}

pub fn channel(name: &str) -> ChannelName {
    ChannelName::new(name).unwrap()
}

pub fn address(index: usize) -> SocketAddr {
    ([127, 0, 0, 1], 1000 + u16::try_from(index).unwrap()).into()
}

pub fn node_id(index: usize) -> NodeId {
    NodeId::from_bytes([u8::try_from(index + 1).unwrap(); 32])
}

/// Returns a fake signature in place of Ed25519. It is bound to the signer and the content, which is all that
/// the core relies on.
pub fn sign(signer: NodeId, transcript: &Transcript) -> Signature {
    sign_bytes(signer, transcript.as_bytes())
}

fn sign_bytes(signer: NodeId, transcript: &[u8]) -> Signature {
    let mut bytes = [0u8; 64];
    for (index, byte) in transcript.iter().enumerate() {
        let slot = index % 64;
        bytes[slot] =
            bytes[slot].wrapping_mul(31).wrapping_add(*byte).wrapping_add(signer.as_bytes()[index % 32]);
    }
    Signature::from_bytes(bytes)
}

/// Returns a dummy certificate. The harness checks only that one is present.
pub fn certificate(index: usize) -> Arc<MemberCertificate> {
    let delegation = Delegation { epoch: Epoch::new(1).unwrap(), expires: index as u64 };
    let chain = vec![Bytes::from_static(b"certificate")];
    Arc::new(MemberCertificate::new(chain, delegation, 7, Bytes::new()).unwrap())
}

impl World {
    pub fn new(count: usize, config: &Config) -> Self {
        let mut world = Self {
            now: Time::ZERO,
            members: Vec::new(),
            wires: Vec::new(),
            by_link: BTreeMap::new(),
            queue: BTreeMap::new(),
            order: 0,
            next_link: 0,
            cut: BTreeSet::new(),
            last: BTreeMap::new(),
            forged: false,
            frames: 0,
            data_bytes: 0,
            interests: BTreeMap::new(),
            actions: BTreeMap::new(),
            sent: Vec::new(),
            claimed_absence: BTreeMap::new(),
            unjoined: BTreeSet::new(),
            slow: BTreeMap::new(),
            distance: BTreeMap::new(),
            features: |_| Features::SUPPORTED,
            sent_without_feature: false,
            coordinates: BTreeMap::new(),
            throttles: BTreeMap::new(),
            control_rate: None,
            control_lanes: BTreeMap::new(),
            control_bytes: 0,
            bytes_to: BTreeMap::new(),
            stopped: BTreeMap::new(),
            certified: false,
            revoked: BTreeSet::new(),
            unverified: BTreeSet::new(),
            banning: BTreeSet::new(),
            transcript: Default::default(),
        };
        for _ in 0..count {
            world.add(config, Vec::new());
        }
        world
    }

    /// Adds an unstarted member whose resolver returns the given nodes.
    pub fn add(&mut self, config: &Config, bootstrap: Vec<usize>) {
        self.members.push(Member {
            node: None,
            id: node_id(self.members.len()),
            epoch: 0,
            config: config.clone(),
            delivered: Vec::new(),
            events: Vec::new(),
            histories: BTreeMap::new(),
            bootstrap,
            clock_ms: 1_000_000,
        });
    }

    /// Starts `count` nodes whose resolvers each return all the others.
    pub fn full(count: usize, config: &Config) -> Self {
        let mut world = Self::new(count, config);
        for index in 0..count {
            world.members[index].bootstrap = (0..count).filter(|other| *other != index).collect();
            world.start(index);
        }
        world
    }

    /// Starts `count` nodes that can reach only adjacent nodes, forming a line, or a ring if `ring` is set.
    pub fn line(count: usize, ring: bool) -> Self {
        let mut config = Config::default();
        (config.neighbors_low, config.neighbors_target, config.neighbors_high) = (1, 2, 2);
        config.full_mesh_members_max = 1;
        let mut world = Self::new(count, &config);
        for a in 0..count {
            for b in 0..count {
                let adjacent = a.abs_diff(b) == 1 || (ring && a.abs_diff(b) == count - 1);
                if a != b && !adjacent {
                    world.cut.insert((a, b));
                }
            }
        }
        for index in 0..count {
            world.members[index].bootstrap = if index > 0 { vec![index - 1] } else { Vec::new() };
            if ring && index == count - 1 {
                world.members[index].bootstrap.push(0);
            }
            world.start(index);
        }
        world
    }

    pub fn start(&mut self, index: usize) {
        let member = &mut self.members[index];
        member.epoch += 1;
        member.histories.clear();
        let mut seed = [0; 32];
        seed[0] = u8::try_from(index).unwrap();
        seed[1..3].copy_from_slice(&u16::try_from(member.epoch).unwrap().to_le_bytes());
        let me = Me {
            mesh: MESH,
            node: member.id,
            epoch: Epoch::new(member.epoch).unwrap(),
            name: MemberName::new(&format!("n{index}")).unwrap(),
            addresses: vec![address(index)],
            wall_ms: member.clock_ms + self.now.as_nanos() / 1_000_000,
        };
        let mut node = Node::new(member.config.clone(), me, seed, self.now).unwrap();
        node.defer_verification(|signer, transcript, signature| {
            sign_bytes(*signer, transcript) == *signature
        });
        if self.certified {
            node.set_certificate(self.now, certificate(index));
        }
        member.node = Some(node);
        self.drain(index);
    }

    /// Returns the id that node `a` uses for its link to `b`.
    pub fn link(&self, a: usize, b: usize) -> LinkId {
        let known = |(node, link): &(usize, LinkId), wire: usize| {
            let ends = &self.wires[wire].ends;
            *node == a && ends.iter().any(|end| end.node == b) && ends.iter().any(|end| end.link == *link)
        };
        self.by_link.iter().find(|(key, wire)| known(key, **wire)).unwrap().0.1
    }

    /// Returns the number of links opened so far, including duplicates.
    pub fn links_made(&self) -> usize {
        self.wires.len()
    }

    /// Returns the number of frames sent so far.
    pub fn frames(&self) -> u64 {
        self.frames
    }

    /// Returns the bytes of data frames sent so far.
    pub fn data_bytes(&self) -> u64 {
        self.data_bytes
    }

    /// Restricts a node's subscriptions to `channels`.
    pub fn subscribe_only(&mut self, index: usize, channels: &[&str]) {
        self.expect_in(index, channels);
        let channels = self.interests[&index].clone();
        self.with(index, |node, now| node.set_interest(now, Interest::Only(channels)));
    }

    /// Records only a node's deliveries in `channels`, without telling the node.
    pub fn expect_in(&mut self, index: usize, channels: &[&str]) {
        self.last.retain(|(node, _), _| *node != index);
        self.interests.insert(index, channels.iter().map(|name| channel(name)).collect());
    }

    /// Returns the member record with which a node started.
    pub fn record(&self, index: usize) -> MemberRecord {
        let member = &self.members[index];
        let name = MemberName::new(&format!("n{index}")).unwrap();
        let facts = MemberFacts::new(member.id, Epoch::new(member.epoch.max(1)).unwrap(), 0, name);
        let unsigned = MemberFacts { addresses: vec![address(index)], ..facts }.unsigned();
        let transcript = unsigned.transcript(&MESH);
        unsigned.sign(sign(member.id, &transcript))
    }

    /// Returns the number of a node's dials and resolver queries.
    pub fn actions(&self, index: usize) -> u64 {
        self.actions.get(&index).copied().unwrap_or(0)
    }

    pub fn linked(&self, a: usize, b: usize) -> bool {
        let id = self.members[b].id;
        self.members[a].node.as_ref().is_some_and(|node| node.neighbors().any(|n| n.node == id))
    }

    pub fn neighbors(&self, index: usize) -> usize {
        self.members[index].node.as_ref().map_or(0, |node| node.neighbors().count())
    }

    pub fn node(&mut self, index: usize) -> &mut Node {
        self.members[index].node.as_mut().unwrap()
    }

    pub fn publish(&mut self, index: usize, text: &str) {
        let now = self.now;
        let payload = Bytes::from(text.to_owned());
        self.node(index).publish(now, &channel("c"), payload).unwrap();
        self.drain(index);
    }

    /// Publishes `text` on channel `c`, and returns whether it was accepted.
    pub fn try_publish(&mut self, index: usize, text: &str) -> bool {
        let now = self.now;
        let payload = Bytes::from(text.to_owned());
        let accepted = self.node(index).publish(now, &channel("c"), payload).is_ok();
        self.drain(index);
        accepted
    }

    /// Returns the sequence number of the last message that a node published.
    pub fn sequence(&self, index: usize) -> Sequence {
        let published = self.members[index].node.as_ref().unwrap().stats().published;
        Sequence::new(published).unwrap()
    }

    pub fn with(&mut self, index: usize, act: impl FnOnce(&mut Node, Time)) {
        let now = self.now;
        act(self.node(index), now);
        self.drain(index);
    }

    pub fn input(&mut self, index: usize, input: Input) {
        let now = self.now;
        self.node(index).handle(now, input);
        self.drain(index);
    }

    pub fn link_to(&self, a: usize, b: usize) -> Option<LinkId> {
        self.wires.iter().filter(|w| !w.dead).find_map(|wire| {
            let [x, y] = &wire.ends;
            match () {
                () if (x.node, y.node) == (a, b) => Some(x.link),
                () if (y.node, x.node) == (a, b) => Some(y.link),
                () => None,
            }
        })
    }

    pub fn texts(&self, index: usize) -> Vec<String> {
        self.members[index]
            .delivered
            .iter()
            .map(|d| String::from_utf8_lossy(&d.payload).into_owned())
            .collect()
    }

    pub fn saw(&self, index: usize, what: impl Fn(&Event) -> bool) -> bool {
        self.members[index].events.iter().any(what)
    }

    pub fn gaps(&self) -> usize {
        self.members.iter().flat_map(|m| &m.events).filter(|e| matches!(e, Event::Gap { .. })).count()
    }
}

fn unframe(bytes: &[u8], limit: usize) -> Bytes {
    let mut decoder = FrameDecoder::new(limit);
    decoder.push(bytes);
    let frame = decoder.next_frame().unwrap().unwrap();
    assert_eq!(decoder.pending(), 0);
    frame
}

/// Encodes and decodes a frame.
pub fn through_codec(frame: &ControlFrame) -> ControlFrame {
    ControlFrame::decode(unframe(&frame.encode(), limits::CONTROL_FRAME_MAX)).unwrap()
}
