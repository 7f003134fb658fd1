//! A test that runs sixty-four full nodes over a simulated UDP network in virtual time, and compares them
//! with the simulator.
//!
//! `PEERCHANNEL_SEED` seeds node positions, joins, traffic, crashes and the network's RNG (docs/internals/testing.md
//! lists what it does not determine).

mod directory;
mod measured;
mod model;
mod places;
mod rig;
mod schedule;

use std::time::Duration;

use peerchannel_simnet::{HEADERS, Traffic};
use tokio::time::Instant;

use measured::{Measured, mean, percentile};
use rig::Rig;
use schedule::{CRASHES, IDLE, JOINING, PAYLOAD, PUBLISHERS, RATE, SETTLED, TRAFFIC};

/// Maximum relative difference between a metric in the simulator and the same metric with full nodes.
const MODEL_TOLERANCE: f64 = 0.15;

/// Maximum bytes per second that an idle node with eight neighbors may send, including IP and UDP headers.
const IDLE_BYTES_MAX: f64 = 450.0;

/// Relative tolerance for random variation in idle traffic. Dials cause a quarter of that traffic, and their
/// count is noisy: sixty-four nodes dial only about three hundred times in ten minutes.
const IDLE_TOLERANCE: f64 = 0.05;

/// Returns the seed from `PEERCHANNEL_SEED`, or 1 by default.
fn seed() -> u64 {
    match std::env::var("PEERCHANNEL_SEED") {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("PEERCHANNEL_SEED={text} is not a number")),
        Err(_) => 1,
    }
}

/// Runs the test scenario with full nodes, and returns the measured metrics.
async fn run_full_stack(seed: u64) -> Measured {
    let mut rig = Rig::start(seed).await;
    rig.until(SETTLED).await;
    let degree = mean(rig.degrees().await.into_iter().map(|degree| degree as f64));
    rig.until(TRAFFIC.0).await;
    let (first, further) = rig.copies().await;
    rig.publish(RATE, PUBLISHERS, PAYLOAD, TRAFFIC.1 - TRAFFIC.0).await;

    rig.until(IDLE.0).await;
    let (delivered, again) = rig.copies().await;
    let copies = (delivered + again - first - further) as f64 / (delivered - first) as f64;
    let before = rig.sent();
    rig.until(IDLE.1).await;
    let sent: Vec<_> = rig.sent().into_iter().zip(before).map(|(after, before)| after - before).collect();
    let idle = mean(sent.iter().map(|sent| sent.bytes as f64)) / (IDLE.1 - IDLE.0) as f64;
    let degree_idle = mean(rig.degrees().await.into_iter().map(|degree| degree as f64));
    print_by_size(&sent, IDLE.1 - IDLE.0);

    let (mut by_neighbors, mut by_last) = (Vec::new(), Vec::new());
    for crash in 0..CRASHES.2 {
        rig.until(CRASHES.0 + crash * CRASHES.1).await;
        let at = Instant::now();
        let (dead, neighbors, counted) = rig.kill_one().await;
        rig.until(CRASHES.0 + (crash + 1) * CRASHES.1).await;
        let seen = rig.seen();
        let since = |down: &(usize, peerchannel::NodeId, Instant)| {
            (down.1 == dead && down.2 >= counted).then(|| (down.2 - at).as_secs_f64())
        };
        let noticed: Vec<f64> = seen.neighbors_down.iter().filter_map(since).collect();
        assert_eq!(noticed.len(), neighbors, "seed {seed}: each neighbor notices once");
        let by_dead = |down: &&(usize, _, Instant)| down.2 >= counted && rig.members[down.0].is_none();
        let posthumous: Vec<_> = seen.members_down.iter().filter(by_dead).collect();
        assert!(posthumous.is_empty(), "seed {seed}: crashed nodes report failures: {posthumous:?}");
        let reported: Vec<f64> = seen.members_down.iter().filter_map(since).collect();
        assert_eq!(
            reported.len(),
            rig.members.iter().flatten().count(),
            "seed {seed}: each member is told once"
        );
        by_last.push(percentile(reported, 1.0));
        println!("a crash is seen by neighbors after {noticed:.1?} s");
        by_neighbors.extend(noticed);
    }
    let published = rig.published();
    let seen = rig.seen();
    assert_eq!(seen.wrong, Vec::<String>::new(), "seed {seed}");
    let ms = |delay: &Duration| delay.as_secs_f64() * 1000.0;
    let delays = || seen.deliveries.values().flatten().map(ms);
    assert_eq!(delays().count(), published * (schedule::NODES - 1), "seed {seed}: everyone got everything");
    Measured {
        all_online_s: seen.all_online.as_secs_f64(),
        joining_p50_s: percentile(seen.joining.iter().map(Duration::as_secs_f64), 0.5),
        degree,
        latency_p50_ms: percentile(delays(), 0.5),
        latency_p99_ms: percentile(delays(), 0.99),
        last_p50_ms: percentile(seen.deliveries.values().filter_map(|d| d.iter().max().map(ms)), 0.5),
        copies,
        idle_bytes_s: idle,
        idle_bytes_s_link: idle / degree_idle,
        neighbor_notice_mean_s: mean(by_neighbors.iter().copied()),
        neighbor_notice_max_s: percentile(by_neighbors, 1.0),
        last_notice_s: percentile(by_last, 1.0),
    }
}

