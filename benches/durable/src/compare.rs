//! Runs both systems in turns, prints the table, and judges the targets.

use std::path::Path;

use crate::process::{Server, figures, role};
use crate::{Result, median, nats};

/// The most memory of a process during the long replay.
const MEMORY_MAX_MIB: f64 = 200.0;

/// How much longer ten times the messages may take to replay.
const SCALING_MAX: f64 = 12.0;

/// Seconds, and the peak memory of the client and of the server.
#[derive(Clone, Copy)]
struct Phase {
    seconds: f64,
    client_mib: f64,
    server_mib: f64,
}

/// Publishes, kills and restarts the server, and replays `replays` times.
fn measure(system: &str, target: &Path, count: u64, replays: usize) -> Result<(Phase, Vec<Phase>)> {
    let folder = tempfile::tempdir_in(target)?;
    let phase = |name: &str| -> Result<Phase> {
        let server = match system {
            "nats" => nats::server(folder.path())?,
            _ => Server::start(
                &mut role(&["archive", &folder.path().to_string_lossy(), "0"])?,
                "listening at",
            )?,
        };
        let [seconds, client_mib] =
            figures(&[&format!("{system}-{name}"), &server.address, &count.to_string()])?;
        let server_mib = server.peak_mib()?;
        eprintln!(
            "{system} {name} {count}: {seconds:.2} s, client {client_mib:.0} MiB, server {server_mib:.0} MiB"
        );
        Ok(Phase { seconds, client_mib, server_mib })
    };
    Ok((phase("publish")?, (0..replays).map(|_| phase("replay")).collect::<Result<_>>()?))
}

pub(crate) fn run(target: &Path, count: u64, runs: usize) -> Result {
    let version = nats::version()?;
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for _ in 0..runs {
        theirs.push(measure("nats", target, count, 1)?);
        ours.push(measure("ours", target, count, 1)?);
    }
    let (long_publish, long) = measure("ours", target, 10 * count, runs)?;

    let publish = |runs: &[(Phase, Vec<Phase>)]| median(runs.iter().map(|run| run.0.seconds));
    let replay =
        |runs: &[(Phase, Vec<Phase>)]| median(runs.iter().flat_map(|run| &run.1).map(|phase| phase.seconds));
    let mut met = true;
    let mut row = |name: &str, theirs: &str, ours: &str, result: &str, is_met: bool| {
        println!("| {name} | {theirs} | {ours} | {result}{} |", if is_met { "" } else { " **missed**" });
        met &= is_met;
    };
    println!("| Metric | {version} | ours | Result (target) |\n|---|---:|---:|---|");
    for (name, theirs, ours) in
        [("publish", publish(&theirs), publish(&ours)), ("replay", replay(&theirs), replay(&ours))]
    {
        let rate = |seconds: f64| format!("{:.0} k", count as f64 / seconds / 1e3);
        let result = format!("{:.2} (>= 1)", theirs / ours);
        row(&format!("{name} of {count}, messages/s"), &rate(theirs), &rate(ours), &result, ours <= theirs);
    }
    let (name, seconds) =
        (format!("replay of {}", 10 * count), median(long.iter().map(|phase| phase.seconds)));
    let scaling = seconds / replay(&ours);
    let result = format!("{scaling:.1} x the short one (<= {SCALING_MAX})");
    row(&format!("{name}, s"), "", &format!("{seconds:.1}"), &result, scaling <= SCALING_MAX);
    let peak = |of: fn(&Phase) -> f64| long.iter().map(of).fold(0.0, f64::max);
    for (process, mib) in
        [("reader", peak(|phase| phase.client_mib)), ("archive", peak(|phase| phase.server_mib))]
    {
        let target = format!("< {MEMORY_MAX_MIB}");
        row(
            &format!("peak memory of the {process} meanwhile, MiB"),
            "",
            &format!("{mib:.0}"),
            &target,
            mib < MEMORY_MAX_MIB,
        );
    }
    row(
        "peak memory of the archive while storing them, MiB",
        "",
        &format!("{:.0}", long_publish.server_mib),
        "",
        true,
    );
    if met { Ok(()) } else { Err("a target was missed".into()) }
}
