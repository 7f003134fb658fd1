//! Tests of how one node selects and replaces its far (random) and near (low-latency) links. See
//! docs/protocol.md sections 3.5 and 3.7.

use std::time::Duration;

use peerchannel_mesh::{Input, Time};
use peerchannel_wire::{
    Balance, ControlFrame, Coordinate, DisconnectReason, LinkKind, NodeAddress, RefuseReason, Shuffle,
    ShuffledNode,
};

use crate::stage::forty::no_audits;
use crate::stage::{DialResponse, SECOND, Stage, id, number};

const MINUTE: Duration = Duration::from_secs(60);

/// The spare-link report of a peer that has more links than its low limit, but no more than its target. Such
/// a peer can spare the link.
const SPARE: Balance = Balance { spare: 2, surplus: 0 };

/// Returns a node with `count` inbound near links, from peers 1 and up, in a mesh of forty.
fn linked(count: u16, change: impl FnOnce(&mut Stage)) -> Stage {
    linked_by(1, count, change)
}

fn linked_by(seed: u8, count: u16, change: impl FnOnce(&mut Stage)) -> Stage {
    let mut stage = Stage::seeded(&no_audits(), seed);
    change(&mut stage);
    stage.link_in_forty(count);
    stage
}

fn welcoming(stage: &mut Stage, peers: impl IntoIterator<Item = u16>) {
    stage.answers.extend(peers.into_iter().map(|n| (n, DialResponse::Welcome)));
}

fn far_dials(stage: &Stage) -> Vec<u16> {
    let far = stage.connects().into_iter().filter(|(.., kind)| *kind == LinkKind::Far);
    far.map(|(_, n, _)| n).collect()
}

/// Section 3.5, rule 2: half of a node's target links are far links. The node dials half of those at once,
/// and the rest one minute after it joined.
#[test]
fn far_links_are_dialed_in_two_stages() {
    let mut stage = linked(1, |_| ());
    welcoming(&mut stage, 20..60);
    stage.resolve(20..60);
    stage.run_for(50 * SECOND);
    let early: Vec<LinkKind> = stage.connects().into_iter().map(|(.., kind)| kind).collect();
    assert!(early.len() >= 4, "{early:?}");
    let is_far = |kind: &LinkKind| *kind == LinkKind::Far;
    assert!(early[..2].iter().all(is_far), "{early:?}");
    assert!(!early[2..].iter().any(is_far), "others open far links to it meanwhile: {early:?}");
    stage.run_for(20 * SECOND);
    // Departing near neighbors are replaced by far ones, up to half of the target.
    for _ in 0..6 {
        let near = stage.node.neighbors().find(|link| !link.far).map(|link| number(link.node));
        if let Some(near) = near {
            stage.peer_disconnects(near, DisconnectReason::LeavingMesh);
        }
        stage.run_for(2 * MINUTE);
    }
    assert_eq!(far_dials(&stage).len(), 4, "{:?}", stage.connects());
    assert_eq!(stage.outbound_far().len(), 4);
}

/// Section 3.5, rule 2: half of a node's target number of links must be far links, and inbound far links
/// count toward that half. However many inbound far links it has, the node must dial a quarter of its target
/// as far links itself.
#[test]
fn inbound_far_links_do_not_replace_outbound_ones() {
    let mut stage = Stage::new(&no_audits());
    stage.connect_near([1]);
    stage.report_alive(1, 101..140);
    for n in 2..=8 {
        stage.peer_connects(n, |connect| connect.kind = LinkKind::Far);
    }
    welcoming(&mut stage, 20..60);
    stage.resolve(20..60);
    stage.run_for(10 * MINUTE);
    assert_eq!(stage.outbound_far().len(), 2, "although it has its target of links");
    assert_eq!(stage.connects().len(), 2);
    // A lost outbound far link is replaced, even above the target.
    let lost = stage.outbound_far()[0];
    stage.peer_disconnects(lost, DisconnectReason::LeavingMesh);
    stage.run_for(10 * MINUTE);
    assert_eq!((stage.outbound_far().len(), far_dials(&stage).len()), (2, 3));
}

