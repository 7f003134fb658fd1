//! Tests of one node's neighbor limits, and of how it prunes excess links (docs/protocol.md section 3.4).

use std::time::Duration;

use peerchannel_mesh::{Config, Time};
use peerchannel_wire::{
    Balance, ControlFrame, Coordinate, DisconnectReason, Epoch, Features, LinkKind, RefuseReason,
};

use crate::stage::{DialResponse, SECOND, Stage};

const NOT_USEFUL: DisconnectReason = DisconnectReason::NotUsefulNeighbor;

const PLENTY: Balance = Balance { spare: 4, surplus: 2 };
const SPARE_ONLY: Balance = Balance { spare: 2, surplus: 0 };
const NONE: Balance = Balance { spare: 0, surplus: 0 };

/// Returns a node with `count` inbound near links in a mesh of forty.
fn linked(count: u16) -> Stage {
    linked_as(count, |stage| stage)
}

fn linked_as(count: u16, change: impl FnOnce(Stage) -> Stage) -> Stage {
    let mut config = Config::default();
    config.origin_auth = false;
    let mut stage = change(Stage::without_audits(config));
    // The mesh is large from the first link on.
    stage.link_in_forty(count);
    stage
}

fn gone(stage: &Stage) -> Vec<u16> {
    stage.drops().into_iter().map(|(_, n, _)| n).collect()
}

/// Rule 5: the Peer Channel preset has a low limit of 2 neighbors, a target of 3 and a high limit of 7. In a
/// mesh of nine, a node accepts at most seven links, even from peers that report having too few links.
#[test]
fn peer_channel_preset_accepts_at_most_seven_neighbors() {
    let mut stage = Stage::without_audits(Config::peer_channel());
    for n in 1..=8 {
        stage.peer_connects(n, |connect| connect.lacking = n % 2 == 0);
    }
    assert_eq!(stage.neighbors(), [1, 2, 3, 4, 5, 6, 7]);
    assert_eq!(stage.refusals(), [(8, RefuseReason::NodeBusy)]);
}

/// Rule 3: at most 16 dials run in parallel. A dial that is unanswered for 2 s no longer counts as pending,
/// so the node starts another.
#[test]
fn hanging_dials_trigger_more_dials_up_to_sixteen() {
    let mut stage = Stage::without_audits(Config::default());
    stage.answers.extend((20..60).map(|n| (n, DialResponse::Hang)));
    stage.resolve(20..60);
    stage.run_for(2 * SECOND - SECOND / 100);
    assert_eq!(stage.dials().len(), 12, "as many as it may have in a mesh of which it knows nothing");
    stage.run_for(SECOND / 10);
    assert_eq!(stage.dials().len(), 16);
    stage.run_for(60 * SECOND);
    assert_eq!(stage.dials().len(), 16);
}

/// Rules 3 and 4: in its first 6 s, a node dials until it is one link short of its low neighbor limit. After
/// that, it dials immediately until it reaches the low limit. Each dial beyond the low limit is delayed.
#[test]
fn dials_are_immediate_only_below_low_limit() {
    let mut stage = linked(1);
    stage.answers.extend((20..60).map(|n| (n, DialResponse::Welcome)));
    stage.resolve(20..60);
    stage.run_for(6 * SECOND - SECOND / 10);
    assert_eq!(stage.neighbors().len(), 5, "others dial it meanwhile");
    stage.run_for(SECOND);
    assert_eq!(stage.neighbors().len(), 6);
    stage.run_for(240 * SECOND);
    let since: Vec<Duration> =
        stage.dials().windows(2).map(|pair| pair[1].0.since(pair[0].0)).skip(4).collect();
    assert_eq!((since.len(), stage.neighbors().len()), (2, 8), "the target, and no more");
    let about = |pause: Duration, usual: Duration| pause >= usual * 3 / 4 && pause <= usual * 5 / 4 + SECOND;
    assert!(about(since[0], 10 * SECOND) && about(since[1], 60 * SECOND), "{since:?}");
    // After three simultaneous losses, the links below the low limit are replaced immediately.
    let lost = stage.now;
    for n in stage.neighbors().into_iter().take(3) {
        stage.peer_disconnects(n, DisconnectReason::LeavingMesh);
    }
    stage.run_for(SECOND);
    let dials: Vec<Time> = stage.dials().into_iter().map(|(at, _)| at).filter(|at| *at >= lost).collect();
    assert_eq!(dials, [lost]);
}

