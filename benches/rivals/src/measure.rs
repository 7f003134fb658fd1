//! What a process uses: CPU, bytes on its loopback interface, memory.
//!
//! Only one system runs in a process, so that the process's numbers are that system's, with the
//! share of the harness, which is the same for all.

use std::fs;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// Where a stretch of measuring began.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Meter {
    cpu: Duration,
    wire: Option<u64>,
}

/// What was used in a stretch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Used {
    /// CPU time of all threads, the system's share included.
    pub(crate) cpu: Duration,
    /// Bytes the loopback interface carried; `None` where the system does not tell.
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

/// What the loopback interface of this process's network namespace sent: datagrams with 42 bytes
/// of headers each, or for many segments that one system call sent.
fn loopback_bytes() -> Option<u64> {
    let table = fs::read_to_string("/proc/self/net/dev").ok()?;
    sent_bytes(&table)
}

fn sent_bytes(table: &str) -> Option<u64> {
    let (_, numbers) = table.lines().find_map(|line| line.trim_start().split_once("lo:"))?;
    numbers.split_whitespace().nth(8)?.parse().ok()
}

/// Memory of this process that is in RAM, in KiB; `None` where the system does not tell.
pub(crate) fn resident_kib() -> Option<f64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn the_bytes_sent_over_loopback_are_found() {
        let table = "Inter-|   Receive |  Transmit\n    lo:  11 2 0 0 0 0 0 0  77 2 0 0 0 0 0 0\n  eth0: 1 1 0 0 0 0 0 0 9 1 0 0 0 0 0 0\n";
        assert_eq!(sent_bytes(table), Some(77));
        assert_eq!(sent_bytes("eth0: 1"), None);
    }

    #[test]
    fn cpu_time_is_spent() {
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
