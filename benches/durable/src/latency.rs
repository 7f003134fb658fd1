//! A benchmark of the latency of a publisher that awaits each receipt. For comparison, it also measures a bare
//! disk sync, and `committed`. That includes a sync too, because the archive is the only custodian.

use std::io::Write as _;
use std::path::Path;
use std::time::Instant;

use crate::process::figures;
use crate::table::Table;
use crate::{Result, median, ours, payload};

const MESSAGES: u64 = 3000;

/// Minimum publish rate, as a fraction of the rate of a plain loop that appends to a file and syncs it.
const SHARE_MIN: f64 = 0.5;

pub(crate) fn run(table: &mut Table, target: &Path, runs: usize) -> Result {
    let measure = |_| {
        let folder = tempfile::tempdir_in(target)?;
        let server = ours::server(folder.path())?;
        let client = |role| figures::<2>(&[role, &server.address, &MESSAGES.to_string()]);
        Ok([bare_loop(target)?, client("ours-committed")?[0], client("ours-stored")?[0]])
    };
    let runs = (0..runs).map(measure).collect::<Result<Vec<_>>>()?;
    let [bare, committed, stored] =
        [0, 1, 2].map(|index| median(runs.iter().map(|run| 1e6 * run[index] / MESSAGES as f64)));
    table.figure("append and `fdatasync` in a bare loop, µs", bare);
    table.figure("publish and await `committed`, µs", committed);
    let result = format!("{:.2} of the bare loop's rate (>= {SHARE_MIN})", bare / stored);
    table.row(
        ["publish and await `stored(1)`, µs", "", &format!("{stored:.0}"), &result],
        bare / stored >= SHARE_MIN,
    );
    Ok(())
}

/// Appends to a file with a sync after each message, and returns the elapsed seconds.
fn bare_loop(target: &Path) -> Result<f64> {
    let (mut file, began) = (tempfile::NamedTempFile::new_in(target)?, Instant::now());
    for number in 0..MESSAGES {
        file.write_all(&payload(number))?;
        file.as_file().sync_data()?;
    }
    Ok(began.elapsed().as_secs_f64())
}