/// Rule 4: after dials that yielded no neighbor, the delay before the next dial is two to eight times as
/// long.
#[test]
fn node_above_its_low_limit_backs_off_after_refused_dials() {
    let mut stage = linked(6);
    stage.run_for(10 * SECOND);
    stage.answers.extend((20..60).map(|n| (n, DialResponse::Refuse(RefuseReason::NodeBusy))));
    stage.resolve(20..60);
    stage.run_for(600 * SECOND);
    let dials = stage.dials();
    for (index, pair) in dials.windows(2).enumerate() {
        let (usual, pause) = (10 * SECOND * (2 << index.min(2)), pair[1].0.since(pair[0].0));
        assert!(pause >= usual * 3 / 4 && pause <= usual * 5 / 4 + SECOND, "{index}: {pause:?}");
    }
    assert!(dials.len() >= 7, "{dials:?}");
}

/// Returns a node with `count` neighbors that surround it at a distance of 20 ms. Its network coordinate has
/// converged.
fn centered_node(count: u16) -> Stage {
    let around = [(0, 20), (20, 0), (0, -20), (-20, 0), (14, 14), (-14, 14), (14, -14), (-14, -14)];
    let mut stage = linked_as(count, |mut stage| {
        for n in 1..=count {
            let (x, y) = around[usize::from(n) % around.len()];
            stage.coordinates.insert(n, Coordinate::new(x * 1000, y * 1000, 100, 50));
            stage.rtt.insert(n, 20 * SECOND / 1000);
        }
        stage
    });
    stage.run_for(90 * SECOND);
    stage
}

/// Rule 7: a trial is a link that a peer opens to see whether it is faster than one of its current links.
#[test]
fn node_above_its_target_accepts_trial_links_only_from_nearer_peers() {
    // The number of links, the sender's distance in ms and coordinate error, and whether the trial is
    // accepted.
    let cases = [
        (9, None, true),
        (10, None, false),
        (10, Some((2, 50)), true),
        (10, Some((15, 50)), true),
        (10, Some((17, 50)), false),
        (10, Some((2, 501)), false),
        (11, Some((40, 50)), false),
    ];
    for (links, place, let_in) in cases {
        let mut stage = centered_node(links);
        assert_eq!(stage.neighbors().len(), usize::from(links));
        let me = stage.ping(1).coordinate.unwrap();
        assert!(me.error() <= 500 && me.height() < 1000, "{me:?}");
        let theirs = place.map(|(ms, error)| Coordinate::new(me.x() + ms * 1000, me.y(), 0, error));
        stage.peer_connects(50, |connect| (connect.kind, connect.coordinate) = (LinkKind::Trial, theirs));
        assert_eq!(stage.is_neighbor(50), let_in, "{links} links, at {place:?}");
        // A link that is not a trial is accepted.
        stage.peer_connects(51, |connect| connect.coordinate = theirs);
        assert!(stage.is_neighbor(51));
    }
}

/// Rule 8 (a).
#[test]
fn excess_link_is_pruned_only_after_minimum_age() {
    // The number of other links, the minimum age of the prunable link, and the maximum further delay, both in
    // seconds.
    for (others, lived, within) in [(9, 30, 7), (11, 30, 4), (12, 3, 2), (16, 3, 1)] {
        let mut stage = linked(others);
        stage.run_for(60 * SECOND);
        let opened = stage.now;
        stage.balance.insert(50, PLENTY);
        stage.connect_near([50]);
        stage.run_until((lived + within) * SECOND, "it goes", |s| !s.drops().is_empty());
        let (at, n, reason) = stage.drops()[0];
        assert!(at.since(opened) >= lived * SECOND, "beside {others} links: {:?}", at.since(opened));
        assert_eq!((n, reason), (50, NOT_USEFUL));
    }
}

/// Rule 8: a node prunes excess links at an interval of 10 s divided by the number of excess links. Above its
/// high neighbor limit, the node divides 5 s instead.
#[test]
fn prune_interval_shrinks_with_more_excess_links() {
    let mut stage = linked_as(20, |mut stage| {
        stage.balance.extend((1..=20).map(|n| (n, PLENTY)));
        stage
    });
    stage.run_for(120 * SECOND);
    let times: Vec<Time> = stage.drops().into_iter().map(|(at, ..)| at).collect();
    assert_eq!(times.len(), 12, "down to the target, and no further");
    for (index, pair) in times.windows(2).enumerate() {
        let pause = pair[1].since(pair[0]);
        // This interval starts with `20 - index` links and ends with one fewer.
        let before = 20 - u32::try_from(index).unwrap();
        let base = |have: u32| if have > 12 { 5 * SECOND } else { 10 * SECOND } / (have - 8);
        // At the high limit the minimum age rises to 30 s, so the chosen link may be too young to prune.
        if before == 13 {
            continue;
        }
        let (least, most) = (base(before) * 3 / 4, base(before - 1) * 5 / 4 + SECOND / 10);
        assert!((least..=most).contains(&pause), "{pause:?} at {before} links, not {least:?} to {most:?}");
    }
}

