//! Tests of nodes whose identity was restored from a backup or is used by two processes (docs/protocol.md
//! section 3.12).

use std::time::Duration;

use peerchannel_mesh::{Config, Event, History, Node, PastItem};
use peerchannel_wire::Features;

use crate::world::{World, channel};

const SECOND: Duration = Duration::from_secs(1);

/// Time after which nodes have expired a departed member's record, but not yet its streams.
const RECORDS_EXPIRE: Duration = Duration::from_secs(700);

/// Time after which nodes have expired a departed publisher's streams. The nodes then remember only a lower
/// bound for that publisher's epochs.
const STREAMS_EXPIRE: Duration = Duration::from_secs(4200);

/// Starts another process with the identity of node 0, and returns its index.
fn copy(world: &mut World, epoch: u64, seed: usize) -> usize {
    let index = world.members.len();
    world.add(&Config::default(), vec![seed]);
    (world.members[index].id, world.members[index].epoch) = (world.members[0].id, epoch - 1);
    world.start(index);
    index
}

/// Returns three nodes, of which node 0 has published "old" in epoch 100.
fn mesh() -> World {
    let mut world = World::new(3, &Config::default());
    world.members[0].epoch = 99;
    for index in 0..3 {
        world.members[index].bootstrap = vec![1];
        world.start(index);
    }
    world.run_for(60 * SECOND);
    set(&mut world, 0, "old");
    world.run_for(SECOND);
    world
}

fn set(world: &mut World, index: usize, value: &'static str) {
    world.with(index, |node, now| {
        _ = node.publish_keyed(now, &channel("c"), "key".into(), value.into()).unwrap();
    });
}

fn leave(world: &mut World, index: usize) {
    world.with(index, Node::leave);
    world.run_until(3 * SECOND, "left", |world| world.saw(index, |event| *event == Event::Left));
    world.run_for(SECOND / 10);
    world.kill(index, SECOND);
}

fn crash(world: &mut World, index: usize) {
    world.kill(index, 6 * SECOND);
}

fn epoch(world: &mut World, index: usize) -> u64 {
    world.node(index).members().next().unwrap().epoch.get()
}

fn conflicts(world: &World, index: usize) -> bool {
    world.saw(index, |event| matches!(event, Event::IdentityConflict { .. }))
}

#[test]
fn node_restored_from_a_backup_raises_its_epoch_and_loses_no_messages() {
    for (how, end) in [("left", leave as fn(&mut World, usize)), ("crashed", crash)] {
        for pause in [Duration::ZERO, 30 * SECOND, RECORDS_EXPIRE, STREAMS_EXPIRE, 90_000 * SECOND] {
            for restored in [50, 100] {
                let case = format!("{how} {pause:?} ago, restored to epoch {restored}");
                let mut world = mesh();
                end(&mut world, 0);
                world.run_for(pause);
                let node = copy(&mut world, restored, 1);
                world.publish(node, "held");
                world.run_for(2 * SECOND);
                world.publish(node, "new");
                world.run_for(SECOND);
                for other in [1, 2] {
                    assert_eq!(world.texts(other), ["old", "held", "new"], "{case}");
                }
                assert_eq!((epoch(&mut world, node), world.gaps()), (101, 0), "{case}");
                assert!(!conflicts(&world, node), "{case}");
            }
        }
    }
}

#[test]
fn value_of_restored_node_survives_its_immediate_leave() {
    let mut world = mesh();
    leave(&mut world, 0);
    let node = copy(&mut world, 50, 1);
    set(&mut world, node, "new");
    leave(&mut world, node);
    assert!(!world.saw(node, |event| matches!(event, Event::Uncommitted { .. })));
    assert_eq!(latest(&mut world, 2), ["new"]);
}

fn latest(world: &mut World, index: usize) -> Vec<bytes::Bytes> {
    world.with(index, |node, now| _ = node.history(now, &channel("c"), History::Latest, 1 << 20));
    world.run_for(3 * SECOND);
    let items = world.members[index].histories.values().flat_map(|past| &past.items);
    let payload = |item: &PastItem| match item {
        PastItem::Message(message) => Some(message.payload.clone()),
        _ => None,
    };
    items.filter_map(payload).collect()
}

#[test]
fn stale_epoch_is_detected_through_new_neighbor() {
    for end in [leave, crash] {
        for pause in [300 * SECOND, RECORDS_EXPIRE, STREAMS_EXPIRE] {
            let mut world = mesh();
            end(&mut world, 0);
            world.run_for(pause);
            world.add(&Config::default(), vec![1]);
            world.start(3);
            world.run_for(20 * SECOND);
            world.cut.extend([(4, 1), (1, 4), (4, 2), (2, 4)]);
            let node = copy(&mut world, 50, 3);
            world.publish(node, "held");
            world.run_for(3 * SECOND);
            assert_eq!(epoch(&mut world, node), 101, "{pause:?}");
            world.publish(node, "new");
            world.run_for(5 * SECOND);
            assert_eq!(world.texts(1), ["old", "held", "new"], "{pause:?}");
        }
    }
}

