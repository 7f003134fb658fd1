//! Tests in which an admitted neighbor sends arbitrary frames. Nothing may panic, memory must stay bounded,
//! and honest members must be unaffected.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chacha20::ChaCha8Rng;
use peerchannel_mesh::{Config, Event, Input, LinkId, LinkOpened, Output};
use peerchannel_wire::limits::{CHUNK_BYTES, SEQUENCE_MAX};
use peerchannel_wire::{
    ChannelName, Checkpoint, Chunk, ChunkPull, ChunksLater, Connect, ControlFrame, CustodyRequest, DataFrame,
    DigestContent, DigestRange, Disconnect, DisconnectReason, Epoch, Extension, Flood, Large, LinkKind,
    LinkNumber, LinkPurpose, Member, MemberContent, MemberDigest, MemberFacts, MemberMark, MemberName,
    MemberRange, MemberStatus, MemberSum, MeshId, NodeId, PeerStatus, Pong, Position, Receipt, Refuse,
    RefuseReason, RollCall, Route, Sequence, Signature, StreamId, StreamRange, StreamTimeline, Supply, Tree,
    TreeProbe, UnsignedBatch, Welcome,
};
use rand_core::{Rng as _, SeedableRng as _};

use crate::world::{World, address, node_id, sign, through_codec};

const SECOND: Duration = Duration::from_secs(1);

struct Attacker {
    rng: ChaCha8Rng,
    me: NodeId,
}

impl Attacker {
    fn below(&mut self, bound: u64) -> u64 {
        self.rng.next_u64() % bound
    }

    fn sequence(&mut self) -> Sequence {
        let number = match self.below(6) {
            0 => SEQUENCE_MAX,
            1 => SEQUENCE_MAX - 1,
            2 => self.rng.next_u64() % SEQUENCE_MAX,
            _ => self.below(12),
        };
        Sequence::new(number).expect("in range")
    }

    fn node(&mut self) -> NodeId {
        match self.below(5) {
            0 => self.me,
            n => node_id(usize::try_from(n).expect("small") - 1),
        }
    }

    fn stream(&mut self) -> StreamId {
        // Honest members publish on channel `c`.
        let name = if self.below(50) == 0 { "c".to_owned() } else { format!("c{}", self.below(600)) };
        let channel = ChannelName::new(&name).expect("valid");
        let epoch = Epoch::new(
            [1, 2, self.rng.next_u64() % SEQUENCE_MAX][usize::try_from(self.below(3)).expect("small")],
        );
        StreamId { origin: self.node(), epoch: epoch.expect("in range"), channel }
    }

    fn range(&mut self) -> StreamRange {
        loop {
            let (a, b) = (self.sequence(), self.sequence());
            if let Some(range) = StreamRange::new(self.stream(), a.min(b), a.max(b)) {
                return range;
            }
        }
    }

    fn ranges(&mut self) -> Vec<StreamRange> {
        (0..=self.below(8)).map(|_| self.range()).collect()
    }

    fn positions(&mut self) -> Vec<Position> {
        (0..=self.below(8)).map(|_| Position { stream: self.stream(), contiguous: self.sequence() }).collect()
    }

    fn member(&mut self) -> Member {
        let epoch = Epoch::new(1 + self.below(3)).expect("small");
        let incarnation = u32::try_from(self.below(3)).expect("small") * (u32::MAX / 2);
        let name = MemberName::new("liar").expect("valid");
        let known = MemberFacts::new(self.node(), epoch, incarnation, name);
        let facts = MemberFacts { addresses: vec![address(3)], suspended: self.below(5) == 0, ..known };
        let status = [MemberStatus::Alive, MemberStatus::Left, MemberStatus::Failed]
            [usize::try_from(self.below(3)).expect("small")];
        Member { status, record: facts.unsigned().sign(Signature::from_bytes([1; 64])) }
    }