/// Section 3.5, rule 2: a node at its limit dials far links one at a time, and drops another link for each.
#[test]
fn node_at_its_limit_replaces_other_links_with_far_links_one_at_a_time() {
    let mut config = no_audits();
    (config.dialable_high, config.neighbors_high) = (12, 12);
    let mut stage = Stage::new(&config);
    stage.connect_near([1]);
    stage.report_alive(1, 101..140);
    stage.connect_near(2..=12);
    welcoming(&mut stage, 20..60);
    // Make the peers slow to answer.
    stage.rtt.extend((20..60).map(|n| (n, 5 * SECOND)));
    stage.resolve(20..60);
    stage.run_for(10 * MINUTE);
    let dials = stage.dials();
    assert_eq!((dials.len(), stage.outbound_far().len(), stage.neighbors().len()), (2, 2, 12));
    assert!(dials[1].0.since(dials[0].0) >= 10 * SECOND, "{dials:?}");
    let gone: Vec<u16> = stage.drops().into_iter().map(|(_, n, _)| n).collect();
    assert!(gone.len() == 2 && gone.iter().all(|n| *n <= 12), "{gone:?}");
}

/// Returns a converged node with a target of 16 links, half of which are far. Peers 20 to 39 get their IPs
/// from `address`.
fn far_networks(seed: u8, address: impl Fn(u16) -> [u8; 4]) -> Stage {
    let mut config = no_audits();
    (config.neighbors_target, config.neighbors_high) = (16, 20);
    let mut stage = Stage::seeded(&config, seed);
    stage.connect_near([1]);
    stage.report_alive(1, 101..140);
    stage.connect_near(2..=8);
    stage.run_for(MINUTE);
    welcoming(&mut stage, 20..40);
    for n in 20..40 {
        stage.at.insert(n, (address(n), 5000).into());
    }
    stage
}

/// Section 3.5, rule 5.
#[test]
fn node_dials_at_most_two_far_links_per_subnet_if_it_has_a_choice() {
    for seed in 0..20 {
        // Half of the candidates share one subnet.
        let crowd = |n: u16| n < 30;
        let [_, low] = 7u16.to_be_bytes();
        let mut stage = far_networks(seed, |n| {
            let [_, host] = n.to_be_bytes();
            if crowd(n) { [8, 8, low, host] } else { [8, host, low, 1] }
        });
        // A leading private address does not hide the global ones.
        let named = (20..40).map(|n| {
            let mut candidate = stage.candidate(n);
            candidate.addresses.insert(0, ([10, 0, 0, 1], 5000).into());
            candidate
        });
        let named =
            if seed % 2 == 0 { named.collect() } else { (20..40).map(|n| stage.candidate(n)).collect() };
        stage.input(Input::Resolved(named));
        let mut checked = 0;
        for _ in 0..60 {
            stage.run_for(30 * SECOND);
            let own = stage.outbound_far();
            let subnet_links = own.iter().filter(|n| crowd(**n)).count();
            if own.len() <= 4 {
                checked = checked.max(own.len());
                assert!(subnet_links <= 2, "seed {seed}: {own:?}");
            }
        }
        assert!(checked >= 3, "seed {seed}");
    }
    // The node still gets its far links if all addresses are in one subnet or private.
    for network in [[8, 8, 7], [10, 1, 2]] {
        let mut stage = far_networks(1, |n| {
            let [_, host] = n.to_be_bytes();
            [network[0], network[1], network[2], host]
        });
        stage.resolve(20..40);
        stage.run_for(30 * MINUTE);
        assert!(stage.outbound_far().len() >= 4, "{network:?}: {:?}", stage.outbound_far());
    }
}

/// Returns a node that has not rotated a far link yet. It has outbound far links to peers 20 and 21, `near`
/// inbound near links, and further candidates.
fn before_rotation(seed: u8, near: u16, change: impl FnOnce(&mut Stage)) -> Stage {
    let mut stage = linked_by(seed, near, change);
    welcoming(&mut stage, 20..40);
    stage.resolve([20, 21]);
    stage.run_until(5 * MINUTE, "its far links", |s| s.outbound_far().len() == 2);
    stage.resolve(22..40);
    stage
}

