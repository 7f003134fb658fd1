//! Tests with forged, replayed and misnumbered messages. A forwarder that alters a message must lose its
//! link.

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

/// Node indices: `RECEIVER` gets the forged messages, `FORWARDER` sends them, and `ORIGIN` is their
/// publisher.
const RECEIVER: usize = 0;
const FORWARDER: usize = 1;
const ORIGIN: usize = 2;

/// An honest bystander.
const OTHER: usize = 3;

/// The fields of a message, either as signed or as forwarded.
#[derive(Clone)]
struct MessageFields {
    mesh: MeshId,
    signer: NodeId,
    stream: StreamId,
    sequence: u64,
    text: &'static str,
}

impl MessageFields {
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

/// Has `FORWARDER` send the message `shown`, with a signature that was made for the message `signed`.
fn forward(world: &mut World, signed: &MessageFields, shown: &MessageFields, with_signature: bool) {
    let signature = sign(signed.signer, &signed.unsigned().transcript(&signed.mesh, &signed.stream));
    let batch = Arc::new(shown.unsigned().sign(with_signature.then_some(signature)));
    let frame =
        DataFrame::Flood(Flood { stream: shown.stream.clone(), hops: 1, route: Route::AllLinks, batch });
    let link = world.link(RECEIVER, FORWARDER);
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
    world
        .saw(RECEIVER, |event| matches!(event, Event::Misbehaved { node, .. } if *node == node_id(FORWARDER)))
}

#[test]
fn node_rejects_a_tampered_message_and_blames_its_forwarder() {
    let check = |what: &str, change: &dyn Fn(&mut MessageFields), with_signature: bool| {
        let mut world = mesh();
        let (signed, mut shown) = (MessageFields::genuine(), MessageFields::genuine());
        change(&mut shown);
        forward(&mut world, &signed, &shown, with_signature);
        for member in 0..4 {
            assert_eq!(
                world.texts(member).iter().filter(|text| *text != "one").count(),
                0,
                "{what}: at {member}"
            );
        }
        assert!(accused(&world), "{what}");
    };
    check("another text", &|fields| fields.text = "2", true);
    check("another number", &|fields| fields.sequence = 3, true);
    check("another channel", &|fields| fields.stream.channel = channel("d"), true);
    check("another join", &|fields| fields.stream.epoch = Epoch::new(2).unwrap(), true);
    check("another origin", &|fields| fields.stream.origin = node_id(3), true);
    check("no signature", &|_| (), false);

    // The signature is valid, but for another mesh or from the wrong signer.
    let check = |what: &str, change: &dyn Fn(&mut MessageFields)| {
        let (mut world, mut signed) = (mesh(), MessageFields::genuine());
        change(&mut signed);
        forward(&mut world, &signed, &MessageFields::genuine(), true);
        assert_eq!(world.texts(RECEIVER), ["one"], "{what}");
        assert!(accused(&world), "{what}");
    };
    check("of another mesh", &|fields| fields.mesh = MeshId::from_bytes([8; 32]));
    check("by the relay", &|fields| fields.signer = node_id(FORWARDER));
}

/// Every node verifies a message before forwarding it, so the sender of a forgery is at fault. Another
/// neighbor may send the same sequence number while the forgery is being verified, and must not be penalized.
#[test]
fn forgery_does_not_suppress_the_genuine_copy() {
    let mut world = mesh();
    let (signed, forged) =
        (MessageFields::genuine(), MessageFields { text: "2", ..MessageFields::genuine() });
    let signature = sign(signed.signer, &signed.unsigned().transcript(&signed.mesh, &signed.stream));
    let (relay, other) = (world.link(RECEIVER, FORWARDER), world.link(RECEIVER, OTHER));
    let copy = |fields: &MessageFields, link| {
        let (stream, batch) = (fields.stream.clone(), Arc::new(fields.unsigned().sign(Some(signature))));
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
    assert_eq!([FORWARDER, ORIGIN, OTHER].map(blamed), [true, false, false]);
    assert!(!world.linked(RECEIVER, FORWARDER) && world.linked(RECEIVER, OTHER));
}

#[test]
fn replayed_message_is_delivered_once_and_its_forwarder_is_not_penalized() {
    let mut world = mesh();
    for _ in 0..20 {
        forward(&mut world, &MessageFields::genuine(), &MessageFields::genuine(), true);
    }
    for member in [0, 1, 3] {
        assert_eq!(world.texts(member), ["one", "two"], "at {member}");
    }
    assert!(!accused(&world) && world.linked(RECEIVER, FORWARDER));
}

/// A member can choose any sequence numbers for its own messages.
#[test]
fn publisher_that_jumps_to_the_maximum_sequence_number_blocks_no_other_stream() {
    assert!(Sequence::new(1 << 63).is_none(), "not even a number");
    let mut world = mesh();
    let own = StreamId { origin: node_id(FORWARDER), ..MessageFields::genuine().stream };
    for sequence in [1, SEQUENCE_MAX, SEQUENCE_MAX - 1, 1 << 40, 2] {
        let fields = MessageFields {
            signer: node_id(FORWARDER),
            stream: own.clone(),
            sequence,
            text: "jump",
            mesh: MESH,
        };
        forward(&mut world, &fields, &fields, true);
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

/// A neighbor joins and leaves every broadcast tree (`Graft` and `Cut`) a hundred times per second.
#[test]
fn flood_of_tree_changes_stays_local_and_delays_nothing() {
    let mut world = World::full(8, &Config::default());
    world.run_for(20 * SECOND);
    let trees: Vec<Tree> =
        (0..8).map(|index| Tree::Own(node_id(index))).chain((0..8).map(Tree::Shared)).collect();
    let frames = |world: &mut World, storm: bool| {
        let before = world.frames();
        let mut number = 0;
        for step in 0..1000 {
            if storm && let Some(link) = world.link_to(RECEIVER, FORWARDER) {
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
