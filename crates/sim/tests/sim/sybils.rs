//! Tests of meshes with sybils that all dial one victim and forward nothing. The victim and all other honest
//! members must still receive every message.
//!
//! `PEERCHANNEL_NODES=1000 PEERCHANNEL_SYBILS=0.8 cargo test --test sim sybils::full -- --include-ignored --nocapture`
//! tries another mesh size and share of sybils; docs/internals/attacks.md gives the limits. With
//! `PEERCHANNEL_MINUTES=10`, members publish for at least ten minutes.

use std::str::FromStr;
use std::time::Duration;

use peerchannel_sim::{Plan, Sybils, Violation, World};

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Returns the value of an environment variable, or `default`.
fn set<T: FromStr>(name: &str, default: T) -> T {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

#[test]
#[ignore = "slow"]
fn small_mesh_loses_nothing_when_members_withhold_messages() {
    for one_certificate in [false, true] {
        let soon = run(60, Sybils { share: 0.5, surround: true, one_certificate, ..Sybils::default() });
        assert!(soon >= 0.99, "{soon}");
    }
}

#[test]
#[ignore = "slow"]
fn small_mesh_settles_when_honest_members_share_a_certificate() {
    check_fleet(40, &[0.5]);
}

mod full {
    use super::*;

    #[test]
    #[ignore = "large"]
    fn ten_percent_sybils_cause_no_loss() {
        let soon =
            run(300, Sybils { share: set("PEERCHANNEL_SYBILS", 0.1), surround: true, ..Sybils::default() });
        assert!(soon >= 0.999, "{soon}");
    }

    #[test]
    #[ignore = "large"]
    fn fifty_percent_sybils_cause_no_loss() {
        let soon = run(300, Sybils { share: 0.5, surround: true, ..Sybils::default() });
        assert!(soon >= 0.99, "{soon}");
    }

    #[test]
    #[ignore = "large"]
    fn no_message_is_lost_to_a_20_to_1_sybil_majority_with_one_certificate() {
        let soon = run(
            300,
            Sybils { share: 20.0 / 21.0, surround: true, one_certificate: true, ..Sybils::default() },
        );
        assert!(soon >= 0.999, "{soon}");
    }

    /// The latency bound excludes the first half minute of traffic, in which members find out which neighbors
    /// withhold messages. After that, hardly any member depends on a sybil for delivery.
    #[test]
    #[ignore = "large"]
    fn p99_latency_at_most_doubles_if_80_percent_of_nodes_are_sybils_with_one_certificate() {
        let sybils = |share| Sybils { share, surround: true, one_certificate: true, ..Sybils::default() };
        let [usual, besieged] =
            [0.0, 0.8].map(|share| measure_p99(sybils(share), Workload::SHORT, Duration::ZERO));
        assert!(besieged.later <= usual.later * 2.0, "{besieged:?}, usually {usual:?}");
    }

    /// In a ten-minute run, sybils at most double the p99 latency over all messages. That includes the first
    /// half minute, before members have identified the sybils.
    #[test]
    #[ignore = "large"]
    fn p99_latency_at_most_doubles_in_a_ten_minute_run_with_sybils() {
        let sybils = |share| Sybils { share, surround: true, one_certificate: true, ..Sybils::default() };
        let [usual, besieged] =
            [0.0, 0.8].map(|share| measure_p99(sybils(share), Workload::LONG, Duration::ZERO));
        assert!(besieged.all <= usual.all * 2.0 && besieged.all_soon, "{besieged:?}, usually {usual:?}");
    }

    /// Without certificates, members can recognize sybils only by the messages that they withhold.
    #[test]
    #[ignore = "large"]
    fn sybils_in_a_password_mesh_at_most_double_the_p99_latency_after_30_seconds() {
        let sybils = |share| Sybils { share, surround: true, ..Sybils::default() };
        let [usual, besieged] =
            [0.0, 0.8].map(|share| measure_p99(sybils(share), Workload::SHORT, seconds(30)));
        assert!(besieged.later <= usual.later * 2.0, "{besieged:?}, usually {usual:?}");
    }

    /// The sybil defenses must not destabilize honest nodes that legitimately share a certificate.
    #[test]
    #[ignore = "large"]
    fn large_mesh_settles_when_honest_members_share_a_certificate() {
        check_fleet(150, &[0.5, 0.9]);
    }
}

/// The mesh size and publishing duration, unless the environment overrides them.
#[derive(Clone, Copy)]
struct Workload {
    nodes: usize,
    lasts: Duration,
}

impl Workload {
    const SHORT: Self = Self { nodes: 200, lasts: seconds(90) };
    const LONG: Self = Self { nodes: 60, lasts: seconds(600) };
}

/// The p99 delivery latencies of a run, in ms.
#[derive(Debug)]
struct P99Latencies {
    /// The p99 over all deliveries.
    all: f64,
    /// The highest p99 of any half-minute period, excluding the first half minute.
    later: f64,
    /// Whether every delivery occurred within 10 s.
    all_soon: bool,
}

/// The names of the link stability invariants, which long runs with sybils ignore. These invariants cannot
/// hold while sybils keep redialing and members keep replacing neighbors.
const STABILITY_RULES: [&str; 4] = [
    "no flapping links",
    "an idle mesh is quiet",
    "links do not come and go",
    "trees do not change for ever",
];

/// Runs a mesh with traffic and returns its p99 delivery latencies. `late_for` is a grace period from the
/// start of publishing. Members may miss only the messages that are published during it.
fn measure_p99(sybils: Sybils, Workload { nodes, lasts }: Workload, late_for: Duration) -> P99Latencies {
    let mut plan = surrounded(nodes, sybils);
    plan.sample_every = seconds(30);
    let talk = seconds(60 * set("PEERCHANNEL_MINUTES", 0)).max(lasts);
    plan.traffic.until = Some(plan.traffic.from + talk);
    plan.duration = plan.traffic.from + talk + seconds(25);
    // A missing message is reported 20 s after its publication.
    let from = (plan.traffic.from + late_for + seconds(20)).as_secs_f64();
    // Each sample covers the interval before its timestamp.
    let sampled = (plan.traffic.from + seconds(30) + plan.sample_every).as_secs_f64();
    let nodes = plan.nodes;
    let outcome = World::run(plan).expect("a valid plan");
    let (counts, share) = (&outcome.counts, sybils.share);
    let late = outcome.samples.iter().filter(|sample| sample.at >= sampled && sample.published > 0);
    let (worst, latest) = late.fold((0.0f64, 0.0f64), |(worst, latest), sample| {
        (worst.max(sample.latency_p99_ms), latest.max(sample.latency_max_ms))
    });
    let came = counts.soon as f64 / counts.due as f64 * 100.0;
    let all = outcome.latency_ms.p99;
    let links: u64 =
        outcome.samples.iter().filter(|sample| sample.published > 0).map(|sample| sample.links_made).sum();
    let links = links as f64 / nodes as f64 / (talk.as_secs_f64() / 60.0);
    println!(
        "{share} of them sybils: {came:.2} % within 10 s, {} never, p99 {all:.0} ms; after half a minute p99 {worst:.0} ms, latest {latest:.0} ms; {links:.1} links made per node and minute",
        counts.lost
    );
    let of_peace = |broken: &&Violation| {
        talk >= Workload::LONG.lasts && share > 0.0 && STABILITY_RULES.contains(&broken.rule.as_str())
    };
    let in_time = |broken: &&Violation| broken.rule == "everyone receives" && broken.at < from;
    let broken = outcome.violations.iter().filter(|broken| !of_peace(broken) && !in_time(broken));
    assert_eq!(broken.collect::<Vec<_>>(), Vec::<&Violation>::new(), "{share}");
    assert!(latest <= 10_000.0, "{share}: {latest} ms");
    P99Latencies { all, later: worst, all_soon: counts.soon == counts.due }
}

/// Checks that a mesh stabilizes when many honest members share one certificate. Runs once for each fraction
/// of the members in `shares`.
fn check_fleet(nodes: usize, shares: &[f64]) {
    let links_late = |share: f64| {
        let sybils = Sybils { share, one_certificate: true, helpful: true, ..Sybils::default() };
        let (name, seed) = ("fleet".to_owned(), set("PEERCHANNEL_SEED", 1));
        let mut plan = Plan { name, nodes, seed, duration: seconds(240), sybils, ..Plan::default() };
        plan.traffic.per_second = 0.5;
        plan.traffic.from = seconds(30);
        plan.traffic.until = Some(seconds(200));
        plan.checks.delta = Some(seconds(20));
        let outcome = World::run(plan).expect("a valid plan");
        assert_eq!((outcome.counts.lost, outcome.violations), (0, Vec::new()), "{share}");
        let last = outcome.samples.iter().filter(|sample| sample.at > 180.0);
        last.map(|sample| sample.links_made).sum::<u64>()
    };
    let usual = links_late(0.0);
    for &share in shares {
        let links = links_late(share);
        println!(
            "{share} of {nodes} with one certificate: {links} links made in the last minute, usually {usual}"
        );
        assert!(links <= usual * 2 + 15, "{share}: {links}, usually {usual}");
    }
}

/// Returns a plan with the given sybils, in which members publish for 25 s once the mesh has formed.
fn surrounded(nodes: usize, sybils: Sybils) -> Plan {
    let (nodes, seed) = (set("PEERCHANNEL_NODES", nodes), set("PEERCHANNEL_SEED", 1));
    let name = "surrounded".to_owned();
    // Honest nodes need longer to find each other when they are only one in twenty.
    let from = if sybils.one_certificate { seconds(60) } else { seconds(25) };
    let mut plan = Plan { name, nodes, seed, duration: from + seconds(50), sybils, ..Plan::default() };
    if sybils.one_certificate {
        // The number of addresses that a real node requests.
        plan.resolver.answers = 16;
    }
    // Complete tables of a thousand members are too slow for debug builds. Certificate runs need them,
    // because a node only knows the names of members in its table.
    plan.config.members_max = if sybils.one_certificate { 10_000 } else { 256 };
    plan.traffic.per_second = 4.0;
    plan.traffic.from = from;
    plan.traffic.until = Some(from + seconds(25));
    plan.checks.delta = Some(seconds(20));
    plan
}

/// Runs a mesh with withholding sybils, and returns the share of deliveries that occurred within 10 s.
fn run(nodes: usize, sybils: Sybils) -> f64 {
    let plan = surrounded(nodes, sybils);
    let nodes = plan.nodes;
    let outcome = World::run(plan).expect("a valid plan");

    let (latency, counts) = (outcome.latency_ms, &outcome.counts);
    let soon = counts.soon as f64 / counts.due.max(1) as f64;
    println!(
        "{nodes} nodes, {} of them sybils: {} messages, {:.2} % within 10 s, p50 {:.0} ms, p99 {:.0} ms",
        sybils.share,
        counts.published,
        soon * 100.0,
        latency.p50,
        latency.p99,
    );
    assert!(counts.published > 50, "{} messages", counts.published);
    assert_eq!((counts.lost, outcome.violations), (0, Vec::new()));
    soon
}
