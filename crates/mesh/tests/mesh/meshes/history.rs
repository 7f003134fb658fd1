//! Tests of the message history that a late joiner gets: the last N messages, resuming from a cursor, and
//! messages that are no longer retained.

use std::collections::BTreeMap;
use std::time::Duration;

use peerchannel_mesh::{Config, Event, FilterView, GapReason, History, PastItem, Reader, Verdict};
use peerchannel_wire::{Cursor, Features};

use crate::world::{World, channel};

const SECOND: Duration = Duration::from_secs(1);

/// A subscription as the driver implements it: history first, then the messages delivered since the request.
struct Subscriber {
    member: usize,
    token: u64,
    live_from: usize,
}

impl Subscriber {
    fn new(world: &mut World, member: usize, history: History) -> Self {
        Self::within(world, member, history, 8 << 20)
    }

    fn within(world: &mut World, member: usize, history: History, bytes: usize) -> Self {
        let live_from = world.members[member].delivered.len();
        let mut token = 0;
        world.with(member, |node, now| token = node.history(now, &channel("c"), history, bytes));
        Self { member, token, live_from }
    }

    fn has_history(&self, world: &World) -> bool {
        world.members[self.member].histories.contains_key(&self.token)
    }

    /// Returns the texts that the application read, the number of history items, and the resulting cursor.
    fn read(&self, world: &World) -> (Vec<String>, usize, Cursor) {
        let past = &world.members[self.member].histories[&self.token];
        let mut reader = Reader::new(past.read.clone());
        let mut texts = Vec::new();
        let mut take = |delivery: &peerchannel_mesh::Delivery| {
            let stream = &delivery.stream;
            if reader.read(stream.origin, stream.epoch, delivery.sequence, delivery.published_ms) {
                texts.push(String::from_utf8_lossy(&delivery.payload).into_owned());
            }
        };
        for item in &past.items {
            if let PastItem::Message(delivery) = item {
                take(delivery);
            }
        }
        let history = past.items.len();
        world.members[self.member].delivered[self.live_from..].iter().for_each(take);
        (texts, history, reader.cursor().clone())
    }
}

fn gaps(world: &World, subscriber: &Subscriber) -> Vec<(u64, u64, GapReason)> {
    let past = &world.members[subscriber.member].histories[&subscriber.token];
    let gap = |item: &PastItem| match item {
        PastItem::Gap { first, last, reason, .. } => Some((first.get(), last.get(), *reason)),
        PastItem::Message(_) => None,
    };
    past.items.iter().filter_map(gap).collect()
}

/// Returns a fully connected mesh and one more member that has not started.
fn world(members: usize, config: &Config) -> World {
    let mut world = World::full(members, config);
    world.run_for(3 * SECOND);
    world.add(config, (0..members).collect());
    world
}

#[test]
fn history_continues_into_live_messages_seamlessly() {
    for members in [2, 5] {
        let mut world = world(members, &Config::default());
        let mut published = 0;
        let mut publish = |world: &mut World| {
            published += 1;
            world.publish(published % members, &format!("{} {published}", published % members));
            world.run_for(SECOND / 200);
        };
        (0..100).for_each(|_| publish(&mut world));
        world.start(members);
        let subscriber = Subscriber::new(&mut world, members, History::Last(30));
        for _ in 0..300 {
            publish(&mut world);
        }
        world.run_for(3 * SECOND);
        let (texts, history, _) = subscriber.read(&world);
        assert!((1..=30).contains(&history), "{history} of history");
        assert!(texts.len() >= 300 + 25 && texts.len() < 400, "{} messages", texts.len());
        // Each publisher's last messages arrive in order, with none missing.
        let mut authors: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for (author, number) in texts.iter().filter_map(|text| text.split_once(' ')) {
            authors.entry(author).or_default().push(number.parse().unwrap());
        }
        assert_eq!(authors.len(), members);
        for numbers in authors.values() {
            assert!(numbers.windows(2).all(|pair| pair[1] == pair[0] + members), "{numbers:?}");
            assert!(*numbers.last().unwrap() + members > 400, "{numbers:?}");
        }
        assert_eq!(world.gaps(), 0);
    }
}