    fn control(&mut self) -> ControlFrame {
        match self.below(36) {
            0 => ControlFrame::Connect(Connect {
                epoch: Epoch::new(1).expect("small"),
                purpose: LinkPurpose::Neighbor,
                joining: true,
                urgent: true,
                kind: LinkKind::Near,
                coordinate: None,
                healing: false,
                lacking: false,
                member: self.member().record,
            }),
            1 => ControlFrame::Welcome(Welcome {
                epoch: Epoch::new(1).expect("small"),
                joining: true,
                member: self.member().record,
                link_number: LinkNumber(1),
                referrals: vec![],
                coordinate: None,
            }),
            2 => ControlFrame::Refuse(Refuse { reason: RefuseReason::NodeBusy, referrals: vec![] }),
            3 => ControlFrame::Disconnect(Disconnect { reason: DisconnectReason::Idle, referrals: vec![] }),
            4 => ControlFrame::Ping(self.below(9)),
            5 => ControlFrame::Pong(Pong::plain(self.below(9))),
            6 => ControlFrame::Probe { node: self.node(), nonce: self.below(9), spread: self.below(2) == 0 },
            7 => ControlFrame::ProbeResult { nonce: self.below(9), answers: true },
            8 => ControlFrame::Baseline { positions: self.positions(), last: self.below(2) == 0 },
            9 => {
                let positions = self.positions();
                let (a, b) = (self.stream(), self.stream());
                let content = DigestContent::Positions { positions, reply: true };
                let until = (a != b).then(|| a.clone().max(b.clone()));
                ControlFrame::Digest(vec![DigestRange { from: Some(a.min(b)), until, content }])
            }
            10 => ControlFrame::Announce(self.ranges()),
            11 => ControlFrame::Pull(self.ranges()),
            12 => ControlFrame::Gone(self.ranges()),
            13 => ControlFrame::NotFromMe(self.ranges()),
            14 => ControlFrame::Ack(self.positions()),
            15 => ControlFrame::Congestion { congested: true },
            16 => ControlFrame::Members((0..4).map(|_| self.member()).collect()),
            17 => ControlFrame::Direct { nonce: self.below(9), payload: Bytes::from_static(b"x") },
            18 => ControlFrame::MemberPull(vec![self.node(), self.node()]),
            19 => ControlFrame::MemberDoubt((0..4).map(|_| MemberMark::of(&self.member())).collect()),
            20 => {
                let marks: Vec<MemberMark> = (0..4).map(|_| MemberMark::of(&self.member())).collect();
                let sums = marks.iter().map(MemberSum::of).fold(MemberSum::default(), MemberSum::plus);
                let content = match self.below(3) {
                    0 => MemberContent::Marks { marks, reply: true },
                    1 => MemberContent::Sum(sums),
                    _ => MemberContent::Sum(MemberSum::default()),
                };
                let from = (self.below(2) == 0).then(|| self.node());
                let level = u32::try_from(self.below(3)).expect("small") * 100;
                let members = u32::try_from(self.below(2)).expect("small") * 1_000_000;
                ControlFrame::MemberDigest(MemberDigest {
                    level,
                    members,
                    ranges: vec![MemberRange { from, until: None, content }],
                })
            }
            21 => ControlFrame::TreeProbes((0..4).map(|_| self.tree_probe()).collect()),
            22 => ControlFrame::Graft((0..4).map(|_| self.tree()).collect()),
            23 => ControlFrame::Cut((0..4).map(|_| self.tree()).collect()),
            24 => {
                let (nonce, messages, count) = (self.below(9), self.range(), self.below(2) == 0);
                ControlFrame::RollCall(RollCall { nonce, messages, route: Route::AllLinks, count })
            }
            25 => {
                let (nonce, position, complete) = (self.below(9), self.sequence(), self.below(2) == 0);
                ControlFrame::Receipt(Receipt { nonce, position, members: u32::MAX, complete })
            }
            26 => {
                let chunks =
                    (0..self.below(9)).map(|_| usize::try_from(self.below(9)).expect("small")).collect();
                ControlFrame::ChunkPull(ChunkPull {
                    stream: self.stream(),
                    sequence: self.sequence(),
                    chunks,
                })
            }
            27 => {
                let (stream, sequence) = (self.stream(), self.sequence());
                ControlFrame::ChunksLater(ChunksLater { stream, sequence })
            }
            28 => ControlFrame::Unwanted((0..4).map(|_| self.stream()).collect()),
            29 => ControlFrame::Wanted((0..4).map(|_| self.stream()).collect()),
            30 => ControlFrame::DirectAck { nonce: self.below(9) },
            _ => self.extension().to_frame(),
        }
    }

    fn age(&mut self) -> Duration {
        Duration::from_micros(u64::MAX >> self.below(64))
    }

