//! Resource usage of this process: CPU, loopback traffic and memory.
//!
//! Only one system runs per process, so the figures are that system's plus the harness overhead, which is the
//! same for all systems.

use std::fs;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// The counters at the start of a measurement.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Meter {
    cpu: Duration,
    wire: Option<u64>,
}

/// The resources used during a measurement.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Used {
    /// User and system CPU time of all threads.
    pub(crate) cpu: Duration,
    /// Bytes sent over the loopback interface, or `None` if the OS does not report them.
    pub(crate) wire: Option<u64>,
}

impl Meter {
    pub(crate) fn start() -> Self {
        Self { cpu: cpu(), wire: loopback_bytes() }
    }

    pub(crate) fn read(&self) -> Used {
        let wire = loopback_bytes().zip(self.wire).map(|(now, begun)| now.saturating_sub(begun));
        Used { cpu: cpu().saturating_sub(self.cpu), wire }
    }
}

fn cpu() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(u64::try_from(time.tv_sec).unwrap_or(0), u32::try_from(time.tv_nsec).unwrap_or(0))
}

/// Returns the number of bytes sent over loopback in this process's network namespace. The count includes 42
/// bytes of headers per datagram. A batch of segments sent in one system call counts as one datagram.
fn loopback_bytes() -> Option<u64> {
    let table = fs::read_to_string("/proc/self/net/dev").ok()?;
    sent_bytes(&table)
}

fn sent_bytes(table: &str) -> Option<u64> {
    let (_, numbers) = table.lines().find_map(|line| line.trim_start().split_once("lo:"))?;
    numbers.split_whitespace().nth(8)?.parse().ok()
}

/// Returns the resident memory of this process in KiB, or `None` if the OS does not report it.
pub(crate) fn resident_kib() -> Option<f64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn sent_bytes_are_parsed_from_the_loopback_row() {
        let table = "Inter-|   Receive |  Transmit\n    lo:  11 2 0 0 0 0 0 0  77 2 0 0 0 0 0 0\n  eth0: 1 1 0 0 0 0 0 0 9 1 0 0 0 0 0 0\n";
        assert_eq!(sent_bytes(table), Some(77));
        assert_eq!(sent_bytes("eth0: 1"), None);
    }

    #[test]
    fn meter_counts_cpu_of_all_threads() {
        const WORK: Duration = Duration::from_millis(20);
        let begun = Instant::now();
        let spin = |meter: &Meter| {
            while meter.read().cpu < WORK {
                assert!(begun.elapsed() < Duration::from_secs(30), "the meter does not advance");
            }
        };
        let first = Meter::start();
        // Work on another thread counts, too.
        std::thread::scope(|scope| scope.spawn(|| spin(&first)).join()).unwrap();
        let second = Meter::start();
        let (since_second, since_first) = (second.read().cpu, first.read().cpu);
        assert!(since_first >= since_second + WORK, "{since_first:?} and {since_second:?}");
    }
}
