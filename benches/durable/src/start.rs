//! A benchmark of an archive's startup time and memory after it was killed. It uses two stores whose sizes
//! differ by a factor of ten.

use std::path::Path;
use std::time::Instant;

use crate::process::figures;
use crate::table::Table;
use crate::{MEMORY_MAX_MIB, PAYLOAD, Result, median, ours};

const SCALING_MAX: f64 = 2.0;

/// Number of restarts measured. Startup time depends on how much log was written since the store's last
/// checkpoint, so each sample kills the archive at a different distance from a checkpoint.
const SAMPLES: usize = 9;
const MESSAGES_BETWEEN_SAMPLES: u64 = 22_000;

pub(crate) fn run(table: &mut Table, target: &Path, messages: u64) -> Result {
    let folder = tempfile::tempdir_in(target)?;
    let (small_ms, _) = grow_and_start(folder.path(), messages)?;
    let (large_ms, mib) = grow_and_start(folder.path(), 9 * messages)?;
    let name = |messages: u64| {
        format!("start with {:.1} GB after a kill, ms", messages as f64 * PAYLOAD as f64 / 1e9)
    };
    table.figure(&name(messages), small_ms);
    let result = format!("{:.2} x the small one (<= {SCALING_MAX})", large_ms / small_ms);
    table.row(
        [&name(10 * messages), "", &format!("{large_ms:.0}"), &result],
        large_ms <= SCALING_MAX * small_ms,
    );
    table.row(
        ["peak memory of that start, MiB", "", &format!("{mib:.0}"), &format!("< {MEMORY_MAX_MIB}")],
        mib < MEMORY_MAX_MIB,
    );
    Ok(())
}

/// Adds messages to the store, then restarts the archive several times. Returns the median time until the new
/// process listens, and the peak memory.
fn grow_and_start(folder: &Path, messages: u64) -> Result<(f64, f64)> {
    let (mut server, mut times, mut mib) = (ours::server(folder)?, Vec::new(), 0.0);
    for count in [messages].into_iter().chain([MESSAGES_BETWEEN_SAMPLES; SAMPLES - 1]) {
        figures::<2>(&["ours-publish", &server.address, &count.to_string()])?;
        drop(server);
        let began = Instant::now();
        server = ours::server(folder)?;
        times.push(1e3 * began.elapsed().as_secs_f64());
        mib = server.peak_mib()?.max(mib);
    }
    Ok((median(times.into_iter()), mib))
}
