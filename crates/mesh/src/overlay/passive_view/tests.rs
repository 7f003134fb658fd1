//! Tests of the passive view's eviction, candidate selection and dial backoff.

use super::*;

fn node(n: u8) -> NodeId {
    NodeId::from_bytes([n; 32])
}

fn candidate(n: u8) -> Candidate {
    Candidate { node: Some(node(n)), addresses: vec![([127, 0, 0, 1], u16::from(n) + 1).into()] }
}

fn key(n: u8) -> CandidateKey {
    CandidateKey::Node(node(n))
}

#[test]
fn new_address_resets_the_backoff_after_a_failed_dial() {
    let mut rng = Rng::fork([0; 32], 0);
    let mut candidates = PassiveView::new(8, 8);
    candidates.add(candidate(1), Source::Referral, Time::ZERO, &mut rng);
    let key = candidates.eligible(9, Time::ZERO, &mut rng, |_| false)[0];
    candidates.dial(key, DialId(1), Time::ZERO);
    assert!(candidates.eligible(9, Time::ZERO, &mut rng, |_| false).is_empty(), "being dialed");
    candidates.failed(key, None, false, Time::ZERO, &mut rng);
    let next = candidates.next_try(|_| false).unwrap();
    assert!(next > Time::ZERO && next < Time::ZERO + Duration::from_secs(1), "{next:?}");
    let moved = Candidate { addresses: vec![([127, 0, 0, 1], 99).into()], ..candidate(1) };
    candidates.add(moved, Source::Referral, Time::ZERO, &mut rng);
    assert_eq!(candidates.eligible(9, Time::ZERO, &mut rng, |_| false), [key]);
}

#[test]
fn referral_adds_addresses_but_does_not_replace_those_from_a_resolver() {
    let mut rng = Rng::fork([0; 32], 0);
    let mut candidates = PassiveView::new(8, 8);
    let (a, b, c) = (([127, 0, 0, 1], 1).into(), ([127, 0, 0, 1], 2).into(), ([127, 0, 0, 1], 3).into());
    let mut add = |addresses: Vec<SocketAddr>, source| {
        let candidate = Candidate { node: Some(node(1)), addresses };
        candidates.add(candidate, source, Time::ZERO, &mut rng);
        (candidates.table[&CandidateKey::Node(node(1))].addresses.clone(), candidates.table.len())
    };
    assert_eq!(add(vec![a, b], Source::Resolver).0, [a, b]);
    assert_eq!(add(vec![b, a], Source::Referral).0, [a, b]);
    assert_eq!(add(vec![c], Source::Referral), (vec![a, b, c], 1));
    assert_eq!(add(vec![c, a, ([127, 0, 0, 1], 4).into()], Source::Resolver).0[0], c);
}

#[test]
fn last_working_address_is_kept_when_the_address_list_is_truncated() {
    let mut rng = Rng::fork([0; 32], 0);
    let mut candidates = PassiveView::new(8, 8);
    let many = |from: u16| (from..from + 1000).map(|port| ([127, 0, 0, 1], port).into());
    let named = |from| Candidate { node: Some(node(1)), addresses: many(from).collect() };
    for source in [Source::Referral, Source::Resolver, Source::Anchor] {
        candidates.add(named(1), source, Time::ZERO, &mut rng);
        assert_eq!(candidates.table[&key(1)].addresses, many(1).take(16).collect::<Vec<_>>());
    }
    let good = ([127, 0, 0, 1], 5).into();
    candidates.succeeded(key(1), node(1), good, Time::ZERO);
    candidates.add(named(2000), Source::Resolver, Time::ZERO, &mut rng);
    let kept = &candidates.table[&key(1)].addresses;
    assert_eq!((kept.len(), kept[0], kept[15]), (16, ([127, 0, 0, 1], 2000).into(), good));
    // An address that worked stays first while it is still listed.
    candidates.add(named(3), Source::Resolver, Time::ZERO, &mut rng);
    assert_eq!(candidates.table[&key(1)].addresses[0], good);
}

#[test]
fn view_stays_bounded_even_if_every_entry_is_protected_from_eviction() {
    let mut rng = Rng::fork([0; 32], 0);
    let mut candidates = PassiveView::new(64, 8);
    for n in 1..=8 {
        candidates.add(candidate(n), Source::Resolver, Time::ZERO, &mut rng);
        candidates.succeeded(key(n), node(n), ([127, 0, 0, 1], 1).into(), Time::ZERO);
    }
    for n in 20..40 {
        candidates.add(candidate(n), Source::Resolver, Time::ZERO, &mut rng);
        assert_eq!(candidates.table.len(), 8);
    }
    let keys: Vec<CandidateKey> = candidates.table.keys().copied().collect();
    for (key, dial) in keys.iter().zip(1..) {
        candidates.dial(*key, DialId(dial), Time::ZERO);
    }
    candidates.add(candidate(50), Source::Resolver, Time::ZERO, &mut rng);
    assert_eq!(candidates.table.keys().copied().collect::<Vec<_>>(), keys);
}