    fn extension(&mut self) -> Extension {
        match self.below(6) {
            0 => {
                let mut status = PeerStatus::default();
                (status.custodian, status.uptime, status.forgotten_age) =
                    (self.below(2) == 0, self.age(), Some(self.age()));
                Extension::Status(status)
            }
            1 => {
                let position = Position { stream: self.stream(), contiguous: self.sequence() };
                let checkpoints = (0..16)
                    .map(|_| Checkpoint {
                        through: self.sequence().min(position.contiguous),
                        age: self.age(),
                    })
                    .collect();
                Extension::Timelines {
                    streams: vec![StreamTimeline { position, checkpoints }],
                    ends_baseline: true,
                }
            }
            2 => Extension::TimelineRequest(self.stream()),
            3 => Extension::CustodyRequest(CustodyRequest {
                nonce: self.below(9),
                ranges: self.ranges(),
                hops_left: u32::MAX,
                transfer: true,
            }),
            4 => Extension::CustodyReply { nonce: self.below(9), positions: self.positions() },
            _ => Extension::PartitionLoss(self.age()),
        }
    }

    fn tree(&mut self) -> Tree {
        if self.below(2) == 0 { Tree::Own(self.node()) } else { Tree::Shared(0) }
    }

    fn tree_probe(&mut self) -> TreeProbe {
        let tree = self.tree();
        let root = match tree {
            Tree::Own(origin) => origin,
            Tree::Shared(_) => self.node(),
        };
        let small = |number| u32::try_from(number).expect("small");
        let (round, limb) = (self.below(9), small(self.below(9)));
        TreeProbe { tree, root, round, distance_us: small(self.below(900)), limb }
    }

    /// Returns the manifest of a large message, or a chunk that may belong to a different message.
    fn large(&mut self) -> DataFrame {
        let first = self.sequence().get().clamp(1, SEQUENCE_MAX);
        let (stream, sequence) = (self.stream(), Sequence::new(first).expect("in range"));
        let body = Bytes::from(vec![u8::from(self.below(9) == 0); 40_000]);
        if self.below(3) > 0 {
            let index = u32::try_from(self.below(4)).expect("small");
            let part = index as usize * CHUNK_BYTES..(index as usize + 1) * CHUNK_BYTES;
            let data =
                body.get(part).map_or_else(|| body.slice(2 * CHUNK_BYTES..), |part| body.slice_ref(part));
            return DataFrame::Chunk(Chunk { stream, sequence, index, data });
        }
        let batch = UnsignedBatch::new(sequence, 0, vec![body]).expect("within limits").sign(None);
        let supply =
            [Supply::Asked, Supply::Follows, Supply::Later][usize::try_from(self.below(3)).expect("small")];
        let manifest = batch.manifest().expect("it is large").clone();
        DataFrame::Large(Large { stream, hops: 0, route: Route::AllLinks, supply, manifest })
    }

    fn data(&mut self) -> DataFrame {
        if self.below(3) == 0 {
            return self.large();
        }
        let more = self.below(4);
        let payloads =
            (0..=more).map(|n| Bytes::from(vec![b'y'; usize::try_from(n).expect("small")])).collect();
        // The batch must not run past the maximum sequence number.
        let first = self.sequence().get().clamp(1, SEQUENCE_MAX - more);
        let first = Sequence::new(first).expect("in range");
        let batch = UnsignedBatch::new(first, 0, payloads).expect("within limits").sign(None);
        let route = [Route::AllLinks, Route::OwnTree, Route::SharedTree(0)]
            [usize::try_from(self.below(3)).expect("small")];
        DataFrame::Flood(Flood { stream: self.stream(), hops: 0, route, batch: Arc::new(batch) })
    }
}

/// Records with a new epoch are rate-limited like any other update of a member's record.
#[test]
fn epoch_updates_of_a_member_are_rate_limited() {
    let mut world = World::full(6, &Config::default());
    world.run_for(10 * SECOND);
    let link = world.link(0, 1);
    world.run_for(30 * SECOND);
    let before = world.frames();
    let node = NodeId::from_bytes([0xee; 32]);
    for epoch in 1..=400 {
        let facts = MemberFacts::new(node, Epoch::new(epoch).unwrap(), 0, MemberName::default());
        let unsigned = facts.unsigned();
        let signature = sign(node, &unsigned.transcript(&MeshId::from_bytes([9; 32])));
        let member = Member { status: MemberStatus::Alive, record: unsigned.sign(signature) };
        world.input(0, Input::Control { link, frame: ControlFrame::Members(vec![member]) });
        world.run_for(SECOND / 10);
    }
    let frames = world.frames() - before;
    // 45 updates, each sent by node 0 to four others that forward it among themselves, plus background
    // traffic.
    assert!(frames < 45 * 24 + 600, "{frames} frames");
}

