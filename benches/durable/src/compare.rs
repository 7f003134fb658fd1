//! A benchmark of bulk publishing and replay, which alternates between this library and NATS JetStream.

use std::path::Path;

use crate::process::figures;
use crate::table::Table;
use crate::{MEMORY_MAX_MIB, Result, median, nats, ours};

/// Maximum factor by which the replay time may grow when the number of messages grows tenfold.
const SCALING_MAX: f64 = 12.0;

/// The result of a publish or replay phase: its duration in seconds, and the peak memory of the client and of
/// the server.
#[derive(Clone, Copy)]
struct Phase {
    seconds: f64,
    client_mib: f64,
    server_mib: f64,
}

/// Publishes `count` messages, then kills and restarts the server, and replays the messages `replays` times.
fn measure(system: &str, target: &Path, count: u64, replays: usize) -> Result<(Phase, Vec<Phase>)> {
    let folder = tempfile::tempdir_in(target)?;
    let phase = |name: &str| -> Result<Phase> {
        let server = match system {
            "nats" => nats::server(folder.path())?,
            _ => ours::server(folder.path())?,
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

pub(crate) fn run(table: &mut Table, target: &Path, count: u64, runs: usize) -> Result {
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for _ in 0..runs {
        theirs.push(measure("nats", target, count, 1)?);
        ours.push(measure("ours", target, count, 1)?);
    }
    let (long_publish, long) = measure("ours", target, 10 * count, runs)?;

    let publish = |runs: &[(Phase, Vec<Phase>)]| median(runs.iter().map(|run| run.0.seconds));
    let replay =
        |runs: &[(Phase, Vec<Phase>)]| median(runs.iter().flat_map(|run| &run.1).map(|phase| phase.seconds));
    for (name, theirs, ours) in
        [("publish", publish(&theirs), publish(&ours)), ("replay", replay(&theirs), replay(&ours))]
    {
        let rate = |seconds: f64| format!("{:.0} k", count as f64 / seconds / 1e3);
        let result = format!("{:.2} (>= 1)", theirs / ours);
        table.row(
            [&format!("{name} of {count}, messages/s"), &rate(theirs), &rate(ours), &result],
            ours <= theirs,
        );
    }
    let (name, seconds) =
        (format!("replay of {}", 10 * count), median(long.iter().map(|phase| phase.seconds)));
    let scaling = seconds / replay(&ours);
    let result = format!("{scaling:.1} x the short one (<= {SCALING_MAX})");
    table.row([&format!("{name}, s"), "", &format!("{seconds:.1}"), &result], scaling <= SCALING_MAX);
    let peak = |of: fn(&Phase) -> f64| long.iter().map(of).fold(0.0, f64::max);
    for (process, mib) in
        [("reader", peak(|phase| phase.client_mib)), ("archive", peak(|phase| phase.server_mib))]
    {
        let target = format!("< {MEMORY_MAX_MIB}");
        table.row(
            [&format!("peak memory of the {process} meanwhile, MiB"), "", &format!("{mib:.0}"), &target],
            mib < MEMORY_MAX_MIB,
        );
    }
    table.figure("peak memory of the archive while storing them, MiB", long_publish.server_mib);
    Ok(())
}