#[test]
fn failed_dials_remove_a_referral_but_not_a_candidate_from_a_resolver() {
    let mut rng = Rng::fork([0; 32], 0);
    let mut candidates = PassiveView::new(8, 8);
    candidates.add(candidate(1), Source::Referral, Time::ZERO, &mut rng);
    candidates.add(candidate(2), Source::Resolver, Time::ZERO, &mut rng);
    for _ in 0..=FAILURES_MAX {
        for n in [1, 2] {
            candidates.failed(key(n), None, false, Time::ZERO, &mut rng);
        }
    }
    assert_eq!(candidates.table.keys().copied().collect::<Vec<_>>(), [key(2)]);
    candidates.hurry(Time::ZERO);
    assert!(candidates.next_try(|_| false).unwrap() <= Time::ZERO + BACKOFF_ISOLATED_MIN);
}

#[test]
fn full_view_ignores_referrals_to_an_unreachable_node_for_a_while() {
    let mut rng = Rng::fork([0; 32], 0);
    let mut candidates = PassiveView::new(8, 8);
    for n in 1..=8 {
        candidates.add(candidate(n), Source::Referral, Time::ZERO, &mut rng);
    }
    candidates.succeeded(key(2), node(2), ([127, 0, 0, 1], 3).into(), Time::ZERO);
    assert!(!candidates.failed(key(2), None, false, Time::ZERO, &mut rng), "it worked once");
    assert!(candidates.failed(key(1), None, false, Time::ZERO, &mut rng), "given up");
    candidates.add(candidate(1), Source::Referral, Time::ZERO, &mut rng);
    assert!(!candidates.table.contains_key(&key(1)), "hearsay does not bring it back");
    assert!(!candidates.may_dial(node(1), Time::ZERO));
    let later = Time::ZERO + SHUNNED_FOR;
    candidates.add(candidate(1), Source::Referral, later, &mut rng);
    assert!(candidates.table.contains_key(&key(1)));
    candidates.shun(node(9), later);
    candidates.forgive(node(9));
    assert!(candidates.may_dial(node(9), later), "it moved");
}

#[test]
fn full_view_evicts_the_entry_with_most_failures() {
    let mut rng = Rng::fork([0; 32], 0);
    let mut candidates = PassiveView::new(8, 8);
    for n in 1..=8 {
        candidates.add(candidate(n), Source::Resolver, Time::ZERO, &mut rng);
    }
    candidates.failed(key(3), None, false, Time::ZERO, &mut rng);
    candidates.add(candidate(9), Source::Resolver, Time::ZERO, &mut rng);
    assert_eq!(candidates.table.len(), 8);
    assert!(!candidates.table.contains_key(&key(3)));
    for n in 10..60 {
        candidates.add(candidate(n), Source::Referral, Time::ZERO, &mut rng);
    }
    assert_eq!((candidates.table.len(), candidates.referrals), (16, 8), "each kind has its room");
}

#[test]
fn flood_of_referrals_does_not_evict_previously_linked_candidates() {
    let mut rng = Rng::fork([0; 32], 0);
    let mut candidates = PassiveView::new(16, 16);
    for n in 1..=16 {
        candidates.add(candidate(n), Source::Referral, Time::ZERO, &mut rng);
    }
    for n in 1..=6 {
        candidates.succeeded(key(n), node(n), ([127, 0, 0, 1], 1).into(), Time::ZERO);
    }
    for n in 20..220 {
        candidates.add(candidate(n), Source::Referral, Time::ZERO, &mut rng);
    }
    assert_eq!(candidates.table.len(), 16);
    assert!((1..=6).all(|n| candidates.table.contains_key(&key(n))));
}

#[test]
fn anchor_is_dialed_first_and_at_its_last_working_address() {
    let mut rng = Rng::fork([0; 32], 0);
    let mut candidates = PassiveView::new(16, 16);
    for n in 1..=8 {
        candidates.add(candidate(n), Source::Resolver, Time::ZERO, &mut rng);
    }
    let (old, good) = (([127, 0, 0, 1], 70).into(), ([127, 0, 0, 1], 71).into());
    let anchor = Candidate { node: Some(node(9)), addresses: vec![old, good] };
    candidates.add(anchor, Source::Anchor, Time::ZERO, &mut rng);
    assert_eq!(candidates.eligible(2, Time::ZERO, &mut rng, |_| false)[0], key(9));
    candidates.succeeded(key(9), node(9), good, Time::ZERO);
    assert_eq!(candidates.table[&key(9)].addresses[0], good);
}