/// A neighbor repeatedly sends doubts (requests to refute a failure report) about every member, at every
/// incarnation.
#[test]
fn refutation_requests_from_one_neighbor_are_rate_limited() {
    let mut world = World::full(20, &Config::default());
    world.run_for(60 * SECOND);
    let link = (1..20).find(|other| world.linked(0, *other)).map(|other| world.link(0, other)).unwrap();
    let refuted = |world: &World| -> u64 {
        world.members.iter().map(|m| m.node.as_ref().unwrap().stats().refutations).sum()
    };
    for _ in 0..60 {
        let members: Vec<_> = world.node(0).members().skip(1).map(|member| member.node).collect();
        let marks = members.into_iter().flat_map(|node| {
            let epoch = Epoch::new(1).unwrap();
            let mark =
                move |incarnation| MemberMark { node, epoch, incarnation, status: MemberStatus::Failed };
            (0..60).map(mark).collect::<Vec<_>>()
        });
        for chunk in marks.collect::<Vec<_>>().chunks(256) {
            world.input(0, Input::Control { link, frame: ControlFrame::MemberDoubt(chunk.to_vec()) });
        }
        world.run_for(11 * SECOND);
    }
    // The budget for eleven minutes is 84 plus 185 doubts. Each reaches its member over several links.
    let refuted = refuted(&world);
    assert!(refuted <= 19 * 300, "{refuted} refutations");
    let overloads: u64 = world.members.iter().map(|m| m.node.as_ref().unwrap().stats().overloads).sum();
    assert!(overloads > 0, "some were left out");
}

/// A neighbor probes an unknown suspect a hundred times per second.
#[test]
#[ignore = "slow"]
fn probes_from_one_neighbor_are_rate_limited() {
    let mut world = World::full(6, &Config::default());
    world.run_for(60 * SECOND);
    let link = world.link(0, 1);
    let before = world.frames();
    for nonce in 0..30_000 {
        let frame = ControlFrame::Probe { node: NodeId::from_bytes([0xee; 32]), nonce, spread: true };
        world.input(0, Input::Control { link, frame });
        world.run_for(SECOND / 100);
    }
    // Six thousand probes in five minutes, each sent to four others that forward it among themselves.
    let frames = world.frames() - before;
    assert!((20_000..6200 * 24).contains(&frames), "{frames} frames");
}

/// A neighbor keeps asking the node to refute a report that the node has failed, although the node has
/// already refuted it.
#[test]
fn refutations_are_limited_to_one_per_second() {
    let mut world = World::full(3, &Config::default());
    world.run_for(30 * SECOND);
    let link = world.link(0, 1);
    let changes = |world: &World| {
        let events = &world.members[2].events;
        let of_zero = |e: &&Event| matches!(e, Event::MemberUp { node, .. } if *node == node_id(0));
        events.iter().filter(of_zero).count()
    };
    let before = (world.frames(), changes(&world));
    for step in 0..600u32 {
        let marks = (0..100).map(|incarnation| {
            let (node, epoch) = (node_id(0), Epoch::new(1).unwrap());
            MemberMark { node, epoch, incarnation, status: MemberStatus::Failed }
        });
        if step % 2 == 0 {
            world.input(0, Input::Control { link, frame: ControlFrame::MemberDoubt(marks.collect()) });
        }
        world.run_for(SECOND / 10);
    }
    assert_eq!(changes(&world), before.1, "it never was away");
    // 65 statements to two neighbors that forward them to each other, plus background traffic.
    let frames = world.frames() - before.0;
    assert!(frames < 65 * 4 + 400, "{frames} frames");
}

