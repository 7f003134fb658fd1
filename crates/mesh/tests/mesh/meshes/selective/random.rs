//! Seeded runs in which members change their subscriptions while links break, the mesh splits and members restart.

use std::collections::{BTreeMap, BTreeSet};

use chacha20::ChaCha8Rng;
use peerchannel_wire::{Features, StreamId};
use rand_core::{Rng as _, SeedableRng as _};

use super::*;

const CHANNELS: [&str; 3] = ["a", "b", "c"];
const STEPS: usize = 300;

/// The members below this index never restart, and publish.
const LASTING: usize = 4;

struct Run {
    world: World,
    rng: ChaCha8Rng,
    /// For each member and subscribed channel, the messages that were published since the subscription began.
    owed: BTreeMap<(usize, &'static str), BTreeSet<(StreamId, u64)>>,
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut run = Self {
            world: World::new(0, &Config::default()),
            rng: ChaCha8Rng::seed_from_u64(seed),
            owed: BTreeMap::new(),
        };
        if seed % 4 == 3 {
            run.world.features = |index| {
                if index == 5 { Features::SUPPORTED & !Features::SELECTION } else { Features::SUPPORTED }
            };
        }
        let count = [6, 9, 16, 30][run.below(4)];
        let tenths_selective = [3, 6, 9][run.below(3)];
        for index in 0..count {
            let is_selective = index != 5 && run.below(10) < tenths_selective;
            let config = if is_selective { selective() } else { Config::default() };
            join(&mut run.world, &config, &[0, index / 2, (index + 1) % count], &[]);
        }
        run
    }

    fn below(&mut self, end: usize) -> usize {
        self.rng.next_u32() as usize % end
    }

    fn step(&mut self) {
        let count = self.world.members.len();
        let (member, other) = (self.below(count), self.below(count));
        let name = CHANNELS[self.below(CHANNELS.len())];
        match self.below(100) {
            0..55 => self.publish(member % LASTING, name),
            55..78 => self.toggle(member, name),
            78..80 => self.world.with(member, |node, now| node.set_interest(now, Interest::Everything)),
            80..88 => self.world.break_link(member, other),
            88..91 => self.split(),
            91..96 => self.world.cut.clear(),
            _ if member >= LASTING => self.restart(member),
            _ => {}
        }
        let pause = [0, 1, 7, 30, 300, 2000][self.below(6)];
        self.world.run_for(Duration::from_millis(pause));
    }

    fn publish(&mut self, index: usize, name: &'static str) {
        let mut published = None;
        self.world.with(index, |node, now| published = node.publish(now, &channel(name), "text".into()).ok());
        let published = published.unwrap();
        for ((reader, subscribed), owed) in &mut self.owed {
            if *subscribed == name && *reader != index {
                owed.insert((published.stream.clone(), published.sequence.get()));
            }
        }
    }

    fn toggle(&mut self, index: usize, name: &'static str) {
        if self.owed.remove(&(index, name)).is_none() {
            self.owed.insert((index, name), BTreeSet::new());
        }
        let names: Vec<_> =
            CHANNELS.into_iter().filter(|name| self.owed.contains_key(&(index, name))).collect();
        self.world.subscribe_only(index, &names);
    }

    /// Splits the mesh into two sides. A third of the members may keep their links to both.
    fn split(&mut self) {
        let kinds = 2 + self.below(2);
        let sides: Vec<_> = (0..self.world.members.len()).map(|_| self.below(kinds)).collect();
        self.world.cut.clear();
        for (a, side_a) in sides.iter().enumerate() {
            for (b, side_b) in sides.iter().enumerate() {
                if side_a + side_b == 1 {
                    self.world.cut.insert((a, b));
                    self.world.break_link(a, b);
                }
            }
        }
    }

    fn restart(&mut self, index: usize) {
        self.world.kill(index, 6 * SECOND);
        self.world.start(index);
        self.owed.retain(|(reader, _), _| *reader != index);
        self.world.subscribe_only(index, &[]);
    }

    /// Returns the messages that a subscription has not received.
    fn missing(&self) -> Vec<String> {
        let mut missing = Vec::new();
        for ((reader, _), owed) in &self.owed {
            let delivered = self.world.members[*reader].delivered.iter();
            let got = delivered.map(|delivery| (delivery.stream.clone(), delivery.sequence.get())).collect();
            let member = &self.world.members[*reader];
            let role = if member.config.selective { "selective" } else { "full" };
            let gaps: Vec<_> =
                member.events.iter().filter(|event| matches!(event, Event::Gap { .. })).collect();
            let describe = |message| format!("{role} member {reader} lacks {message:?}, with gaps {gaps:?}");
            missing.extend(owed.difference(&got).map(describe));
        }
        missing
    }
}

/// `World` checks the order of deliveries. `PEERCHANNEL_SEEDS=FIRST..END` selects other runs.
#[test]
#[expect(clippy::disallowed_methods, reason = "the variable selects further runs of a test")]
#[ignore = "slow"]
fn every_subscription_gets_what_was_published_after_it_began() {
    let seeds: Vec<u64> = match std::env::var("PEERCHANNEL_SEEDS") {
        Ok(range) => {
            let (first, end) = range.split_once("..").unwrap();
            (first.parse().unwrap()..end.parse().unwrap()).collect()
        }
        // In run 58, a complete answer to a selection arrives after the first deliveries.
        Err(_) => (0..8).chain([58]).collect(),
    };
    let mut failures = Vec::new();
    for seed in seeds {
        let mut run = Run::new(seed);
        for _ in 0..STEPS {
            run.step();
        }
        run.world.cut.clear();
        run.world.run_for(120 * SECOND);
        let missing = run.missing();
        if !missing.is_empty() {
            failures.push(format!("seed {seed}: {} missing; {}", missing.len(), missing[0]));
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}