/// Section 3.5, rule 6.
#[test]
fn node_periodically_replaces_the_newest_far_link_that_the_peer_can_spare() {
    // The number of inbound near links, and the far peers that have a spare link.
    let cases: [(u16, &[u16]); 5] = [(7, &[20, 21]), (7, &[20]), (7, &[21]), (7, &[]), (12, &[20, 21])];
    for (seed, (near, spares)) in (1..).zip(cases) {
        let mut stage = before_rotation(seed, near, |stage| {
            stage.balance.extend(spares.iter().map(|n| (*n, SPARE)));
        });
        let own = stage.outbound_far();
        stage.run_for((Time::ZERO + 15 * MINUTE).since(stage.now));
        assert_eq!((far_dials(&stage).len(), stage.drops().len()), (2, 0), "a quarter hour at least");
        stage.run_for(10 * MINUTE + SECOND);
        assert_eq!(far_dials(&stage).len(), 3, "{near} near links");
        let gone: Vec<u16> = stage.drops().into_iter().map(|(_, n, _)| n).collect();
        let expected: Vec<u16> = own.iter().copied().rfind(|n| spares.contains(n)).into_iter().collect();
        assert_eq!(gone, expected, "{near} near links, {spares:?} can be spared, of {own:?}");
    }
}

/// Section 3.5, rule 6: a node at its neighbor limit skips the periodic replacement of a far link.
#[test]
fn full_node_does_not_rotate_far_links() {
    let mut stage = before_rotation(1, 7, |_| ());
    stage.connect_near(40..63);
    assert_eq!(stage.neighbors().len(), 32);
    let before = stage.dials().len();
    stage.run_for(60 * MINUTE);
    assert_eq!(stage.dials().len(), before);
}

/// Section 3.5, rule 4: far neighbors are drawn from a random sample of nodes, from which a node is removed
/// when it leaves.
#[test]
fn departed_member_is_not_dialed_as_far_neighbor() {
    let mut stage = linked(3, |stage| stage.dialable_peers.extend(20..24));
    stage.connect_near(20..24);
    for n in 20..24 {
        stage.peer_disconnects(n, DisconnectReason::LeavingMesh);
    }
    stage.run_for(30 * MINUTE);
    assert_eq!(stage.dials(), []);
}

/// Returns a node that has its target number of links, to peers that are all 20 ms away. Only the link to
/// peer 1 may be replaced. Peer 50 is a better candidate, 5 ms away.
fn trial(links: u16, change: impl FnOnce(&mut Stage)) -> Stage {
    let around = [(0, 20), (20, 0), (0, -20), (-20, 0), (14, 14), (-14, 14), (14, -14), (-14, -14)];
    let mut stage = linked(links, |stage| {
        for n in 1..=links {
            let (x, y) = around[usize::from(n) % around.len()];
            stage.coordinates.insert(n, Coordinate::new(x * 1000, y * 1000, 100, 50));
            stage.rtt.insert(n, SECOND * 20 / 1000);
        }
        stage.balance.insert(1, SPARE);
        welcoming(stage, [50]);
        stage.rtt.insert(50, SECOND * 5 / 1000);
        change(stage);
    });
    // Give the node its outbound far links, so that it dials no more of them.
    welcoming(&mut stage, [20, 21]);
    stage.resolve([20, 21]);
    stage.run_until(5 * MINUTE, "its far links", |s| s.outbound_far().len() == 2);
    stage.run_for(2 * MINUTE);
    stage
}

/// Sends the node a shuffle that lists peer `n`, with a coordinate that is `ms` away from the node's.
fn advertise(stage: &mut Stage, n: u16, ms: i32) {
    let me = stage.ping(1).coordinate.unwrap();
    let coordinate = Some(Coordinate::new(me.x() + ms * 1000, me.y(), 0, 50));
    let address = NodeAddress::new(id(n), [stage.address(n)]).unwrap();
    let entry = ShuffledNode { address, coordinate, age_s: 0 };
    let link = stage.link(1);
    stage.control(link, ControlFrame::Shuffle(Shuffle::new(0, vec![entry])));
}