/// Sends random frames of every kind, on links in every state, to a node that also has an honest neighbor.
#[test]
fn random_frames_do_not_disturb_honest_neighbors() {
    for seed in 0..150 {
        let mut config = Config::default();
        // Without signatures, forged frames reach more code. With them, honest members must be unaffected.
        config.origin_auth = seed % 2 == 0;
        config.channels_per_origin_max = 16;
        config.streams_max = 64;
        config.members_max = 8;
        config.hold_back_bytes = config.max_message;
        let mut world = World::full(2, &config);
        world.run_for(2 * SECOND);
        assert!(world.linked(0, 1));
        let mut attacker = Attacker { rng: ChaCha8Rng::seed_from_u64(seed), me: node_id(2) };
        let mut link = 0;
        for step in 0..400u64 {
            if step % 40 == 0 {
                link = 1_000_000 + step;
                let opened = LinkOpened {
                    link: LinkId(link),
                    peer: attacker.me,
                    dial: None,
                    address: address(3),
                    number: LinkNumber(7),
                    rtt: SECOND / 100,
                    features: peerchannel_wire::Features::SUPPORTED,
                };
                world.input(0, Input::LinkOpened(opened));
                // Usually start with a valid `Connect`, so that the following frames are not rejected
                // immediately.
                if attacker.below(8) > 0 {
                    let mut member = attacker.member();
                    let mut facts = member.record.facts().clone();
                    (facts.node, facts.epoch, facts.incarnation) =
                        (attacker.me, Epoch::new(1).expect("small"), 0);
                    member.record = facts.unsigned().sign(Signature::from_bytes([1; 64]));
                    let frame = ControlFrame::Connect(Connect {
                        epoch: Epoch::new(1).expect("small"),
                        purpose: LinkPurpose::Neighbor,
                        joining: attacker.below(2) == 0,
                        urgent: true,
                        kind: LinkKind::Far,
                        coordinate: None,
                        healing: false,
                        lacking: false,
                        member: member.record,
                    });
                    world.input(0, Input::Control { link: LinkId(link), frame });
                }
            }
            let link = LinkId(link);
            let input = match attacker.below(3) {
                0 => Input::Data { link, frame: attacker.data() },
                1 => Input::Control { link, frame: attacker.control() },
                _ if step % 7 == 0 => Input::LaneFinished { link },
                _ => Input::Control { link, frame: attacker.control() },
            };
            // An attacker can only send bytes, so each frame goes through the codec first.
            let input = match input {
                Input::Control { link, frame } => Input::Control { link, frame: through_codec(&frame) },
                other => other,
            };
            world.input(0, input);
            world.run_for(Duration::from_millis(attacker.below(50)));
            let stats = world.node(0).stats();
            assert!(stats.streams <= 65, "{stats:?}");
            assert!(stats.members <= 9, "{stats:?}");
            assert!(stats.held_back_bytes <= config.hold_back_bytes as u64 + 4096, "{stats:?}");
            assert!(stats.retained_bytes <= config.retention_bytes as u64, "{stats:?}");
        }
        world.run_for(SECOND / 100);
        world.publish(1, "still here");
        world.run_for(3 * SECOND);
        let arrived = world.texts(0).contains(&"still here".to_owned());
        assert!(arrived || !config.origin_auth, "seed {seed}");
        assert!(world.node(0).poll_output().is_none_or(|o| !matches!(o, Output::Close { .. })));
    }
}

/// A neighbor announces messages that were never published, and then reports them as gone.
#[test]
fn messages_are_delivered_even_if_a_neighbor_falsely_reported_them_as_evicted() {
    let mut world = World::full(4, &Config::default());
    world.run_for(10 * SECOND);
    world.publish(1, "before");
    world.run_for(SECOND);
    let link = world.link(0, 2);
    let stream = StreamId {
        origin: node_id(1),
        epoch: Epoch::new(1).unwrap(),
        channel: ChannelName::new("c").unwrap(),
    };
    let (first, last) = (Sequence::new(2).unwrap(), Sequence::new(SEQUENCE_MAX).unwrap());
    let ranges = vec![StreamRange::new(stream, first, last).unwrap()];
    for round in 0..3 {
        for _ in 0..50 {
            for frame in [ControlFrame::Announce(ranges.clone()), ControlFrame::Gone(ranges.clone())] {
                world.input(0, Input::Control { link, frame });
            }
            world.run_for(SECOND / 10);
        }
        world.publish(1, &format!("after {round}"));
        world.run_for(SECOND);
    }
    for index in [0, 2, 3] {
        assert_eq!(world.texts(index), ["before", "after 0", "after 1", "after 2"], "node {index}");
    }
}

/// Only handshake frames are accepted before `Connect` and `Welcome`.
#[test]
fn frames_before_the_handshake_close_the_link() {
    let mut world = World::full(1, &Config::default());
    let mut attacker = Attacker { rng: ChaCha8Rng::seed_from_u64(1), me: node_id(2) };
    for number in 0..40 {
        let link = LinkId(5000 + number);
        world.input(
            0,
            Input::LinkOpened(LinkOpened {
                link,
                peer: attacker.me,
                dial: None,
                address: address(3),
                number: LinkNumber(7),
                rtt: SECOND / 100,
                features: peerchannel_wire::Features::SUPPORTED,
            }),
        );
        let before = world.node(0).stats().violations;
        let frame = loop {
            let frame = attacker.control();
            if !matches!(frame, ControlFrame::Connect(_)) {
                break frame;
            }
        };
        let input = if number % 2 == 0 {
            Input::Data { link, frame: attacker.data() }
        } else {
            Input::Control { link, frame }
        };
        world.input(0, input);
        assert_eq!(world.node(0).stats().violations, before + 1);
    }
    assert!(world.texts(0).is_empty());
    assert_eq!(world.node(0).stats().streams, 0);
}
