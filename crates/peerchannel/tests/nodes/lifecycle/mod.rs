//! Whole nodes that come and go, on a simulated network in virtual time.
//!
//! `PEERCHANNEL_SEEDS=FIRST..END` chooses the random schedules. A seed fixes the schedule and the
//! network; keys and the nodes' own random choices differ from run to run.

mod consumers;
mod durable;
mod oracle;
mod outcomes;
mod schedule;
mod world;

#[test]
fn successful_publishes_reach_every_earlier_subscription_or_are_gaps() {
    check_seeds("0..16", schedule::run);
}

#[test]
fn stored_messages_reach_every_reader_once_and_values_converge() {
    check_seeds("0..3", durable::run);
}

mod full {
    #[test]
    fn stored_messages_survive_more_schedules_and_twenty_archives() {
        super::check_seeds("3..8", super::durable::run);
    }
}

fn check_seeds(default: &str, run: impl AsyncFn(u64) -> oracle::Verdict) {
    let seeds = std::env::var("PEERCHANNEL_SEEDS").unwrap_or_else(|_| default.to_owned());
    let (first, end) = seeds.split_once("..").expect("PEERCHANNEL_SEEDS is FIRST..END");
    let (mut delivered, mut gaps, mut failed) = (0, 0, Vec::new());
    for seed in first.parse::<u64>().unwrap()..end.parse().unwrap() {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        let verdict = runtime.block_on(run(seed));
        (delivered, gaps) = (delivered + verdict.delivered, gaps + verdict.gaps);
        if !verdict.violations.is_empty() {
            println!("PEERCHANNEL_SEEDS={seed}..{}: {:#?}", seed + 1, verdict.violations);
            failed.push(seed);
        }
    }
    println!("seeds {seeds}: {delivered} due messages delivered, {gaps} covered by gaps");
    assert!(failed.is_empty(), "seeds {failed:?} failed");
    assert!(delivered > gaps * 10, "gaps are the exception");
}
