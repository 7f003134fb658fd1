//! Seeded runs of every feature at once, with pinned [transcript hashes](crate::transcript).
//!
//! A commit that only restructures code leaves the hashes alone. One that changes behavior updates
//! them from the failure message and says why.
//!
//! To cover all core integration tests, record the hashes at both commits and compare the sorted files:
//!
//! ```text
//! PEERCHANNEL_TRANSCRIPTS=$PWD/before.txt cargo test --workspace --test mesh -- --include-ignored --skip effort
//! ```

use std::time::Duration;

use bytes::Bytes;
use chacha20::ChaCha8Rng;
use peerchannel_mesh::{Config, DeliveryLane, Event, History, Node, Past, PastItem, Role};
use peerchannel_wire::{Features, MemberName};
use rand_core::{Rng as _, SeedableRng as _};

use crate::world::{World, channel, node_id};

const STEPS: usize = 400;

/// The pinned runs, each as (seed, number of nodes, expected transcript hash).
const PINNED: [(u64, usize, u64); 4] = [
    (1, 5, 0x9b0f_2a47_9a0e_d0b8),
    (2, 14, 0x7105_bccd_57f2_ee5c),
    (3, 20, 0x5b66_b8a5_e2fb_b596),
    (4, 32, 0x370c_b486_3e10_6835),
];

#[test]
#[ignore = "slow"]
fn transcripts_of_seeded_runs_are_as_pinned() {
    let found = PINNED.map(|(seed, nodes, _)| (seed, nodes, run(seed, nodes)));
    let table = found.map(|(seed, nodes, hash)| format!("({seed}, {nodes}, {hash:#018x})")).join(", ");
    assert!(found == PINNED, "behavior changed; if that is intended, pin [{table}]");
}

#[test]
fn transcript_depends_on_payload_and_recipient() {
    let hash = |to: usize, text: &'static str| {
        let mut world = World::full(3, &Config::default());
        world.run_for(Duration::from_secs(5));
        world.with(0, |node, now| _ = node.send_direct(now, node_id(to), text.into()).unwrap());
        world.transcript.value()
    };
    assert_eq!(hash(1, "a"), hash(1, "a"));
    assert_ne!(hash(1, "a"), hash(1, "b"));
    assert_ne!(hash(1, "a"), hash(2, "a"));
}

/// Runs one seeded scenario and returns its transcript hash. Odd seeds use certificates. From seed 3 on,
/// every fifth node supports no optional feature.
fn run(seed: u64, nodes: usize) -> u64 {
    let config = Config::default();
    let mut world = World::new(0, &config);
    world.certified = seed % 2 == 1;
    if seed >= 3 {
        world.features = |index| if index % 5 == 4 { Features::NONE } else { Features::SUPPORTED };
    }
    for index in 0..nodes {
        world.add(&config, (0..3).filter(|other| *other != index).collect());
    }
    (0..nodes).for_each(|index| world.start(index));
    world.run_for(Duration::from_secs(10));

    let mut script = Script { world, rng: ChaCha8Rng::seed_from_u64(seed), resumed_bursts: 0 };
    for _ in 0..STEPS {
        script.step();
    }
    script.world.run_for(Duration::from_secs(60));
    script.assert_coverage();
    script.world.transcript.value()
}

struct Script {
    world: World,
    rng: ChaCha8Rng,
    /// Number of times that `send_waiting` produced output.
    resumed_bursts: usize,
}

impl Script {
    fn step(&mut self) {
        let count = self.world.members.len();
        let (index, other) = (self.below(count), self.below(count));
        let member = &self.world.members[index];
        if member.node.is_none() || member.events.last() == Some(&Event::Left) {
            self.world.kill(index, Duration::from_secs(1));
            self.world.start(index);
        } else if self.below(8) == 0 {
            self.disturb(index, other);
        } else {
            self.use_api(index, other);
        }
        let pause = self.below(400) as u64;
        self.world.run_for(Duration::from_millis(pause));
    }