/// Rule 8 (b).
#[test]
fn only_replaceable_links_are_pruned_below_high_limit() {
    // The number of links, how many are inbound far links, the balance of near peers, and the links that
    // remain.
    let cases = [
        (10, 8, PLENTY, 8),
        (9, 9, PLENTY, 8),
        (9, 8, NONE, 9),
        (10, 9, NONE, 9),
        (11, 8, NONE, 11),
        (11, 11, PLENTY, 8),
        (14, 8, NONE, 12),
    ];
    for (links, far, near_balance, left) in cases {
        let mut stage = Stage::without_audits(Config::default());
        for n in 1..=links {
            let kind = if n <= far { LinkKind::Far } else { LinkKind::Near };
            stage.balance.insert(n, if n <= far { PLENTY } else { near_balance });
            stage.peer_connects(n, |connect| connect.kind = kind);
            if n == 1 {
                stage.report_alive(1, 101..140);
            }
        }
        stage.run_for(150 * SECOND);
        assert_eq!(stage.neighbors().len(), left, "{links} links, {far} of them far");
    }
}

/// Rule 8 (c): a node prunes a link only if the peer has more links than the peer's target. Otherwise the
/// peer would dial a replacement. If the node is above its high limit, the peer only needs to be above its
/// low limit.
#[test]
fn link_is_pruned_only_if_the_peer_can_spare_it() {
    for (links, balance, left) in [
        (10, PLENTY, 8),
        (10, SPARE_ONLY, 10),
        (10, NONE, 10),
        (15, PLENTY, 8),
        (15, SPARE_ONLY, 12),
        (15, NONE, 15),
    ] {
        let mut stage = linked_as(links, |mut stage| {
            stage.balance.extend((1..=links).map(|n| (n, balance)));
            stage
        });
        stage.run_for(150 * SECOND);
        assert_eq!(stage.neighbors().len(), left, "{links} links to peers with {balance:?}");
    }
}

/// Rule 8 (c): just before pruning a link, the node pings the peer to ask how many links it can spare.
#[test]
fn node_asks_the_peer_again_whether_it_can_spare_a_link_before_pruning_it() {
    let mut stage = linked_as(10, |mut stage| {
        stage.balance.extend((1..=10).map(|n| (n, PLENTY)));
        stage
    });
    stage.run_for(20 * SECOND);
    // All peers have reported a surplus, but have since lost other links.
    stage.balance.extend((1..=10).map(|n| (n, SPARE_ONLY)));
    stage.run_for(100 * SECOND);
    assert_eq!(stage.drops(), []);
}

/// Rule 8: a node above its high neighbor limit repeatedly asks a peer whether it can spare their link, even
/// if the peer has said no. After eight replies, the node asks only once a minute.
#[test]
fn peer_without_spare_link_is_asked_again_above_high_limit() {
    let mut stage = linked(14);
    stage.run_for(600 * SECOND);
    assert_eq!(stage.drops(), []);
    stage.balance.extend((1..=14).map(|n| (n, SPARE_ONLY)));
    stage.run_for(62 * SECOND);
    assert_eq!(stage.drops().len(), 2);
}

/// Runs a node that may prune only peers 2 and 3, of which `slow` has the longer round trip. Returns the
/// peers that it pruned.
fn pruned_of_two(slow: u16, prepare: impl Fn(&mut Stage)) -> Vec<u16> {
    let mut stage = linked_as(9, |mut stage| {
        stage.balance.extend([(2, PLENTY), (3, PLENTY)]);
        stage.rtt.insert(slow, SECOND / 10);
        stage
    });
    prepare(&mut stage);
    stage.run_for(90 * SECOND);
    gone(&stage)
}