fn trials(stage: &Stage) -> Vec<Time> {
    let trials = stage.connects().into_iter().filter(|(.., kind)| *kind == LinkKind::Trial);
    trials.map(|(at, ..)| at).collect()
}

/// Section 3.7, rules 1 to 3.
#[test]
fn faster_trial_link_replaces_the_slowest_link_that_can_be_spared() {
    let mut stage = trial(6, |_| ());
    advertise(&mut stage, 50, 4);
    stage.run_for(2 * MINUTE);
    let pings = stage.sent(50, |frame| matches!(frame, ControlFrame::Ping(_)));
    assert_eq!(trials(&stage).len(), 1);
    let (at, n, reason) = stage.drops()[0];
    assert_eq!((n, reason), (1, DisconnectReason::NotUsefulNeighbor));
    assert!(pings.iter().filter(|ping| **ping < at).count() >= 3, "measured by three pings");
    assert!(at.since(trials(&stage)[0]) <= 10 * SECOND);
    assert!(stage.is_neighbor(50));
}

/// Section 3.7, rules 1 and 5: cases in which the node does not dial a nearer candidate as a trial link.
#[test]
fn node_dials_a_trial_link_only_if_a_much_faster_candidate_can_replace_a_link() {
    let check = |what: &str, links: u16, change: &dyn Fn(&mut Stage), ms: i32| {
        let mut stage = trial(links, change);
        advertise(&mut stage, 50, ms);
        stage.run_for(4 * MINUTE);
        assert_eq!(trials(&stage), [], "{what}");
    };
    check("it is a tenth nearer", 6, &|_| (), 18);
    check("the other end can spare none", 6, &|stage| _ = stage.balance.remove(&1), 4);
    check(
        "a near link never takes the place of a far one of its own",
        6,
        &|stage| {
            stage.balance.remove(&1);
            stage.balance.extend([(20, SPARE), (21, SPARE)]);
            stage.rtt.extend([(20, SECOND), (21, SECOND)]);
        },
        4,
    );
    check("the slow link was not measured", 6, &|stage| _ = stage.mute.insert(1), 4);
}

/// Section 3.7, rule 3: a node decides whether to keep a trial link by its measured round-trip time, not by
/// the predicted one.
#[test]
fn trial_link_is_dropped_if_measured_too_slow() {
    // The measured round-trip time in ms, and the peer that is dropped.
    for (ms, goes) in [(5, 1), (16, 1), (17, 50), (60, 50)] {
        let mut stage = trial(6, |stage| _ = stage.rtt.insert(50, SECOND * ms / 1000));
        advertise(&mut stage, 50, 4);
        stage.run_for(2 * MINUTE);
        let gone: Vec<u16> = stage.drops().into_iter().map(|(_, n, _)| n).collect();
        assert_eq!((gone, trials(&stage).len()), (vec![goes], 1), "measured {ms} ms");
    }
}

/// Section 3.7, rule 4.
#[test]
fn node_backs_off_for_up_to_ten_minutes_when_its_trial_links_are_refused() {
    let mut stage = trial(6, |stage| {
        stage.answers.extend((50..60).map(|n| (n, DialResponse::Refuse(RefuseReason::NodeBusy))));
    });
    for n in 50..60 {
        advertise(&mut stage, n, 4);
    }
    stage.run_for(60 * MINUTE);
    let times = trials(&stage);
    let pauses: Vec<Duration> = times.windows(2).map(|pair| pair[1].since(pair[0])).collect();
    assert!(pauses.windows(2).take(3).all(|pair| pair[1] >= pair[0] * 6 / 5), "{pauses:?}");
    assert!((5..=10).contains(&times.len()), "{times:?}");
    // Allow two intervals, since the trial budget may still be empty after the first.
    assert!(pauses.iter().all(|pause| *pause <= 20 * MINUTE * 5 / 4 + SECOND), "{pauses:?}");
}
