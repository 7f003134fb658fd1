//! Tests of selective members that the mesh needs as full ones.

use peerchannel_wire::Features;

use super::*;

fn separate(world: &mut World, left: &[usize], right: &[usize]) {
    for a in left {
        for b in right {
            world.cut.extend([(*a, *b), (*b, *a)]);
            world.break_link(*a, *b);
        }
    }
}

#[test]
fn member_bridges_two_halves_until_they_reach_each_other_again() {
    let mut world = mesh(4);
    publish(&mut world, 0, 0..20);
    separate(&mut world, &[0, 1], &[2, 3]);
    publish(&mut world, 0, 20..200);
    assert!(!is_selecting(&world, 4));
    assert_eq!(numbers(&world, 3), Vec::from_iter(0..200));

    world.cut.clear();
    world.run_until(120 * SECOND, "it selects again", |world| is_selecting(world, 4));
    publish(&mut world, 0, 200..300);
    assert_eq!(numbers(&world, 3), Vec::from_iter(0..300));
    assert_eq!((world.gaps(), world.node(4).stats().stand_ins), (0, 1));
}

#[test]
fn member_fetches_for_a_returning_neighbor_what_it_never_wanted_itself() {
    let mut world = mesh(4);
    // By the time of the publisher's leave, this stream is old enough to expire.
    publish_in(&mut world, 0, "quiet", "old");
    world.run_for(3700 * SECOND);
    world.members[3].delivered.clear();
    separate(&mut world, &[3], &[0, 1, 2, 4]);
    publish(&mut world, 0, 0..50);
    world.with(0, |node, now| node.leave(now));
    world.run_for(60 * SECOND);
    // It skips the messages once before they are needed.
    world.subscribe_only(4, &["c"]);
    world.run_for(SECOND);
    world.subscribe_only(4, &[]);
    world.run_for(200 * SECOND);
    assert!(is_selecting(&world, 4));
    world.cut.retain(|pair| ![(3, 4), (4, 3)].contains(pair));
    world.run_for(60 * SECOND);
    assert_eq!(numbers(&world, 3), Vec::from_iter(0..50));
    assert_eq!(world.gaps(), 0);
}

#[test]
fn chain_of_selective_members_carries_every_channel() {
    let mut world = World::new(0, &Config::default());
    for a in 0..5_usize {
        world.cut.extend((0..5).filter(|b| a.abs_diff(*b) > 1).map(|b| (a, b)));
    }
    join(&mut world, &Config::default(), &[], &[]);
    for index in 1..4 {
        join(&mut world, &selective(), &[index - 1], &[]);
    }
    let reader = join(&mut world, &Config::default(), &[3], &["c"]);
    world.run_for(SECOND / 10);
    publish(&mut world, 0, 0..100);
    assert_eq!(numbers(&world, reader), Vec::from_iter(0..100));
}

/// It has the history, which a younger member would lack.
#[test]
fn oldest_member_stays_the_second_custodian_when_younger_ones_join() {
    let mut world = World::new(0, &Config::default());
    join(&mut world, &Config::default(), &[], &[]);
    for _ in 1..5 {
        world.add(&selective(), vec![0]);
    }
    for (epoch, index) in (0..).zip((1..5).rev()) {
        world.members[index].epoch = epoch;
        world.start(index);
        world.subscribe_only(index, &[]);
        world.run_for(10 * SECOND);
    }
    assert_eq!(Vec::from_iter((1..5).filter(|index| !is_selecting(&world, *index))), [4]);
}