    fn use_api(&mut self, index: usize, other: usize) {
        let (action, number) = (self.below(14), self.below(4));
        let name = channel(["a", "b"][number % 2]);
        let (key, text) = (Bytes::from(format!("k{number}")), Bytes::from(format!("{}", self.below(9999))));
        let second = Duration::from_secs(1);
        self.world.with(index, |node, now| match action {
            0..=2 => _ = node.publish(now, &name, text),
            3 | 4 => _ = node.publish_keyed(now, &name, key, text),
            5 => _ = node.publish_local(now, &name, text, 2),
            6 => _ = node.publish_volatile(now, &name, key, text, second),
            7 => _ = node.send_direct(now, node_id(other), text),
            8 => _ = node.history(now, &name, History::Last(5), 1 << 20),
            9 => _ = node.history(now, &name, History::Latest, 1 << 20),
            10 => {
                if let Ok(published) = node.publish(now, &name, text) {
                    node.count_members_with(now, &name, published.sequence, second * 5).unwrap();
                }
            }
            11 if number == 0 => _ = node.publish(now, &name, vec![7; 300_000].into()),
            12 if number == 0 => (0..30).for_each(|_| _ = node.publish(now, &name, vec![1; 10_000].into())),
            _ => node.set_name(now, MemberName::new(&format!("m{number}")).unwrap()),
        });
        if action == 13 && number == 0 {
            self.burst(index);
        }
    }

    /// Publishes on several channels before any output is polled, so that batches have to wait.
    fn burst(&mut self, index: usize) {
        self.world.with(index, |node, now| {
            for name in 0..16 {
                _ = node.publish(now, &channel(&format!("burst{name}")), vec![2; 15_000].into());
            }
        });
        let mut resumed = true;
        while resumed {
            self.world.with(index, |node, now| resumed = node.send_waiting(now));
            self.resumed_bursts += usize::from(resumed);
        }
    }

    fn disturb(&mut self, index: usize, other: usize) {
        match self.below(8) {
            0 | 1 => {
                self.world.banning.insert(index);
                self.world.with(index, |node, now| _ = node.ban(now, node_id(other), Duration::from_secs(5)));
            }
            2 => self.world.break_link(index, other),
            // The first three nodes stay up, because resolvers return them.
            3 if index >= 3 => self.world.kill(index, Duration::from_secs(2)),
            4 if index >= 3 => self.world.with(index, Node::leave),
            5 => {
                self.world.with(index, Node::suspend);
                self.world.run_for(Duration::from_secs(2));
                self.world.with(index, Node::resume);
            }
            6 => self.world.with(index, |node, now| node.set_role(now, Role::Auto)),
            _ => self.world.subscribe_only(index, &["a"]),
        }
    }

    /// Asserts that the run exercised each feature, since the hash covers only what ran.
    fn assert_coverage(&self) {
        let members = &self.world.members;
        let saw = |what: fn(&Event) -> bool| members.iter().flat_map(|member| &member.events).any(what);
        let delivered = || members.iter().flat_map(|member| &member.delivered);
        let has_key = |past: &Past| {
            past.items.iter().any(|item| matches!(item, PastItem::Message(value) if !value.key.is_empty()))
        };
        assert!(members.iter().flat_map(|member| member.histories.values()).any(has_key), "keyed history");
        assert!(saw(|event| matches!(event, Event::Direct { .. })), "direct messages");
        assert!(saw(|event| matches!(event, Event::Reached { .. })), "receipts");
        assert!(saw(|event| format!("{event:?}").contains("Dropped(Banned)")), "bans");
        assert!(delivered().any(|delivery| delivery.payload.len() == 300_000), "chunked messages");
        assert!(delivered().any(|delivery| delivery.lane == DeliveryLane::Volatile), "volatile messages");
        assert!(self.resumed_bursts > 0, "send_waiting");
    }

    fn below(&mut self, bound: usize) -> usize {
        self.rng.next_u32() as usize % bound
    }
}