/// Rule 9: a link is useful if it is often the first to deliver a message. The node prunes the other links
/// first, starting with the slowest.
#[test]
fn slower_link_is_pruned_unless_it_often_delivers_messages_before_other_links() {
    assert_eq!(pruned_of_two(2, |_| ()), [2]);
    assert_eq!(pruned_of_two(3, |_| ()), [3]);
    // First copies and duplicates from the slow peer. A link is useful if more than a quarter of at least 64
    // copies were first.
    for (first, further, goes) in
        [(64, 1, 3), (17, 47, 3), (16, 48, 2), (62, 1, 2), (101, 299, 3), (100, 300, 2)]
    {
        let copies = |stage: &mut Stage| {
            stage.peer_floods(1, 1, further);
            stage.peer_floods(2, 1, further);
            stage.peer_floods(2, u64::try_from(further).unwrap() + 1, first);
        };
        assert_eq!(pruned_of_two(2, copies), [goes], "{first} first copies of {}", first + further);
    }
}

/// Rule 9: above the high limit inbound far links are eligible too, but near links are pruned first.
#[test]
fn near_link_is_pruned_before_slower_far_link() {
    let mut stage = linked(11);
    stage.rtt.insert(20, SECOND / 10);
    stage.peer_connects(20, |connect| connect.kind = LinkKind::Far);
    stage.peer_connects(21, |_| ());
    stage.balance.extend([(20, PLENTY), (21, PLENTY)]);
    stage.run_for(20 * SECOND);
    assert_eq!(gone(&stage), [21]);
    // The far link is pruned once it is the only eligible link above the limit.
    stage.peer_connects(22, |_| ());
    stage.run_for(20 * SECOND);
    assert_eq!(gone(&stage), [21, 20]);
}

/// Rule 9: when choosing a link to prune, a node prefers a peer that has already reported a spare link. A
/// peer that the node would first have to ask again comes later.
#[test]
fn peer_with_known_spare_link_is_pruned_before_slower_peer() {
    // Each peer is asked again after 5 s, so try every phase of that interval.
    for seconds in 60..70 {
        let mut stage = linked_as(13, |mut stage| {
            stage.rtt.insert(2, SECOND / 10);
            stage
        });
        stage.run_for(seconds * SECOND);
        stage.balance.extend([(2, SPARE_ONLY), (3, SPARE_ONLY)]);
        stage.pong(3, SPARE_ONLY);
        stage.run_for(20 * SECOND);
        assert_eq!(gone(&stage), [3], "after {seconds} s");
    }
}

/// Rule 9: a node above its neighbor limit drops near links first, then inbound far links, then outbound far
/// links. Within each class, it drops the link with the highest share of duplicate messages. On a tie, it
/// drops the newest link.
#[test]
fn node_above_its_limit_drops_the_least_useful_near_link_first() {
    let mut config = Config::default();
    (config.dialable_high, config.origin_auth) = (12, false);
    let mut stage = Stage::without_audits(config);
    stage.connect_near([3]);
    stage.report_alive(3, 101..140);
    // Urgent peers may use the slots that are reserved for outbound far links.
    for n in 4..=14 {
        stage.peer_connects(n, |connect| {
            connect.kind = if n == 11 { LinkKind::Far } else { LinkKind::Near };
            connect.urgent = true;
        });
        stage.run_for(SECOND / 10);
    }
    assert_eq!(stage.neighbors().len(), 12);
    // The two newest neighbors and the oldest deliver all messages.
    for (index, n) in [13, 14, 3].into_iter().enumerate() {
        stage.peer_floods(n, 1 + 100 * u64::try_from(index).unwrap(), 100);
    }
    // The node now finds candidates for its far links, which take it above the limit.
    stage.answers.extend([(1, DialResponse::Welcome), (2, DialResponse::Welcome)]);
    stage.resolve([1, 2]);
    stage.run_until(300 * SECOND, "far links of its own", |stage| stage.outbound_far().len() == 2);
    assert_eq!(gone(&stage), [12, 10], "the newest of those that are of no use");
    assert!([1, 2, 3, 11, 13, 14].iter().all(|n| stage.is_neighbor(*n)));
}

