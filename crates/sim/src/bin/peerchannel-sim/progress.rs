//! Progress lines for long runs, which show early whether a run will fit its time and memory.

use std::time::Duration;

use peerchannel_sim::{Outcome, Plan, Sample};

/// Minimum real time between two lines. A shorter run prints none.
const INTERVAL: Duration = Duration::from_secs(30);

/// The unit of CPU times in `/proc` (`USER_HZ`), per second.
const TICKS_PER_SECOND: u64 = 100;

/// Decides when a run reports its progress, and formats the lines.
pub(crate) struct ProgressLines {
    name: String,
    duration: Duration,
    /// The real time of the last line since the start of the run.
    reported: Option<Duration>,
}

impl ProgressLines {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self { name: format!("{} seed {}", plan.name, plan.seed), duration: plan.duration, reported: None }
    }

    /// Returns a line if one is due after `elapsed` of real time.
    pub(crate) fn on_sample(&mut self, sample: &Sample, elapsed: Duration) -> Option<String> {
        if elapsed < self.reported.unwrap_or_default() + INTERVAL {
            return None;
        }
        self.reported = Some(elapsed);
        let at = sample.at;
        let end = self.duration.as_secs_f64();
        let memory = resident_bytes().map_or_default(|bytes| format!(", {} MiB", bytes >> 20));
        Some(format!("{}: {at:.0} of {end:.0} s, {} nodes; {}{memory}", self.name, sample.up, times(elapsed)))
    }

    /// Returns the totals of a run that has reported its progress.
    pub(crate) fn on_end(&self, outcome: &Outcome, elapsed: Duration) -> Option<String> {
        self.reported?;
        let peak = outcome.peak_memory_bytes.map(|bytes| format!(", peak {} MiB", bytes >> 20));
        Some(format!("{}: finished; {}{}", self.name, times(elapsed), peak.unwrap_or_default()))
    }
}

fn times(elapsed: Duration) -> String {
    let cpu = std::fs::read_to_string("/proc/self/stat").ok().and_then(|stat| cpu_seconds(&stat));
    let cpu = cpu.map_or_default(|seconds| format!(", {seconds} s of CPU time"));
    format!("{} s of real time{cpu}", elapsed.as_secs())
}

/// Returns the sum of user and system time in the contents of Linux's `/proc/PID/stat`.
fn cpu_seconds(stat: &str) -> Option<u64> {
    // The times are fields 14 and 15. Field 2 is the program's name, which may contain any character.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
    let mut ticks = || fields.next()?.parse::<u64>().ok();
    Some((ticks()? + ticks()?) / TICKS_PER_SECOND)
}

/// Returns the current memory of this process, which is only available on Linux.
fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_run_reports_progress_and_totals() {
        let duration = Duration::from_secs(180);
        let mut progress = ProgressLines { name: "flood seed 1".to_owned(), duration, reported: None };
        let sample = Sample { at: 12.0, up: 500, ..Sample::default() };
        let outcome = Outcome { peak_memory_bytes: Some(3 << 20), ..Outcome::default() };
        let after = Duration::from_secs;
        assert_eq!(progress.on_sample(&sample, after(29)), None);
        assert_eq!(progress.on_end(&outcome, after(29)), None);
        let line = progress.on_sample(&sample, after(40)).unwrap();
        assert!(line.starts_with("flood seed 1: 12 of 180 s, 500 nodes; 40 s of real time"), "{line}");
        assert_eq!(progress.on_sample(&sample, after(69)), None);
        assert!(progress.on_sample(&sample, after(70)).is_some());
        let line = progress.on_end(&outcome, after(71)).unwrap();
        assert!(line.contains("finished; 71 s of real time") && line.ends_with(", peak 3 MiB"), "{line}");
    }

    #[test]
    fn cpu_time_is_user_plus_system_time() {
        assert_eq!(cpu_seconds("7 (a) b) R 1 7 7 0 -1 4194304 90 0 0 0 1250 150 9 9 20 0"), Some(14));
        assert_eq!(cpu_seconds("7 (a) R 1"), None);
    }
}
