//! Tests that compare a simulation's message metrics with what happened to the messages.

use std::time::Duration;

use peerchannel_sim::report::{Metric, Part};
use peerchannel_sim::{BandwidthClass, Happening, Map, Outcome, Packets, Plan, Scripted, World};

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Returns a plan of sixty nodes without jitter or queueing, so that latency equals path delay.
fn plan() -> Plan {
    let mut plan = Plan { nodes: 60, duration: seconds(90), ..Plan::default() };
    plan.packets = Packets { loss: 0.0, jitter: 0.0 };
    plan.bandwidth = vec![BandwidthClass { weight: 1.0, uplink_bits: 100_000_000_000 }];
    plan.config.trees = false;
    plan.traffic.per_second = 2.0;
    plan.traffic.from = seconds(30);
    plan
}

fn run(plan: Plan) -> Outcome {
    let outcome = World::run(plan).expect("a valid plan");
    assert_eq!(outcome.violations, []);
    assert!(outcome.counts.published > 50, "{} messages", outcome.counts.published);
    outcome
}

fn measured(outcome: &Outcome, name: &str) -> f64 {
    let metric = Metric::named(name).expect("a metric");
    metric.of(outcome, &Part::default()).expect("it was measured")
}

#[test]
#[ignore = "slow"]
fn latency_is_optimal_with_flooding_and_near_optimal_with_trees() {
    let flood = run(plan());
    let detour = measured(&flood, "detour_mean");
    assert!((0.999..1.01).contains(&detour), "{detour}");
    assert!(measured(&flood, "rmr") > 3.0, "over every link: {}", measured(&flood, "rmr"));

    let mut plan = plan();
    plan.config.trees = true;
    plan.traffic.publishers = 1;
    let tree = run(plan);
    let detour = measured(&tree, "detour_mean");
    assert!((0.999..1.3).contains(&detour), "{detour}");
    assert!(measured(&tree, "rmr") < 1.0, "{}", measured(&tree, "rmr"));
    // Every received copy was either forwarded or sent by the origin.
    let passed_on = tree.forwarded.mean * tree.forwarded.count as f64;
    assert!(passed_on > 0.0 && passed_on < tree.counts.copies as f64, "{passed_on}");
    assert!(measured(&tree, "forwarded_peak") > 1.0);
}

#[test]
fn latency_equals_hop_count_times_fixed_link_delay() {
    let mut plan = plan();
    plan.map = Map { pair_ms: Some(20.0..20.0), handling: Duration::ZERO, ..Map::default() };
    let outcome = run(plan);
    // Every link takes 20 ms, so the latency is the hop count times that.
    let links = measured(&outcome, "farthest_hops_mean");
    let took = measured(&outcome, "last_arrival_mean_ms");
    assert!((took / links - 20.0).abs() < 0.5, "{took} ms over {links} links");
}

#[test]
#[ignore = "slow"]
fn late_deliveries_lower_the_share_delivered_on_time() {
    let mut plan = Plan { duration: seconds(180), ..plan() };
    plan.events =
        vec![Scripted { at: seconds(40), what: Happening::Partition { groups: 2, lasts: seconds(40) } }];
    plan.traffic.until = Some(seconds(80));
    // No message crosses the partition within ten seconds, but all arrive after it heals.
    let late = run(plan);
    let soon = measured(&late, "soon_share");
    assert!((0.4..0.9).contains(&soon), "{soon}");
    assert_eq!((late.counts.lost, late.counts.duplicates), (0, 0));
}