/// Prints an idle node's traffic per second by datagram size. Keep-alives and acknowledgements are the
/// smallest, handshakes and path MTU probes the largest.
fn print_by_size(sent: &[Traffic], seconds: u64) {
    const UP_TO: [usize; 6] = [40, 90, 150, 300, 1199, usize::MAX];
    let per_node = (sent.len() as u64 * seconds) as f64;
    let mut from = 0;
    for up_to in UP_TO {
        let within = sent.iter().flat_map(|sent| sent.sizes.range(from..=up_to));
        let (count, bytes) = within.fold((0, 0), |(count, bytes), (size, more)| {
            (count + more, bytes + more * (*size as u64 + HEADERS))
        });
        let (count, bytes) = (count as f64 / per_node, bytes as f64 / per_node);
        let name = if up_to == usize::MAX { "more".to_owned() } else { format!("to {up_to}") };
        println!("idle, datagrams of {name:8}{count:10.3} /s{bytes:10.1} B/s");
        from = up_to.saturating_add(1);
    }
}

mod full {
    use super::*;

    #[tokio::test(start_paused = true)]
    #[ignore = "large"]
    async fn full_stack_stays_within_its_limits_and_agrees_with_the_simulator() {
        let (seed, wall) = (seed(), std::time::Instant::now());
        println!(
            "seed {seed}: PEERCHANNEL_SEED={seed} cargo test --test nodes fullstack:: -- --include-ignored --nocapture"
        );
        let stack = run_full_stack(seed).await;
        let (wall, begun) = (wall.elapsed(), std::time::Instant::now());
        let model = model::model(seed);
        println!("seed {seed}: the whole stack took {wall:.1?}, the model {:.1?}", begun.elapsed());
        let mut apart = Vec::new();
        for (row, models) in stack.rows().into_iter().zip(model.rows()) {
            let difference = models.value / row.value - 1.0;
            println!("{:34}{:10.2}{:10.2}{:+8.1} %", row.name, row.value, models.value, difference * 100.0);
            if row.must_agree && difference.abs() > MODEL_TOLERANCE {
                apart.push(row.name);
            }
        }
        assert!(stack.all_online_s < JOINING.as_secs_f64() + 1.0, "seed {seed}: {stack:?}");
        assert!(stack.neighbor_notice_max_s <= 9.5, "seed {seed}: {stack:?}");
        assert!(stack.last_notice_s <= 15.0, "seed {seed}: {stack:?}");
        let idle = stack.idle_bytes_s_link * 8.0;
        println!("idle, at most {IDLE_BYTES_MAX} B/s with eight neighbors: {idle:.1} B/s");
        let limit = IDLE_BYTES_MAX * (1.0 + IDLE_TOLERANCE);
        assert!(idle <= limit, "seed {seed}: {idle:.0} B/s with eight neighbors: {stack:?}");
        assert_eq!(apart, Vec::<&str>::new(), "seed {seed}: the model and the whole stack differ");
    }
}