/// Rules 8 and 9: a node accepts inbound links that heal a partition even above its neighbor limit. Once
/// their grace period has ended, the node drops these links before all others, however useful they are. The
/// newest goes first.
#[test]
fn node_drops_healing_links_before_other_links_once_their_grace_period_ends() {
    let mut config = Config::default();
    (config.dialable_high, config.origin_auth) = (12, false);
    let mut stage = Stage::without_audits(config);
    stage.connect_near([1]);
    stage.report_alive(1, 101..140);
    stage.connect_near(2..=10);
    for n in 11..=16 {
        stage.peer_connects(n, |connect| {
            (connect.healing, connect.kind) = (true, LinkKind::Far);
        });
        stage.run_for(SECOND / 10);
    }
    assert_eq!(stage.neighbors().len(), 16);
    stage.peer_floods(16, 1, 100);
    stage.run_for(28 * SECOND);
    assert_eq!(stage.drops(), [], "they have half a minute");
    assert_eq!(stage.ping(1).balance.unwrap(), Balance { spare: 4, surplus: 2 }, "nobody goes for them");
    stage.run_for(3 * SECOND);
    let gone = gone(&stage);
    assert!(gone.len() >= 4 && gone.iter().all(|n| *n > 10), "{gone:?}");
    assert!(gone.contains(&16) && (1..=10).all(|n| stage.is_neighbor(n)), "{gone:?}");
}

/// Section 3.11: any peer can set the `healing` flag in `Connect`, so such links cannot be trusted. A node
/// with few other links must still dial more neighbors.
#[test]
fn healing_links_do_not_count_toward_low_limit() {
    let mut stage = linked(2);
    for n in 11..=16 {
        stage.peer_connects(n, |connect| {
            (connect.healing, connect.lacking, connect.kind) = (true, false, LinkKind::Far);
        });
    }
    stage.run_for(12 * SECOND);
    assert_eq!(stage.neighbors().len(), 8);
    stage.answers.insert(20, DialResponse::Welcome);
    stage.resolve([20]);
    stage.run_for(SECOND);
    let lacking = |frame: &ControlFrame| matches!(frame, ControlFrame::Connect(connect) if connect.lacking);
    assert_eq!(stage.sent(20, lacking).len(), 1, "{:?}", stage.connects());
}

/// Section 3.11: any peer can set `healing` in `Connect`, so the flag must not give it unlimited links.
#[test]
fn healing_links_are_rate_limited_per_member() {
    let mut config = Config::default();
    config.dialable_high = 12;
    let mut stage = Stage::without_audits(config);
    stage.connect_near([1]);
    stage.report_alive(1, 101..140);
    stage.connect_near(2..=10);
    for n in [11, 12] {
        stage.peer_connects(n, |connect| connect.urgent = true);
    }
    for epoch in 1..=5 {
        let member = stage.record(20, epoch);
        stage.peer_connects(20, |connect| {
            (connect.healing, connect.epoch, connect.member) = (true, Epoch::new(epoch).unwrap(), member);
        });
        if stage.is_neighbor(20) {
            stage.peer_disconnects(20, DisconnectReason::LeavingMesh);
        }
        stage.run_for(20 * SECOND);
    }
    let busy = (20, RefuseReason::NodeBusy);
    assert_eq!(stage.refusals(), [busy, busy], "the fourth and the fifth time");
    stage.run_for(600 * SECOND);
    let member = stage.record(20, 9);
    stage.peer_connects(20, |connect| {
        (connect.healing, connect.epoch, connect.member) = (true, Epoch::new(9).unwrap(), member);
    });
    assert!(stage.is_neighbor(20));
}

/// Rule 10: the backoff after a prune or a disconnect.
#[test]
fn node_below_low_limit_redials_pruned_peer_sooner() {
    let drops = |stage: &mut Stage| {
        // The ninth link exceeds the target and is pruned.
        stage.balance.insert(20, PLENTY);
        stage.run_until(60 * SECOND, "it is dropped", |s| !s.drops().is_empty());
    };
    let is_dropped = |stage: &mut Stage| stage.peer_disconnects(20, NOT_USEFUL);
    let other_goodbye = |stage: &mut Stage| stage.peer_disconnects(20, DisconnectReason::NodeTooSlow);
    // How the link ended, the remaining links, and the earliest and latest redial in seconds.
    let cases = [
        ("this node dropped it", drops as fn(&mut Stage), 6, 60, 130),
        ("this node dropped it", drops, 5, 10, 12),
        ("it dropped this node", is_dropped, 6, 60, 130),
        ("it dropped this node", is_dropped, 5, 10, 12),
        ("another goodbye", other_goodbye, 6, 10, 45),
        ("another goodbye", other_goodbye, 5, 10, 12),
    ];
    for (how, end, left, earliest, latest) in cases {
        let mut stage = linked(8);
        stage.dialable_peers.insert(20);
        stage.answers.insert(20, DialResponse::Welcome);
        stage.connect_near([20]);
        end(&mut stage);
        let ended = stage.now;
        for n in left + 1..=8 {
            stage.peer_disconnects(n, DisconnectReason::LeavingMesh);
        }
        stage.run_for(300 * SECOND);
        let dialed = stage.dials_of(20)[0].since(ended);
        let range = Duration::from_secs(earliest)..=Duration::from_secs(latest);
        assert!(range.contains(&dialed), "{how}, {left} left: dialed after {dialed:?}");
    }
}

