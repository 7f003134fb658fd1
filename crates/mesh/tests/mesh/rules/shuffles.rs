//! Tests of the subnet diversity of far links, and of the contents of shuffles (docs/protocol.md sections 3.5
//! and 3.8).

use std::collections::BTreeSet;
use std::time::Duration;

use peerchannel_mesh::Config;
use peerchannel_wire::{ControlFrame, DisconnectReason, NodeAddress, Shuffle, ShuffledNode};

use crate::stage::{Action, DialResponse, SECOND, Stage, id, number};

const MINUTE: Duration = Duration::from_secs(60);

fn linked(seed: u8, count: u16) -> Stage {
    let mut config = Config::default();
    config.audit_interval = 86_400 * SECOND;
    let mut stage = Stage::seeded(&config, seed);
    stage.link_in_forty(count);
    stage
}

/// Section 3.5, rule 5: the limit on far links per subnet also applies to far links that are dialed in
/// parallel.
#[test]
fn parallel_far_dials_respect_the_subnet_limit() {
    let mut wrong = Vec::new();
    for seed in 0..20 {
        let in_subnet = |n: u16| n < 30;
        let mut stage = linked(seed, 8);
        stage.run_for(MINUTE);
        for n in 20..40u16 {
            let [_, host] = n.to_be_bytes();
            let address = if in_subnet(n) { [8, 8, 7, host] } else { [8, host, 7, 1] };
            stage.at.insert(n, (address, 5000).into());
            stage.answers.insert(n, DialResponse::Welcome);
        }
        for n in 1..=8 {
            stage.peer_disconnects(n, DisconnectReason::LeavingMesh);
        }
        stage.resolve(20..40);
        stage.run_for(SECOND);
        let own = stage.outbound_far();
        let subnet_links = own.iter().filter(|n| in_subnet(**n)).count();
        if subnet_links > 2 {
            wrong.push((seed, own));
        }
    }
    assert_eq!(wrong, [], "(seed, far links of its own)");
}

fn sent(stage: &Stage) -> Vec<(u16, Vec<ShuffledNode>)> {
    let sent = stage.log.iter().filter_map(|(_, n, action)| match action {
        Action::Send(ControlFrame::Shuffle(shuffle)) => Some((*n, shuffle.nodes().to_vec())),
        _ => None,
    });
    sent.collect()
}

fn shuffling_node() -> Stage {
    let mut stage = linked(1, 2);
    stage.answers.extend((20..24).map(|n| (n, DialResponse::Welcome)));
    stage.resolve(20..24);
    stage.run_for(30 * SECOND);
    stage.connect_near(3..=8);
    stage
}

/// Section 3.8, rule 4: a shuffle lists two neighbors and three candidates, none of which is its recipient.
#[test]
fn shuffle_omits_duplicates_and_its_recipient() {
    let mut stage = shuffling_node();
    stage.run_for(5 * MINUTE);
    let sent = sent(&stage);
    let twice = sent.iter().filter(|(_, nodes)| {
        let ids: BTreeSet<_> = nodes.iter().map(|node| node.address.node()).collect();
        ids.len() < nodes.len()
    });
    let receiver =
        sent.iter().filter(|(to, nodes)| nodes.iter().any(|node| number(node.address.node()) == *to));
    assert_eq!((twice.count(), receiver.count()), (0, 0), "of {} shuffles", sent.len());
}

/// `ShuffledNode::age_s` is the number of seconds since the node was last known to be alive.
#[test]
fn reshared_shuffle_entry_keeps_its_age() {
    let mut stage = shuffling_node();
    let address = NodeAddress::new(id(50), [stage.address(50)]).unwrap();
    let entry = ShuffledNode { address, coordinate: None, age_s: 500 };
    let link = stage.link(1);
    stage.control(link, ControlFrame::Shuffle(Shuffle::new(0, vec![entry])));
    stage.run_for(9 * MINUTE);
    let ages: Vec<u32> = sent(&stage)
        .into_iter()
        .flat_map(|(_, nodes)| nodes)
        .filter(|node| node.address.node() == id(50))
        .map(|node| node.age_s)
        .collect();
    assert!(ages.iter().all(|age| (500..600).contains(age)), "{ages:?}");
}