#[test]
fn history_returns_last_messages_in_time_order() {
    let mut world = world(3, &Config::default());
    for number in 0..20 {
        world.publish(number % 3, &number.to_string());
        world.run_for(SECOND / 10);
    }
    world.start(3);
    let subscriber = Subscriber::new(&mut world, 3, History::Last(7));
    world.run_until(2 * SECOND, "history", |w| subscriber.has_history(w));
    let last: Vec<String> = (13..20).map(|n| n.to_string()).collect();
    assert_eq!(subscriber.read(&world).0, last);
    // A member that was present throughout sends no request, and gets the same history including its own
    // messages.
    let frames = world.frames();
    let old = Subscriber::new(&mut world, 0, History::Last(7));
    assert!(old.has_history(&world) && world.frames() == frames);
    assert_eq!(old.read(&world).0, last);
    let recent = Subscriber::new(&mut world, 3, History::Since(SECOND * 2));
    world.run_for(2 * SECOND);
    assert!((1..20).contains(&recent.read(&world).0.len()));
}

#[test]
fn history_remains_after_its_publisher_leaves() {
    let mut world = world(3, &Config::default());
    world.publish(2, "remember me");
    world.run_for(SECOND);
    world.with(2, |node, now| node.leave(now));
    world.run_for(600 * SECOND);
    world.start(3);
    let subscriber = Subscriber::new(&mut world, 3, History::Last(10));
    world.run_for(3 * SECOND);
    assert_eq!(subscriber.read(&world).0, ["remember me"]);
    // The receiver retains the history and serves it after the other members have left.
    world.with(0, |node, now| node.leave(now));
    world.with(1, |node, now| node.leave(now));
    world.run_for(3 * SECOND);
    world.add(&Config::default(), vec![3]);
    world.start(4);
    let next = Subscriber::new(&mut world, 4, History::Last(10));
    world.run_for(5 * SECOND);
    assert_eq!(next.read(&world).0, ["remember me"]);
    assert_eq!(world.gaps(), 0);
}

#[test]
fn subscriber_resumes_from_cursor_after_restart() {
    let mut world = world(3, &Config::default());
    let mut number = 0;
    let mut publish = |world: &mut World, count: usize| {
        for _ in 0..count {
            number += 1;
            world.publish(number % 2, &number.to_string());
            world.run_for(SECOND / 100);
        }
    };
    publish(&mut world, 10);
    // A message from just before a join may count as live.
    world.run_for(SECOND);
    world.start(3);
    let mut subscriber = Subscriber::new(&mut world, 3, History::Last(4));
    world.run_for(2 * SECOND);
    let mut all = Vec::new();
    // The subscriber crashes three times, and a new publisher appears during one outage.
    for round in 0..3 {
        publish(&mut world, 20);
        world.run_for(SECOND);
        let (texts, _, cursor) = subscriber.read(&world);
        all.extend(texts);
        world.kill(3, SECOND / 100);
        publish(&mut world, 20);
        if round == 1 {
            world.publish(2, "new here");
        }
        world.run_for(SECOND);
        world.start(3);
        subscriber = Subscriber::new(&mut world, 3, History::From(cursor));
        publish(&mut world, 5);
        world.run_for(3 * SECOND);
        assert_eq!(gaps(&world, &subscriber), []);
    }
    all.extend(subscriber.read(&world).0);
    let fresh = all.iter().filter(|text| *text == "new here").count();
    let mut numbers: Vec<usize> = all.iter().filter_map(|text| text.parse().ok()).collect();
    numbers.sort_unstable();
    assert_eq!(fresh, 1);
    assert!(numbers.into_iter().eq(7..=10 + 3 * 45), "once each, none missing");
}

/// Returns a configuration that retains 64 KiB.
fn small_retention() -> Config {
    let mut config = Config::default();
    (config.retention_bytes, config.max_message) = (1 << 16, 4000);
    (config.publish_window_bytes, config.held_alone_bytes) = (1 << 15, 1 << 15);
    config
}

/// Has member 2 join, subscribe and crash. Returns its cursor.
fn cursor_before_crash(world: &mut World) -> Cursor {
    world.start(2);
    let subscriber = Subscriber::new(world, 2, History::Last(0));
    world.run_for(3 * SECOND);
    let (.., cursor) = subscriber.read(world);
    world.kill(2, SECOND / 100);
    cursor
}

#[test]
fn evicted_messages_are_reported_as_a_gap_even_if_the_cursor_lacks_their_stream() {
    for (member_for, leaves) in [(0, true), (300, true), (300, false), (0, false)] {
        let mut world = world(2, &small_retention());
        world.run_for(member_for * SECOND);
        let cursor = cursor_before_crash(&mut world);
        for _ in 0..40 {
            world.publish(0, &"x".repeat(3500));
            world.run_for(SECOND / 20);
        }
        if leaves {
            world.with(0, |node, now| node.leave(now));
        }
        world.run_for(200 * SECOND);
        world.start(2);
        let subscriber = Subscriber::new(&mut world, 2, History::From(cursor));
        world.run_for(10 * SECOND);
        let came = subscriber.read(&world).0.len() as u64;
        let context = format!("an author since {member_for} s that leaves: {leaves}");
        assert_eq!(gaps(&world, &subscriber), [(1, 40 - came, GapReason::Gone)], "{context}");
    }
}

