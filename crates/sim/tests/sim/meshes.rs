//! Tests that simulate whole meshes under faults. Each run must keep its invariants, and together the runs
//! must reach every recovery code path.
//!
//! Each scenario runs with a few dozen nodes, and in the module `full` with 200 or more. Only the large runs
//! must reach the recovery code paths that are listed for them.
//!
//! `PEERCHANNEL_SEED=n cargo test --test sim NAME -- --include-ignored` repeats a run.

use std::time::Duration;

use peerchannel_sim::{
    Churn, Happening, Join, Mood, Outcome, Packets, Plan, RECOVERY_BRANCHES, Sample, Scripted, Who, World,
};

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

const fn at(second: u64, what: Happening) -> Scripted {
    Scripted { at: seconds(second), what }
}

fn plan(name: &str, nodes: usize, duration: u64) -> Plan {
    let seed = std::env::var("PEERCHANNEL_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1);
    let replay = format!("PEERCHANNEL_SEED={seed} cargo test --test sim meshes -- --include-ignored");
    let mut plan =
        Plan { name: name.to_owned(), replay, nodes, seed, duration: seconds(duration), ..Plan::default() };
    // Complete tables of a thousand members are too slow for debug builds.
    plan.config.members_max = 256;
    plan
}

/// The recovery code paths that each run must reach, by run name. Each path is listed under the run that
/// reaches it most often.
const BRANCHES: &[(&str, &[&str])] = &[
    (
        "churn",
        &[
            "a neighbor said goodbye",
            "asked to be let in urgently",
            "core: began a shuffle",
            "core: compared tables that differed",
            "core: took another parent in a tree",
            "heard that a member left",
        ],
    ),
    ("few_places", &["core: refused by quota"]),
    ("flash_crowd", &["core: refused for want of room"]),
    (
        "half_an_hour",
        &[
            "an isolated node asked the resolver again",
            "core: a trial brought nothing",
            "core: checked a member without a link to it",
            "core: gave up a neighbor that did not answer after a pause",
            "core: probed a tree",
            "core: rotated",
        ],
    ),
    (
        "pauses_and_loss",
        &[
            "a lost packet was sent again",
            "a node noticed that it had stood still",
            "core: became more patient",
            "core: pruned",
            "core: refused a trial",
            "core: swapped",
            "core: woke up",
        ],
    ),
    (
        "resolver_troubles",
        &[
            "a link was reset by a restarted process",
            "a suspect was found alive",
            "asked a neighbor about a suspect",
            "core: a suspect was vouched for",
            "core: a member that was checked did not answer",
            "core: dialed a member of the past",
            "core: retried in isolation",
            "dial: no answer",
            "dial: of another mesh",
        ],
    ),
    (
        "split",
        &[
            "a link timed out",
            "a message arrived by pull",
            "a node asked for what it missed",
            "a node with neighbors asked the resolver again",
            "core: a member of the past became a neighbor",
            "core: a suspect spoke for itself",
            "core: cut a link from a tree",
            "core: doubted what a neighbor said of a member",
            "core: refuted its own failure",
            "core: reported a member as failed",
            "core: suspected a split",
        ],
    ),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Size {
    Small,
    Full,
}

/// Number of nodes in a small run. It is several times a node's neighbor count, so that the mesh is not fully
/// connected.
const SMALL_NODES: usize = 40;

/// Defines two tests for each listed scenario function: one with a small mesh, and one with a large mesh in
/// the module `full`.
macro_rules! at_both_sizes {
    ($($check:ident),+ $(,)?) => {
        mod small {$(
            #[test]
            fn $check() {
                super::$check(super::Size::Small);
            }
        )+}

        mod full {
            $(
                #[test]
                #[ignore = "large"]
                fn $check() {
                    super::$check(super::Size::Full);
                }
            )+

            #[test]
            #[ignore = "large"]
            fn expulsion_reaches_a_thousand_nodes_within_two_seconds() {
                let seconds = super::spread_of_an_expulsion(1000);
                println!("the expulsion reached every node after {seconds:.3} s");
                assert!(seconds <= 2.0);
            }

            #[test]
            #[ignore = "large"]
            fn thousand_nodes_survive_30_percent_crash() {
                let outcome = &super::thousand();
                super::one_component(outcome, 19.0);
                super::one_component(outcome, 50.0);
            }
        }
    };
}

at_both_sizes!(
    flash_crowd_forms_one_mesh,
    mesh_survives_30_percent_crash,
    two_way_partition_heals,
    mesh_stays_connected_under_churn,
    mesh_survives_pauses_and_packet_loss,
    mesh_survives_resolver_faults,
    old_mesh_reconnects_after_80_percent_crash,
    flash_crowd_with_few_slots_forms_one_mesh,
);

/// Runs a plan and asserts that it violates no invariant. If `size` is `Full`, also asserts that the run
/// reached every recovery code path that [`BRANCHES`] lists under the plan's name.
fn run(size: Size, mut plan: Plan) -> Outcome {
    if size == Size::Small {
        plan.nodes = SMALL_NODES;
    }
    let outcome = World::run(plan).expect("a valid plan");
    println!("{}: {:.1} s, {} events", outcome.scenario, outcome.wall_s, outcome.events);
    let few: Vec<_> = outcome.violations.iter().take(5).collect();
    assert!(
        outcome.violations.is_empty(),
        "{} violations, {}: {few:#?}",
        outcome.violations_total,
        outcome.replay
    );
    let due = BRANCHES
        .iter()
        .filter(|(name, _)| size == Size::Full && *name == outcome.scenario)
        .flat_map(|(_, branches)| *branches);
    let missed: Vec<_> = due.filter(|branch| !outcome.sometimes.contains_key(**branch)).collect();

    assert!(
        missed.is_empty(),
        "{} did not reach {missed:?}, only {:#?}",
        outcome.scenario,
        outcome.sometimes
    );
    outcome
}

fn sample(outcome: &Outcome, second: f64) -> &Sample {
    outcome.samples.iter().find(|sample| sample.at >= second).expect("within the run")
}

fn one_component(outcome: &Outcome, second: f64) {
    let sample = sample(outcome, second);
    assert_eq!(sample.components, 1, "{}: {sample:#?}", outcome.replay);
}

fn flash_crowd(size: Size) -> Outcome {
    run(size, Plan { join: Join::AtOnce, ..plan("flash_crowd", 200, 60) })
}

/// Has all nodes join at once, with the same neighbor limit for dialable and undialable nodes. Free neighbor
/// slots are then scarce, so each node must reserve its last slots for its own outbound links.
fn few_slots(size: Size) -> Outcome {
    let mut plan = Plan { join: Join::AtOnce, ..plan("few_places", 200, 60) };
    plan.config.dialable_high = plan.config.neighbors_high;
    run(size, plan)
}

fn mass_kill(size: Size) -> Outcome {
    let crash = Happening::Crash { who: Who::Share(0.3) };
    run(size, Plan { events: vec![at(30, crash)], ..plan("mass_kill", 200, 120) })
}

fn split(size: Size) -> Outcome {
    let split = Happening::Partition { groups: 2, lasts: seconds(30) };
    run(size, Plan { events: vec![at(30, split)], ..plan("split", 200, 180) })
}

fn churn(size: Size) -> Outcome {
    let churn = Churn { until: Some(seconds(150)), per_minute: 0.3, ..Churn::default() };
    run(size, Plan { churn: Some(churn), ..plan("churn", 200, 240) })
}

fn pauses_and_loss(size: Size) -> Outcome {
    let pause = Happening::Pause {
        who: Who::Share(0.1),
        stands: seconds(5),
        every: Some(seconds(30)),
        lasts: seconds(120),
    };
    let packets = Packets { loss: 0.05, ..Packets::default() };
    run(size, Plan { events: vec![at(30, pause)], packets, ..plan("pauses_and_loss", 200, 220) })
}

fn resolver_troubles(size: Size) -> Outcome {
    let mood = |mood, lasts| Happening::Resolver { mood, lasts: seconds(lasts) };
    let crash = Happening::Crash { who: Who::Share(0.2) };
    let restart = Happening::RollingRestart {
        who: Who::Share(0.2),
        over: seconds(20),
        down: seconds(1),
        clean: false,
        upgrade: false,
    };
    run(
        size,
        Plan {
            events: vec![
                at(20, mood(Mood::Lying, 30)),
                at(25, crash.clone()),
                at(55, mood(Mood::Down, 30)),
                at(56, restart),
                at(90, mood(Mood::Foreign, 20)),
                at(92, crash),
                at(95, Happening::Swizzle { who: Who::Count(5), lasts: seconds(36) }),
                at(120, Happening::Leave { who: Who::Share(0.1) }),
            ],
            ..plan("resolver_troubles", 200, 200)
        },
    )
}

/// Runs long enough to exercise rare code paths:
///
/// - link rotation, which happens every 20 minutes;
/// - audits that detect a node that crashed together with all its neighbors;
/// - crashes while other nodes are paused.
fn half_an_hour(size: Size) -> Outcome {
    let pause = Happening::Pause { who: Who::Share(0.3), stands: seconds(8), every: None, lasts: seconds(9) };
    let crash = Happening::Crash { who: Who::Share(0.8) };
    let mut plan = plan("half_an_hour", 60, 1800);
    plan.traffic.per_second = 0.1;
    run(size, Plan { events: vec![at(1300, pause), at(1305, crash)], ..plan })
}

/// Returns the seconds until an expulsion has reached every node.
fn spread_of_an_expulsion(nodes: usize) -> f64 {
    let mut plan = plan("expulsion", nodes, 20);
    // Without sybils, this gives every node a certificate of its own.
    plan.sybils.one_certificate = true;
    (plan.join, plan.traffic.from) = (Join::Over(seconds(5)), seconds(12));
    let outcome = run(Size::Full, Plan { events: vec![at(15, Happening::Expel)], ..plan });
    let mark = &outcome.marks[0];
    assert_eq!(mark.nodes, nodes);
    mark.until.map_or(f64::INFINITY, |until| until - mark.at)
}

fn thousand() -> Outcome {
    let crash = Happening::Crash { who: Who::Share(0.3) };
    let mut plan = plan("thousand", 1000, 60);
    (plan.join, plan.traffic.from) = (Join::Over(seconds(5)), seconds(12));
    plan.checks.delta = Some(seconds(25));
    run(Size::Full, Plan { events: vec![at(20, crash)], ..plan })
}

fn flash_crowd_forms_one_mesh(size: Size) {
    let outcome = &flash_crowd(size);
    let sample = sample(outcome, 30.0);
    let nodes = if size == Size::Full { 200 } else { SMALL_NODES };
    assert_eq!((sample.components, sample.online), (1, nodes), "{}", outcome.replay);
    assert!(sample.degree_in_bounds >= 0.99, "{sample:#?}");
    // Each node may need a few frames for each other member.
    let frames = |kind: &str| outcome.frames_by_kind.get(kind).copied().unwrap_or(0);
    let told = frames("members") + frames("comparisons");
    assert!(told < (nodes * (nodes - 1) * 4) as u64, "{told} frames about members: {}", outcome.replay);
}

fn mesh_survives_30_percent_crash(size: Size) {
    let outcome = &mass_kill(size);
    one_component(outcome, 60.0);
    assert!(outcome.crash_seen_by_neighbor_s.max <= 9.5, "{:?}", outcome.crash_seen_by_neighbor_s);
    assert!(outcome.isolation_s.max <= 30.0, "{:?}", outcome.isolation_s);
}

#[ignore = "slow"]
fn two_way_partition_heals(size: Size) {
    one_component(&split(size), 120.0);
}

#[ignore = "slow"]
fn mesh_stays_connected_under_churn(size: Size) {
    let outcome = &churn(size);
    let samples: Vec<_> = outcome.samples.iter().filter(|sample| sample.at > 30.0).collect();
    for pair in samples.windows(2) {
        let (now, next) = (pair[0], pair[1]);
        // A node in its first handshake is not a member yet. It counts in the next sample.
        let (connected, members) = (now.giant_share * now.up as f64, (now.online + now.isolated) as f64);
        assert!(connected / members >= 0.95, "{}: {now:#?}", outcome.replay);
        assert!(now.giant_share.max(next.giant_share) >= 0.95, "{}: {pair:#?}", outcome.replay);
    }
    assert!(outcome.joining_s.max <= 2.0, "{}: {:?}", outcome.replay, outcome.joining_s);
    one_component(outcome, 180.0);
}

#[ignore = "slow"]
fn mesh_survives_pauses_and_packet_loss(size: Size) {
    let outcome = &pauses_and_loss(size);
    one_component(outcome, 200.0);
}

#[ignore = "slow"]
fn mesh_survives_resolver_faults(size: Size) {
    one_component(&resolver_troubles(size), 190.0);
}

#[ignore = "slow"]
fn old_mesh_reconnects_after_80_percent_crash(size: Size) {
    one_component(&half_an_hour(size), 1400.0);
}

fn flash_crowd_with_few_slots_forms_one_mesh(size: Size) {
    one_component(&few_slots(size), 59.0);
}

#[test]
fn every_recovery_code_path_has_a_simulation_that_must_reach_it() {
    let assigned = |branch: &&&str| BRANCHES.iter().any(|(_, branches)| branches.contains(branch));
    let unassigned: Vec<_> = RECOVERY_BRANCHES.iter().filter(|branch| !assigned(branch)).collect();
    assert!(unassigned.is_empty(), "no run has to reach {unassigned:?}");
}
