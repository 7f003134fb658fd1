//! Forged, replayed and misnumbered messages. A forwarder that alters a message loses its link.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::{Config, Event, Input};
use peerchannel_wire::limits::SEQUENCE_MAX;
use peerchannel_wire::{
    ControlFrame, DataFrame, Epoch, Flood, MeshId, NodeId, Route, Sequence, StreamId, Tree, UnsignedBatch,
};

use crate::world::{MESH, World, channel, node_id, sign};

const SECOND: Duration = Duration::from_secs(1);

/// Node indices of the receiver, the forwarder and the publisher.
const RECEIVER: usize = 0;
const RELAY: usize = 1;
const ORIGIN: usize = 2;

/// An honest bystander.
const OTHER: usize = 3;

/// The fields of a message, either as signed or as forwarded.
#[derive(Clone)]
struct Said {
    mesh: MeshId,
    signer: NodeId,
    stream: StreamId,
    sequence: u64,
    text: &'static str,
}

impl Said {
    /// Returns the origin's next message.
    fn genuine() -> Self {
        let stream =
            StreamId { origin: node_id(ORIGIN), epoch: Epoch::new(1).unwrap(), channel: channel("c") };
        Self { mesh: MESH, signer: node_id(ORIGIN), stream, sequence: 2, text: "two" }
    }

    fn unsigned(&self) -> UnsignedBatch {
        UnsignedBatch::new(
            Sequence::new(self.sequence).unwrap(),
            0,
            vec![Bytes::from_static(self.text.as_bytes())],
        )
        .unwrap()
    }
}

/// Has `RELAY` send the contents of `shown` with the signature of `signed`.
fn pass_on(world: &mut World, signed: &Said, shown: &Said, with_signature: bool) {
    let signature = sign(signed.signer, &signed.unsigned().transcript(&signed.mesh, &signed.stream));
    let batch = Arc::new(shown.unsigned().sign(with_signature.then_some(signature)));
    let frame =
        DataFrame::Flood(Flood { stream: shown.stream.clone(), hops: 1, route: Route::AllLinks, batch });
    let link = world.link(RECEIVER, RELAY);
    world.input(RECEIVER, Input::Data { link, frame });
    world.run_for(SECOND);
}

fn mesh() -> World {
    let mut world = World::full(4, &Config::default());
    world.run_for(5 * SECOND);
    world.publish(ORIGIN, "one");
    world.run_for(SECOND);
    assert_eq!(world.texts(RECEIVER), ["one"]);
    world
}

fn accused(world: &World) -> bool {
    world.saw(RECEIVER, |event| matches!(event, Event::Misbehaved { node, .. } if *node == node_id(RELAY)))
}

#[test]
fn a_message_that_was_changed_in_any_way_costs_the_relay_its_link_and_is_delivered_to_nobody() {
    let check = |what: &str, change: &dyn Fn(&mut Said), with_signature: bool| {
        let mut world = mesh();
        let (signed, mut shown) = (Said::genuine(), Said::genuine());
        change(&mut shown);
        pass_on(&mut world, &signed, &shown, with_signature);
        for member in 0..4 {
            assert_eq!(
                world.texts(member).iter().filter(|text| *text != "one").count(),
                0,
                "{what}: at {member}"
            );
        }
        assert!(accused(&world), "{what}");
    };
    check("another text", &|said| said.text = "2", true);
    check("another number", &|said| said.sequence = 3, true);
    check("another channel", &|said| said.stream.channel = channel("d"), true);
    check("another join", &|said| said.stream.epoch = Epoch::new(2).unwrap(), true);
    check("another origin", &|said| said.stream.origin = node_id(3), true);
    check("no signature", &|_| (), false);

    // The signature is valid, but for another mesh or from the wrong signer.
    let check = |what: &str, change: &dyn Fn(&mut Said)| {
        let (mut world, mut signed) = (mesh(), Said::genuine());
        change(&mut signed);
        pass_on(&mut world, &signed, &Said::genuine(), true);
        assert_eq!(world.texts(RECEIVER), ["one"], "{what}");
        assert!(accused(&world), "{what}");
    };
    check("of another mesh", &|said| said.mesh = MeshId::from_bytes([8; 32]));
    check("by the relay", &|said| said.signer = node_id(RELAY));
}