/// A cursor has a limited size, so it omits its oldest streams if there are too many.
#[test]
fn history_skips_messages_older_than_the_cursor_even_if_it_omits_their_stream() {
    let mut world = world(2, &Config::default());
    world.publish(0, "old");
    world.run_for(300 * SECOND);
    let mut cursor = cursor_before_crash(&mut world);
    cursor.positions.clear();
    world.publish(0, "new");
    world.run_for(SECOND);
    world.start(2);
    let subscriber = Subscriber::new(&mut world, 2, History::From(cursor));
    world.run_for(5 * SECOND);
    assert_eq!((subscriber.read(&world).0, gaps(&world, &subscriber)), (vec!["new".to_owned()], vec![]));
}

/// The per-message overhead counts against the history limit, not only the payload.
#[test]
fn history_reports_a_gap_if_many_small_messages_together_exceed_its_byte_limit() {
    let mut world = world(2, &Config::default());
    let cursor = cursor_before_crash(&mut world);
    for _ in 0..20 {
        for _ in 0..100 {
            world.publish(0, "x");
        }
        world.run_for(SECOND / 10);
    }
    world.start(2);
    let subscriber = Subscriber::within(&mut world, 2, History::From(cursor), 256 * 1000);
    world.run_for(5 * SECOND);
    let came = subscriber.read(&world).0.len() as u64;
    assert!((400..1000).contains(&came), "{came}");
    assert_eq!(gaps(&world, &subscriber), [(1, 2000 - came, GapReason::TooMuch)]);
}

#[test]
fn history_reports_a_gap_if_the_latest_values_together_exceed_its_byte_limit() {
    let mut world = world(2, &Config::default());
    for key in 0..100 {
        world.with(0, |node, now| {
            node.publish_keyed(now, &channel("c"), key.to_string().into(), vec![0; 1000].into()).unwrap();
        });
        world.run_for(SECOND / 50);
    }
    world.start(2);
    let subscriber = Subscriber::within(&mut world, 2, History::Latest, 50_000);
    world.run_for(5 * SECOND);
    let items = &world.members[2].histories[&subscriber.token].items;
    let came = items.iter().filter(|item| matches!(item, PastItem::Message(_))).count() as u64;
    assert!((25..50).contains(&came), "{came}");
    assert_eq!(gaps(&world, &subscriber), [(1, 100 - came, GapReason::TooMuch)]);
}

#[test]
fn subscriber_that_resumes_from_a_cursor_gets_a_gap_for_evicted_messages() {
    let mut world = world(2, &small_retention());
    world.publish(0, "first");
    world.start(2);
    let subscriber = Subscriber::new(&mut world, 2, History::Last(1));
    world.run_for(3 * SECOND);
    let (texts, _, cursor) = subscriber.read(&world);
    assert_eq!(texts, ["first"]);
    world.kill(2, SECOND / 100);
    for _ in 0..40 {
        world.publish(0, &"x".repeat(3500));
        world.run_for(SECOND / 20);
    }
    world.start(2);
    let subscriber = Subscriber::new(&mut world, 2, History::From(cursor));
    world.run_for(5 * SECOND);
    let [(first, last, reason)] = gaps(&world, &subscriber)[..] else { panic!("one gap") };
    assert_eq!((first, reason), (2, GapReason::Gone));
    assert_eq!(subscriber.read(&world).0.len() as u64, 41 - last);
}

#[test]
fn filtered_messages_are_not_served_as_history() {
    let mut world = world(2, &Config::default());
    for node in [0, 1] {
        let bar = |view: &FilterView<'_>| match view.payload.starts_with(b"secret") {
            true => Verdict::Local,
            false => Verdict::LocalAndRemote,
        };
        world.with(node, |node, _| node.set_filter(Some(Box::new(bar))));
    }
    for text in ["one", "secret", "two"] {
        world.publish(0, text);
        world.run_for(SECOND);
    }
    // Without a filter at the publisher, the filter of the serving node decides.
    world.with(0, |node, _| node.set_filter(None));
    world.publish(0, "secret of 0");
    world.run_for(SECOND);
    world.with(0, |node, now| node.leave(now));
    world.run_for(SECOND);
    world.start(2);
    let subscriber = Subscriber::new(&mut world, 2, History::Last(10));
    world.run_for(5 * SECOND);
    assert_eq!(subscriber.read(&world).0, ["one", "two"]);
}