#[test]
fn measured_rtt_overrides_the_predicted_rtt_when_choosing_the_nearest_candidate() {
    let mut rng = Rng::fork([0; 32], 0);
    let mut candidates = PassiveView::new(16, 16);
    let at = |x| Coordinate::new(x, 0, 100, 10);
    let mut place = Vivaldi::default();
    for _ in 0..200 {
        place.settle(&[(at(0), Duration::from_micros(300))], &mut rng);
    }
    for (n, x) in [(1, 90_000), (2, 20_000), (3, 50_000)] {
        candidates.add(candidate(n), Source::Referral, Time::ZERO, &mut rng);
        candidates.vouch(node(n), Some(at(x)), Duration::ZERO, Time::ZERO);
    }
    candidates.add(candidate(4), Source::Referral, Time::ZERO, &mut rng);
    let nearest =
        |candidates: &PassiveView| candidates.nearest(Time::ZERO, &place, |_| false).map(|(key, _)| key);
    assert_eq!(nearest(&candidates), Some(key(2)));
    candidates.succeeded(key(2), node(2), ([127, 0, 0, 1], 3).into(), Time::ZERO);
    candidates.note_measured(node(2), Duration::from_millis(70));
    assert_eq!(nearest(&candidates), Some(key(3)), "what was measured counts");
}

#[test]
fn unanswered_dial_is_no_longer_expected_to_succeed_after_a_delay() {
    let mut rng = Rng::fork([0; 32], 0);
    let mut candidates = PassiveView::new(8, 8);
    candidates.add(candidate(1), Source::Referral, Time::ZERO, &mut rng);
    candidates.dial(key(1), DialId(1), Time::ZERO);
    assert_eq!((candidates.promising(Time::ZERO), candidates.dialing()), (1, 1));
    let later = candidates.next_hedge(Time::ZERO).unwrap();
    assert_eq!((candidates.promising(later), candidates.dialing()), (0, 1));
    assert_eq!(candidates.next_hedge(later), None);
}

#[test]
fn referral_confirmed_by_a_resolver_counts_against_the_resolver_limit() {
    let mut rng = Rng::fork([0; 32], 0);
    let mut candidates = PassiveView::new(8, 2);
    for n in 1..=4 {
        candidates.add(candidate(n), Source::Referral, Time::ZERO, &mut rng);
    }
    for n in 1..=4 {
        candidates.add(candidate(n), Source::Resolver, Time::ZERO, &mut rng);
        candidates.check();
    }
    assert_eq!(candidates.table.len(), 2, "two of four that were heard of and then named");
}

/// Models a resolver that returns a thousand nodes, a few at a time.
#[test]
fn new_candidates_do_not_starve_older_ones() {
    let mut rng = Rng::fork([0; 32], 0);
    let mut candidates = PassiveView::new(8, 64);
    candidates.add(candidate(1), Source::Resolver, Time::ZERO, &mut rng);
    for round in 0..8 {
        let now = Time::ZERO + Duration::from_secs(round);
        for n in 0..4 {
            candidates.add(candidate(2 + 4 * round as u8 + n), Source::Resolver, now, &mut rng);
        }
        let Some(next) = candidates.longest_waiting(now, &mut rng, |_| false) else { continue };
        candidates.dial(next, DialId(round), now);
        candidates.failed(next, None, false, now, &mut rng);
    }
    assert!(candidates.table[&key(1)].failures > 0, "it had its turn");
}

#[test]
fn candidate_whose_link_keeps_dropping_does_not_starve_other_candidates() {
    let mut rng = Rng::fork([0; 32], 0);
    let mut candidates = PassiveView::new(8, 8);
    candidates.add(candidate(1), Source::Resolver, Time::ZERO, &mut rng);
    candidates.add(candidate(2), Source::Resolver, Time::ZERO, &mut rng);
    let dialed = (1..3).map(|round| {
        let now = Time::ZERO + HEDGE * round;
        let next = candidates.longest_waiting(now, &mut rng, |_| false).unwrap();
        candidates.dial(next, DialId(u64::from(round)), now);
        candidates.table.get_mut(&next).unwrap().dialing = None;
        candidates.dials.remove(&next);
        next
    });
    assert_eq!(dialed.collect::<std::collections::BTreeSet<_>>().len(), 2);
}