/// Rule 10: the backoff after a refusal as busy.
#[test]
fn node_below_low_limit_redials_busy_peer_sooner() {
    for (links, earliest, latest) in [(6, 60, 140), (5, 10, 12)] {
        let mut stage = linked(links);
        stage.run_for(10 * SECOND);
        stage.answers.insert(20, DialResponse::Refuse(RefuseReason::NodeBusy));
        stage.resolve([20]);
        stage.run_for(300 * SECOND);
        let dials = stage.dials_of(20);
        let pause = dials[1].since(dials[0]);
        let range = Duration::from_secs(earliest)..=Duration::from_secs(latest);
        assert!(range.contains(&pause), "with {links} links again after {pause:?}");
    }
}

/// Rule 2: in a small mesh, a node waits only ten seconds before it redials a peer that pruned their link.
/// The longer backoffs of rule 10 do not apply.
#[test]
fn small_mesh_redials_pruned_peer_after_ten_seconds() {
    let mut stage = Stage::without_audits(Config::default());
    stage.connect_near(1..=7);
    stage.dialable_peers.insert(20);
    stage.connect_near([20]);
    stage.peer_disconnects(20, NOT_USEFUL);
    stage.run_for(60 * SECOND);
    let dialed = stage.dials_of(20)[0].since(Time::ZERO);
    assert!((10 * SECOND..=11 * SECOND).contains(&dialed), "{dialed:?}");
}

/// Section 3.6, rules 1 and 2.
#[test]
fn pong_reports_spare_and_surplus_links() {
    for (links, spare, surplus) in [(5, 0, 0), (6, 0, 0), (7, 1, 0), (8, 2, 0), (9, 3, 1), (14, 8, 6)] {
        let mut stage = linked(links);
        assert_eq!(stage.ping(1).balance, Some(Balance { spare, surplus }), "{links} links");
    }
    // Below ten members, the target is the maximum number of links.
    let mut config = Config::default();
    (config.neighbors_low, config.neighbors_target) = (2, 3);
    let mut stage = Stage::without_audits(config);
    stage.connect_near(1..=8);
    assert_eq!(stage.ping(1).balance, Some(Balance { spare: 6, surplus: 0 }));
    // Older releases are sent no balance.
    let mut stage = Stage::without_audits(Config::default());
    stage.features = Features::NONE;
    stage.connect_near(1..=8);
    assert_eq!(stage.ping(1), peerchannel_wire::Pong::plain(42));
}

#[test]
fn rtt_is_minimum_of_last_eight_periodic_samples() {
    let mut stage = linked(1);
    let is_ping = |frame: &ControlFrame| matches!(frame, ControlFrame::Ping(_));
    let rtt = |stage: &Stage| stage.node.neighbors().next().unwrap().rtt;
    stage.run_until(400 * SECOND, "eight pings", |s| s.sent(1, is_ping).len() == 8);
    stage.run_for(SECOND);
    let eighth = stage.sent(1, is_ping)[7];
    assert_eq!(rtt(&stage), SECOND / 100);
    stage.rtt.insert(1, SECOND / 5);
    stage.run_for(1200 * SECOND);
    let pings: Vec<Time> = stage.sent(1, is_ping).into_iter().skip(7).collect();
    assert!(eighth < Time::ZERO + 300 * SECOND && pings.len() >= 11, "{pings:?}");
    for pair in pings.windows(2) {
        let pause = pair[1].since(pair[0]);
        assert!((60 * SECOND..100 * SECOND).contains(&pause), "{pause:?}");
    }
    assert_eq!(rtt(&stage), SECOND / 5, "what was measured before the last eight is forgotten");
    stage.rtt.insert(1, SECOND / 20);
    stage.run_for(120 * SECOND);
    assert_eq!(rtt(&stage), SECOND / 20);
    stage.rtt.insert(1, SECOND / 5);
    stage.run_for(300 * SECOND);
    assert_eq!(rtt(&stage), SECOND / 20, "the least counts");
}