#[test]
fn node_fetches_history_from_another_neighbor_if_one_is_legacy_or_crashes() {
    for old in [0, 1, 2] {
        let mut world = world(3, &Config::default());
        world.features = match old {
            0 => |node| if node == 0 { Features::NONE } else { Features::SUPPORTED },
            1 => |node| if node < 2 { Features::NONE } else { Features::SUPPORTED },
            _ => |_| Features::NONE,
        };
        for number in 0..200 {
            world.publish(0, &format!("{number} {}", "x".repeat(10_000)));
            world.run_for(SECOND / 100);
        }
        world.start(3);
        let subscriber = Subscriber::new(&mut world, 3, History::Last(150));
        if old == 0 {
            // Crash a neighbor in the middle of the transfer.
            world.run_until(SECOND, "linked", |w| w.linked(3, 1) && w.linked(3, 2));
            world.run_for(Duration::from_millis(25));
            world.kill(1, SECOND / 100);
        }
        world.run_for(20 * SECOND);
        let (texts, _, _) = subscriber.read(&world);
        assert_eq!(texts.len(), if old == 2 { 0 } else { 150 }, "{old}");
        assert!(!world.saw(3, |event| matches!(event, Event::Misbehaved { .. })));
    }
}

#[test]
fn late_joiner_gets_latest_value_of_each_key() {
    // Retention is small, so all messages other than the latest values are evicted.
    let mut config = Config::default();
    (config.max_message, config.retention_bytes) = (10_000, 131_072);
    (config.publish_window_bytes, config.held_alone_bytes) = (32_768, 32_768);
    let mut world = world(5, &config);
    let set = |world: &mut World, member: usize, key: &'static str, value: &'static str| {
        world.with(member, |node, now| {
            node.publish_keyed(now, &channel("c"), key.into(), value.into()).unwrap();
        });
        world.run_for(SECOND / 10);
    };
    for (member, key, value) in
        [(1, "a", "1"), (2, "b", "1"), (1, "a", "2"), (3, "gone", "x"), (1, "gone", ""), (4, "", "no key")]
    {
        set(&mut world, member, key, value);
    }
    for _ in 0..100 {
        world.publish(0, &"x".repeat(5000));
        world.run_for(SECOND / 50);
    }
    world.with(2, |node, now| node.leave(now));
    world.run_for(5 * SECOND);
    world.start(5);
    let subscriber = Subscriber::new(&mut world, 5, History::Latest);
    world.run_until(3 * SECOND, "values", |world| subscriber.has_history(world));
    let value = |item: &PastItem| match item {
        PastItem::Message(of) => (of.key.clone(), String::from_utf8_lossy(&of.payload).into_owned()),
        PastItem::Gap { .. } => panic!("{item:?}"),
    };
    let values: Vec<_> = world.members[5].histories[&subscriber.token].items.iter().map(value).collect();
    assert_eq!(values, [("b".into(), "1".into()), ("a".into(), "2".into())]);
    set(&mut world, 3, "b", "2");
    world.run_for(SECOND);
    let live = &world.members[5].delivered[subscriber.live_from..];
    assert_eq!(live.iter().map(|of| of.key.clone()).collect::<Vec<_>>(), ["b"]);
    assert_eq!(world.gaps(), 0);
}

#[test]
fn each_joiner_gets_the_latest_values_from_the_member_that_joined_before_it() {
    let mut world = world(1, &Config::default());
    world.with(0, |node, now| {
        for key in 0..500 {
            node.publish_keyed(now, &channel("c"), key.to_string().into(), "x".into()).unwrap();
        }
    });
    // The first joiner receives the held messages. Each later one gets the values from its predecessor.
    for member in 1..=3 {
        world.add(&Config::default(), vec![member]);
        world.start(member);
        world.run_for(5 * SECOND);
        for from in ["its neighbor", "itself"] {
            let subscriber = Subscriber::new(&mut world, member, History::Latest);
            world.run_until(5 * SECOND, "values", |world| subscriber.has_history(world));
            let items = &world.members[member].histories[&subscriber.token].items;
            let values = items.iter().filter(|item| matches!(item, PastItem::Message(_))).count();
            assert_eq!((values, items.len()), (500, 500), "member {member}, from {from}");
            if from != "itself" {
                world.with(member - 1, |node, now| node.leave(now));
                world.run_for(5 * SECOND);
            }
        }
    }
}
