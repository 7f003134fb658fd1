//! Tests of how one node detects and heals partitions (docs/protocol.md section 3.11).

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use peerchannel_mesh::{Input, Output};
use peerchannel_wire::{DisconnectReason, LinkKind, MemberFacts, MemberStatus, RefuseReason, Signature};

use crate::stage::forty::no_audits;
use crate::stage::{SECOND, Stage, id};

const MINUTE: Duration = Duration::from_secs(60);

/// Returns a node at its limit of twelve neighbors in a mesh of fifty.
fn full() -> Stage {
    let mut config = no_audits();
    config.dialable_high = 12;
    let mut stage = Stage::new(&config);
    stage.connect_near([1]);
    stage.report_alive(1, 101..140);
    stage.connect_near(2..=10);
    for n in [11, 12] {
        stage.peer_connects(n, |connect| connect.urgent = true);
    }
    assert_eq!(stage.neighbors().len(), 12);
    stage
}

/// Has peer `n` open a healing link.
fn open_healing_link(stage: &mut Stage, n: u16) {
    stage.peer_connects(n, |connect| (connect.healing, connect.kind) = (true, LinkKind::Far));
}

/// Clears the log, and returns the peers that were dialed in it.
fn dialed(stage: &mut Stage) -> BTreeSet<u16> {
    let dialed = stage.dials().into_iter().map(|(_, n)| n).collect();
    stage.log.clear();
    dialed
}

/// Section 3.11: a member record may list more than four addresses, but the node dials only four of them.
#[test]
fn dial_of_past_member_uses_at_most_four_addresses() {
    let mut stage = Stage::new(&no_audits());
    stage.connect_near([1]);
    stage.report_alive(1, 101..140);
    let addresses: Vec<SocketAddr> = (1..=6).map(|port| ([127, 0, 0, 1], port).into()).collect();
    let facts = stage.record(20, 1).facts().clone();
    let record = MemberFacts { addresses: addresses.clone(), ..facts }.unsigned();
    stage.peer_connects(20, |connect| connect.member = record.sign(Signature::from_bytes([7; 64])));
    stage.peer_disconnects(20, DisconnectReason::NodeTooSlow);
    stage.report(1, [20], MemberStatus::Failed);
    // `Stage` does not log dialed addresses, so poll the node directly.
    let dialed = (0..1000).find_map(|_| {
        stage.node.handle(stage.node.poll_timeout().unwrap(), Input::Timeout);
        std::iter::from_fn(|| stage.node.poll_output()).find_map(|output| match output {
            Output::Dial { candidate, .. } => Some(candidate),
            _ => None,
        })
    });
    let dialed = dialed.unwrap();
    assert_eq!((dialed.node, &dialed.addresses[..]), (Some(id(20)), &addresses[..4]));
}

/// Section 3.11: in a large mesh, a node redials only the past members within its sampled member table. Other
/// nodes dial the rest.
#[test]
fn online_node_redials_only_members_in_its_sample() {
    let mut config = no_audits();
    config.members_max = 16;
    let mut stage = Stage::new(&config);
    let past = 20..32;
    stage.dialable_peers.extend(past.clone());
    stage.connect_near([1]);
    stage.report_alive(1, past.clone());
    stage.run_for(SECOND);
    stage.report(1, past.clone(), MemberStatus::Failed);
    assert!(stage.node.members_complete());
    stage.report_alive(1, 101..141);
    let sampled: BTreeSet<u16> = past.clone().filter(|n| stage.node.member(id(*n)).is_some()).collect();
    assert!((2..=10).contains(&sampled.len()), "{sampled:?}");
    dialed(&mut stage);
    stage.run_for(10 * MINUTE);
    assert_eq!(dialed(&mut stage), sampled);
    stage.peer_disconnects(1, DisconnectReason::LeavingMesh);
    stage.run_for(10 * MINUTE);
    assert_eq!(dialed(&mut stage), past.collect());
}

/// Section 3.11: a partition is suspected when a quarter of the links or of the members are lost.
#[test]
fn node_queries_resolvers_immediately_when_it_suspects_a_partition() {
    type Loss = fn(&mut Stage);
    let cases: [(&str, Loss, Loss); 2] = [
        ("links", |stage| stage.lose_link(7), |stage| stage.lose_link(8)),
        (
            "members",
            |stage| stage.report(1, 101..112, MemberStatus::Failed),
            |stage| stage.report(1, [112], MemberStatus::Failed),
        ),
    ];
    for (what, less, a_quarter) in cases {
        let mut stage = Stage::new(&no_audits());
        stage.link_in_forty(8);
        stage.run_for(30 * MINUTE);
        less(&mut stage);
        assert_ne!(stage.resolved.last(), Some(&stage.now), "{what}");
        a_quarter(&mut stage);
        assert_eq!(stage.resolved.last(), Some(&stage.now), "{what}");
    }
}

/// Section 3.11: a node limits the links that it dials to heal a partition, because too many of them would
/// displace its neighbors.
#[test]
fn node_stops_dialing_healing_links_when_it_is_four_links_above_its_limit() {
    for (above, dials) in [(3, true), (4, false)] {
        let mut stage = full();
        stage.dialable_peers.extend(20..30);
        stage.report_alive(1, 20..30);
        // Enough members fail that a partition is suspected, and one is dialed every two seconds.
        stage.report(1, (20..30).chain(101..120), MemberStatus::Failed);
        for n in 41..41 + above {
            open_healing_link(&mut stage, n);
        }
        assert_eq!(stage.neighbors().len(), 12 + usize::from(above));
        stage.run_for(SECOND);
        dialed(&mut stage);
        stage.run_for(25 * SECOND);
        assert_eq!(!dialed(&mut stage).is_empty(), dials, "{above} above");
    }
}

/// Section 3.11: the node ignores the `healing` flag of a member that it lists as alive, because no partition
/// can have separated the two.
#[test]
fn node_at_its_neighbor_limit_refuses_a_healing_link_from_a_member_listed_as_alive() {
    let mut stage = full();
    stage.report(1, [102], MemberStatus::Failed);
    for (n, taken) in [(101, false), (102, true), (50, true)] {
        open_healing_link(&mut stage, n);
        assert_eq!(stage.is_neighbor(n), taken, "{n}");
    }
    assert_eq!(stage.refusals(), [(101, RefuseReason::NodeBusy)]);
}
