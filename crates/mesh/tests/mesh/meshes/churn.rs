//! Randomized tests of message delivery while links fail and members join and leave.
//!
//! A failing test prints its seed. `PEERCHANNEL_SEED=n cargo test --test mesh churn -- --include-ignored`
//! replays only that seed.

use std::collections::BTreeMap;
use std::time::Duration;

use chacha20::ChaCha8Rng;
use peerchannel_mesh::{Config, Event};
use rand_core::{Rng as _, SeedableRng as _};

use crate::world::{World, node_id};

const SECOND: Duration = Duration::from_secs(1);

#[allow(clippy::disallowed_methods, reason = "the core takes no environment; its tests may")]
fn seeds(count: u64) -> Vec<u64> {
    match std::env::var("PEERCHANNEL_SEED") {
        Ok(seed) => vec![seed.parse().expect("a number")],
        Err(_) => (0..count).collect(),
    }
}

struct SeededRng(ChaCha8Rng);

impl SeededRng {
    fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.0.next_u64() % bound as u64).expect("below a usize")
    }
}

/// Prints the seed if the run panics.
struct SeedOnPanic(u64);

impl Drop for SeedOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("failing seed {}: PEERCHANNEL_SEED={} replays it", self.0, self.0);
        }
    }
}

/// Links break or drop traffic silently, and queues fill, but no member leaves. Every member must receive
/// every message once and in order, without a gap. `World` checks each delivery.
#[test]
#[ignore = "slow"]
fn random_link_faults_lose_no_messages() {
    for seed in seeds(30) {
        let _seed_on_panic = SeedOnPanic(seed);
        let mut rng = SeededRng(ChaCha8Rng::seed_from_u64(seed));
        let count = 3 + rng.below(12);
        let mut world = World::new(count, &Config::default());
        for index in 0..count {
            world.members[index].bootstrap =
                if index == 0 { vec![] } else { vec![rng.below(index), rng.below(index)] };
            world.start(index);
        }
        world.run_for(10 * SECOND);
        let mut published: BTreeMap<usize, usize> = BTreeMap::new();
        for _ in 0..60 {
            match rng.below(8) {
                0 => {
                    let (a, b) = (rng.below(count), rng.below(count));
                    world.break_link(a, b);
                }
                1 => {
                    // The link drops traffic silently, which is detected a while later.
                    let (a, b) = (rng.below(count), rng.below(count));
                    world.blackhole(a, b);
                    world.run_for(SECOND * u32::try_from(rng.below(4)).expect("small"));
                    world.detect_dead_links();
                }
                2 => {
                    let (a, b) = (rng.below(count), rng.below(count));
                    if world.link_to(a, b).is_some() {
                        world.queue_level(a, b, true);
                        world.run_for(SECOND / 10);
                        if world.link_to(a, b).is_some() {
                            world.queue_level(a, b, false);
                        }
                    }
                }
                _ => {
                    let member = rng.below(count);
                    for _ in 0..=rng.below(5) {
                        let number = published.entry(member).or_default();
                        if world.try_publish(member, &format!("{member} {number}")) {
                            *number += 1;
                        }
                    }
                }
            }
            world.run_for(Duration::from_millis(rng.below(300) as u64));
        }
        world.run_for(60 * SECOND);
        for index in 0..count {
            let mut expected: Vec<String> = published
                .iter()
                .filter(|(member, _)| **member != index)
                .flat_map(|(member, count)| (0..*count).map(move |n| format!("{member} {n}")))
                .collect();
            let mut got = world.texts(index);
            expected.sort();
            got.sort();
            assert_eq!(got, expected, "seed {seed}, node {index} of {count}");
        }
        assert_eq!(world.gaps(), 0, "seed {seed}");
    }
}

/// Nodes crash, leave and restart. The stable members receive every committed message.
#[test]
fn committed_messages_reach_stable_members_in_churn() {
    for seed in seeds(20) {
        let _seed_on_panic = SeedOnPanic(seed);
        let mut rng = SeededRng(ChaCha8Rng::seed_from_u64(1000 + seed));
        let count = 5 + rng.below(6);
        // The first three stay, the others come and go.
        let stay = 3;
        let mut world = World::full(count, &Config::default());
        world.run_for(5 * SECOND);
        let mut published = vec![0usize; stay];
        for _ in 0..30 {
            let member = stay + rng.below(count - stay);
            match rng.below(6) {
                0 if world.members[member].node.is_some() => {
                    let notice = SECOND * u32::try_from(rng.below(9)).expect("small");
                    world.kill(member, notice);
                }
                1 if world.members[member].node.is_some() => {
                    world.with(member, |node, now| node.leave(now));
                    world.run_for(2 * SECOND);
                    world.kill(member, Duration::ZERO);
                }
                2 if world.members[member].node.is_none() => world.start(member),
                _ => {
                    let member = rng.below(stay);
                    if world.try_publish(member, &format!("{member} {}", published[member])) {
                        published[member] += 1;
                    }
                }
            }
            world.run_for(Duration::from_millis(rng.below(1500) as u64));
        }
        world.run_for(40 * SECOND);
        for index in 0..stay {
            for (member, total) in published.iter().enumerate().filter(|(member, _)| *member != index) {
                let got = world.members[index]
                    .delivered
                    .iter()
                    .filter(|d| d.stream.origin == node_id(member))
                    .count();
                assert_eq!(got, *total, "seed {seed}: node {index} from {member}");
            }
            let node = world.members[index].node.as_ref().expect("stays");
            let running = world.members.iter().filter(|m| m.node.is_some()).count();
            let alive = node.members().filter(|m| m.status == peerchannel_wire::MemberStatus::Alive).count();
            assert_eq!(alive, running, "seed {seed}: node {index} knows who is there");
        }
        assert!(!world.saw(0, |e| matches!(e, Event::Gap { .. })), "seed {seed}");
    }
}
