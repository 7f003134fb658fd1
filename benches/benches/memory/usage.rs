//! This process's use of memory and CPU time.

use std::time::Duration;

use crate::Result;

/// Returns the resident memory without mapped files.
pub(crate) fn anonymous_kib() -> Result<f64> {
    let status = std::fs::read_to_string("/proc/self/status").map_err(|_| "this benchmark needs Linux")?;
    let value = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.strip_suffix("kB"));
    Ok(value.ok_or("the kernel does not report RssAnon")?.trim().parse()?)
}

/// Returns the CPU time of all threads, including those that have ended.
#[cfg(target_os = "linux")]
pub(crate) fn cpu_time() -> Result<Duration> {
    Ok(rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime).try_into()?)
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn cpu_time() -> Result<Duration> {
    Err("this benchmark needs Linux".into())
}