#[test]
fn restored_node_with_only_inbound_links_rejoins() {
    let mut world = mesh();
    leave(&mut world, 0);
    world.cut.extend([(3, 1), (3, 2)]);
    let node = copy(&mut world, 50, 1);
    world.publish(node, "held");
    world.members[1].bootstrap = vec![node];
    world.with(1, Node::refresh);
    world.run_for(6 * SECOND);
    assert_eq!(epoch(&mut world, node), 101);
    assert_eq!(world.texts(2), ["old", "held"]);
}

#[test]
fn restored_legacy_node_can_publish_after_streams_expire() {
    let mut world = mesh();
    leave(&mut world, 0);
    world.run_for(STREAMS_EXPIRE);
    world.features = |_| Features::from_bits(0x3ff);
    let node = copy(&mut world, 50, 1);
    world.publish(node, "new");
    world.run_for(3 * SECOND);
    assert_eq!(world.texts(2), ["old", "new"]);
}

#[test]
fn two_nodes_with_one_identity_report_a_conflict_and_the_survivor_recovers() {
    for end in [leave, crash] {
        for (cloned, apart) in [50, 100, 150].into_iter().flat_map(|epoch| [(epoch, false), (epoch, true)]) {
            let case = format!("epoch {cloned}, no common neighbor: {apart}");
            let mut world = mesh();
            if apart {
                world.cut.extend([(0, 2), (2, 0), (3, 1), (1, 3)]);
                world.break_link(0, 2);
                world.run_for(SECOND);
            }
            let clone = copy(&mut world, cloned, 2);
            world.run_for(5 * SECOND);
            assert!(conflicts(&world, 0) && conflicts(&world, clone), "{case}");
            world.publish(0, "waited");
            world.run_for(900 * SECOND);
            assert_eq!((epoch(&mut world, 0), epoch(&mut world, clone)), (100, cloned.max(101)), "{case}");
            world.publish(clone, "clone");
            world.run_for(SECOND);
            end(&mut world, clone);
            world.run_for(12 * SECOND);
            assert_eq!(world.texts(1), ["old", "clone", "waited"], "{case}");
            assert_eq!(world.gaps(), 0, "{case}");
        }
    }
}

#[test]
fn clones_that_start_together_stop_raising_their_epochs() {
    let mut world = mesh();
    leave(&mut world, 0);
    let clones = [1, 2, 1, 2].map(|seed| copy(&mut world, 200, seed));
    world.run_for(20 * SECOND);
    let settled = clones.map(|clone| epoch(&mut world, clone));
    world.run_for(900 * SECOND);
    assert_eq!(clones.map(|clone| epoch(&mut world, clone)), settled);
    assert!(clones.iter().all(|clone| conflicts(&world, *clone)));
    assert_eq!(clones.iter().filter(|clone| world.neighbors(**clone) > 0).count(), 1);
}

#[test]
fn restart_is_not_an_identity_conflict() {
    let mut world = mesh();
    crash(&mut world, 0);
    world.start(0);
    world.run_for(60 * SECOND);
    assert_eq!((epoch(&mut world, 0), conflicts(&world, 0)), (101, false));
}

#[test]
fn dial_from_a_legacy_peer_does_not_delay_rejoin_after_a_clone_crashes() {
    let mut world = mesh();
    world.features = |index| if index == 2 { Features::from_bits(0x3ff) } else { Features::SUPPORTED };
    world.cut.extend([(2, 3), (3, 2)]);
    world.members[2].bootstrap.push(0);
    let clone = copy(&mut world, 150, 1);
    world.run_for(SECOND);
    world.with(2, Node::refresh);
    world.run_for(60 * SECOND);
    crash(&mut world, clone);
    world.run_for(12 * SECOND);
    assert_eq!(epoch(&mut world, 0), 151);
}

#[test]
fn epoch_change_does_not_duplicate_forwarded_message() {
    let mut world = mesh();
    leave(&mut world, 0);
    world.add(&Config::default(), Vec::new());
    world.start(3);
    world.with(3, |node, now| node.set_role(now, peerchannel_mesh::Role::Transient));
    let node = copy(&mut world, 50, 3);
    world.publish(node, "new");
    for index in [node, 3] {
        world.run_for(2 * SECOND);
        world.members[index].bootstrap.push(1);
        world.with(index, Node::refresh);
    }
    world.run_for(20 * SECOND);
    assert_eq!((world.texts(1).join(" "), epoch(&mut world, node)), ("old new".to_owned(), 101));
}