#[test]
fn lone_member_takes_custody_before_a_one_shot_publisher_gives_up() {
    let mut world = World::new(0, &Config::default());
    join(&mut world, &selective(), &[], &["quiet"]);
    world.run_for(60 * SECOND);
    for config in [Config::default(), selective()] {
        let publisher = join(&mut world, &config, &[0], &[]);
        world.with(publisher, |node, now| node.set_role(now, Role::Transient));
        world.publish(publisher, "once");
        world.with(publisher, |node, now| node.leave(now));
        world.run_for(10 * SECOND);
        assert!(world.saw(publisher, |event| matches!(event, Event::Committed { .. })));
        assert!(!world.saw(publisher, |event| matches!(event, Event::Uncommitted { .. })));
    }
    let reader = join(&mut world, &selective(), &[0], &["c"]);
    let mut token = 0;
    world.with(reader, |node, now| token = node.history(now, &channel("c"), History::Last(9), 1 << 20));
    world.run_for(10 * SECOND);
    assert_eq!(world.members[reader].histories[&token].items.len(), 2);
    assert!(world.members[reader].delivered.is_empty());
}

#[test]
fn only_one_member_stands_in_as_the_second_custodian() {
    let mut world = World::full(1, &Config::default());
    for _ in 0..4 {
        join(&mut world, &selective(), &[0], &[]);
    }
    world.run_for(20 * SECOND);
    assert_eq!(
        (1..5).map(|index| is_selecting(&world, index)).collect::<Vec<_>>(),
        [false, true, true, true]
    );
    world.kill(1, SECOND);
    world.run_for(20 * SECOND);
    assert_eq!((2..5).map(|index| is_selecting(&world, index)).collect::<Vec<_>>(), [false, true, true]);
}

#[test]
fn neighbor_of_an_earlier_release_gets_everything() {
    let mut world = World::new(0, &Config::default());
    world.features =
        |index| if index == 3 { Features::SUPPORTED & !Features::SELECTION } else { Features::SUPPORTED };
    world.cut.extend([(0, 3), (3, 0), (1, 3), (3, 1)]);
    join(&mut world, &Config::default(), &[], &[]);
    join(&mut world, &Config::default(), &[0], &[]);
    join(&mut world, &selective(), &[0], &[]);
    publish(&mut world, 0, 0..100);
    world.run_for(5 * SECOND);
    assert!(is_selecting(&world, 2));
    let earlier = join(&mut world, &Config::default(), &[2], &["c"]);
    publish(&mut world, 0, 100..200);
    assert_eq!(numbers(&world, earlier), Vec::from_iter(100..200));
    assert_eq!(world.gaps(), 0);
}

#[test]
#[ignore = "slow"]
fn one_full_member_in_ten_is_enough_for_a_mesh_that_is_not_fully_connected() {
    let mut world = World::new(0, &Config::default());
    for index in 0..100 {
        let config = if index % 10 == 0 { Config::default() } else { selective() };
        join(&mut world, &config, &[index / 2], if index % 10 == 5 { &["c"] } else { &[] });
        world.run_for(SECOND / 10);
    }
    world.run_for(60 * SECOND);
    let (links, before) = (world.links_made(), world.data_bytes());
    for _ in 0..100 {
        publish_in(&mut world, 1, "c", vec![7; 10_000]);
        world.run_for(SECOND / 10);
    }
    assert_eq!((0..100).filter(|index| is_selecting(&world, *index)).count(), 90);
    assert!((5..100).step_by(10).all(|index| world.members[index].delivered.len() == 100));
    let copies = (world.data_bytes() - before) / (100 * 10_000);
    assert!(copies < 30, "{copies} copies for ten full members and ten subscribers");
    assert!(world.links_made() - links < 50, "{} new links", world.links_made() - links);
}

#[test]
fn newcomers_and_the_loss_of_the_root_make_no_member_stand_in() {
    for full in [4, 30] {
        let mut world = mesh(full);
        for _ in 0..3 {
            let newcomer = join(&mut world, &Config::default(), &[full], &[]);
            world.run_for(10 * SECOND);
            world.with(newcomer, |node, now| node.leave(now));
        }
        world.kill(0, 5 * SECOND);
        world.run_for(30 * SECOND);
        assert_eq!(world.node(full).stats().stand_ins, 0, "beside {full} members");
    }
}