/// Every node verifies before it forwards, so the sender of a forgery is at fault. A neighbor that sends
/// another copy of that sequence number during verification is not.
#[test]
fn a_forgery_costs_only_whoever_sent_it_its_link_and_the_message_comes_all_the_same() {
    let mut world = mesh();
    let (signed, forged) = (Said::genuine(), Said { text: "2", ..Said::genuine() });
    let signature = sign(signed.signer, &signed.unsigned().transcript(&signed.mesh, &signed.stream));
    let (relay, other) = (world.link(RECEIVER, RELAY), world.link(RECEIVER, OTHER));
    let copy = |said: &Said, link| {
        let (stream, batch) = (said.stream.clone(), Arc::new(said.unsigned().sign(Some(signature))));
        Input::Data {
            link,
            frame: DataFrame::Flood(Flood { stream, hops: 1, route: Route::AllLinks, batch }),
        }
    };
    world.publish(ORIGIN, "two");
    let now = world.now;
    // The forgery is still being verified when the genuine copy arrives.
    world.node(RECEIVER).handle(now, copy(&forged, relay));
    world.input(RECEIVER, copy(&signed, other));
    world.run_for(SECOND);
    assert_eq!(world.texts(RECEIVER), ["one", "two"]);
    let blamed = |member| {
        world.saw(
            RECEIVER,
            |event| matches!(event, Event::Misbehaved { node, .. } if *node == node_id(member)),
        )
    };
    assert_eq!([RELAY, ORIGIN, OTHER].map(blamed), [true, false, false]);
    assert!(!world.linked(RECEIVER, RELAY) && world.linked(RECEIVER, OTHER));
}

#[test]
fn a_message_that_is_replayed_is_delivered_once_and_nobody_is_blamed() {
    let mut world = mesh();
    for _ in 0..20 {
        pass_on(&mut world, &Said::genuine(), &Said::genuine(), true);
    }
    for member in [0, 1, 3] {
        assert_eq!(world.texts(member), ["one", "two"], "at {member}");
    }
    assert!(!accused(&world) && world.linked(RECEIVER, RELAY));
}

/// A member can choose any sequence numbers for its own messages.
#[test]
fn a_jump_to_the_last_number_there_is_stops_nobody_else() {
    assert!(Sequence::new(1 << 63).is_none(), "not even a number");
    let mut world = mesh();
    let own = StreamId { origin: node_id(RELAY), ..Said::genuine().stream };
    for sequence in [1, SEQUENCE_MAX, SEQUENCE_MAX - 1, 1 << 40, 2] {
        let said = Said { signer: node_id(RELAY), stream: own.clone(), sequence, text: "jump", mesh: MESH };
        pass_on(&mut world, &said, &said, true);
    }
    world.run_for(120 * SECOND);
    world.publish(ORIGIN, "two");
    world.publish(3, "three");
    world.run_for(SECOND);
    let texts = world.texts(RECEIVER);
    for text in ["one", "two", "three"] {
        assert_eq!(texts.iter().filter(|got| *got == text).count(), 1, "{text} in {texts:?}");
    }
    let stats = world.node(RECEIVER).stats();
    assert!(stats.held_back_bytes < 100_000, "{stats:?}");
}

/// A neighbor grafts and cuts every tree a hundred times per second.
#[test]
fn a_storm_of_grafts_and_cuts_delays_no_message_and_is_not_passed_on() {
    let mut world = World::full(8, &Config::default());
    world.run_for(20 * SECOND);
    let trees: Vec<Tree> =
        (0..8).map(|index| Tree::Own(node_id(index))).chain((0..8).map(Tree::Shared)).collect();
    let frames = |world: &mut World, storm: bool| {
        let before = world.frames();
        let mut number = 0;
        for step in 0..1000 {
            if storm && let Some(link) = world.link_to(RECEIVER, RELAY) {
                for frame in [ControlFrame::Graft(trees.clone()), ControlFrame::Cut(trees.clone())] {
                    world.input(RECEIVER, Input::Control { link, frame });
                }
            }
            if step % 100 == 50 {
                number += 1;
                world.publish(ORIGIN, &format!("{storm} {number}"));
            }
            world.run_for(SECOND / 100);
            if step % 100 == 99 {
                for member in [0, 3, 4, 5, 6, 7] {
                    assert_eq!(world.texts(member).last(), Some(&format!("{storm} {number}")), "at {member}");
                }
            }
        }
        world.frames() - before
    };
    let (calm, stormy) = (frames(&mut world, false), frames(&mut world, true));
    println!("10 s of 8 nodes: {calm} frames, with 2000 of the storm {stormy}");
    assert!(stormy < calm + 2000, "{stormy} frames instead of {calm}");
}
