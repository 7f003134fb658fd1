//! One run of one system: it builds the network, starts the members, and sums up what they have received.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdin, ChildStdout, Stdio};
use std::time::Duration;
use std::{env, fs, thread};

use serde::{Deserialize, Serialize};

use super::member::{CHAT_MESSAGES, MEASURED, Reading, WARM_UP, clock};
use super::network;
use super::row::Row;
use crate::contender::Result;
use crate::contender::nats::Server;
use crate::systems::System;

/// Time for the members to link up, after the last has started.
const SETTLE: Duration = Duration::from_secs(8);

/// Time in the measured period after which the lines of a row's `cut` fail.
const BEFORE_CUT: Duration = Duration::from_secs(2);

/// The result of a run.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Figures {
    pub(super) slowest_mbit: f64,
    /// `None` if that share of the messages has not arrived when the run ends.
    pub(super) chat_median_ms: Option<f64>,
    pub(super) chat_p99_ms: Option<f64>,
    /// `None` if the system does not count them, or has delivered nothing.
    pub(super) duplicates_percent: Option<f64>,
    /// The load of the whole machine. Near 100, the run has measured the processor instead of the lines.
    pub(super) busy_cpu_percent: f64,
}

/// Measures a row in a child process with namespaces of its own.
pub(super) fn isolated(system: System, row: &Row) -> Result<Figures> {
    let mut command = network::isolate(env::current_exe()?);
    command.args(["lines", "run", system.name(), &row.to_string()]).stderr(Stdio::inherit());
    let output = command.output().map_err(|error| format!("cannot start unshare: {error}"))?;
    if !output.status.success() {
        return Err(format!("the run of {} in `{row}` ended with {}", system.name(), output.status).into());
    }
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// The child process of [`isolated`]. Its end also ends the members.
pub(super) fn main(system: System, row: &Row) -> Result<()> {
    network::build(row)?;
    let _server = if system == System::Nats {
        let mut command = network::on_host(row.members, "nats-server");
        Some(Server::start(command.args(["--addr", &network::address(row.members).to_string()]))?)
    } else {
        None
    };
    let mut members = Vec::new();
    for number in 0..row.members {
        members.push(Member::start(system, row, number)?);
    }
    let start = clock() + SETTLE;
    for member in &mut members {
        writeln!(member.input, "{}", start.as_micros())?;
    }
    thread::sleep(SETTLE + WARM_UP);
    let before = CpuTicks::read()?;
    thread::sleep(BEFORE_CUT);
    let first_reader = row.publishers + row.cut;
    for number in row.publishers..first_reader {
        network::cut(number)?;
    }
    thread::sleep(MEASURED - BEFORE_CUT);
    let busy_cpu_percent = CpuTicks::read()?.busy_percent_since(&before);
    let mut readings = Vec::new();
    for reader in &mut members[usize::from(first_reader)..] {
        readings.push(serde_json::from_str(&reader.read_line()?)?);
    }
    println!("{}", serde_json::to_string(&summarize(&readings, busy_cpu_percent))?);
    Ok(())
}

fn summarize(readings: &[Reading], busy_cpu_percent: f64) -> Figures {
    let bytes = readings.iter().map(|reading| reading.busy_bytes).min().unwrap_or(0);
    let mut delays: Vec<Duration> =
        readings.iter().flat_map(|reading| &reading.chat_delays).copied().collect();
    delays.sort_unstable();
    let percentile = |percent: usize| {
        let delay = delays.get(readings.len() * CHAT_MESSAGES * percent / 100)?;
        Some(delay.as_secs_f64() * 1e3)
    };
    let counts = || readings.iter().filter_map(|reading| reading.counts);
    let duplicates: u64 = counts().map(|counts| counts.duplicates).sum();
    let delivered: u64 = counts().map(|counts| counts.delivered).sum();
    Figures {
        slowest_mbit: bytes as f64 * 8e-6 / MEASURED.as_secs_f64(),
        chat_median_ms: percentile(50),
        chat_p99_ms: percentile(99),
        duplicates_percent: (delivered > 0).then(|| duplicates as f64 * 100.0 / delivered as f64),
        busy_cpu_percent,
    }
}

/// A member's process.
struct Member {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Member {
    /// Returns when the member has subscribed.
    fn start(system: System, row: &Row, number: u8) -> Result<Self> {
        let mut command = network::on_host(number, env::current_exe()?);
        command.args(["lines", "member", system.name(), &row.to_string(), &number.to_string()]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let input = child.stdin.take().ok_or("a member has no input")?;
        let output = BufReader::new(child.stdout.take().ok_or("a member has no output")?);
        let mut member = Self { child, input, output };
        member.read_line()?;
        Ok(member)
    }

    fn read_line(&mut self) -> Result<String> {
        let mut line = String::new();
        if self.output.read_line(&mut line)? == 0 {
            return Err(format!("a member ended with {}", self.child.wait()?).into());
        }
        Ok(line)
    }
}

/// The time that all processors have spent since boot.
struct CpuTicks {
    idle: u64,
    total: u64,
}

impl CpuTicks {
    fn read() -> Result<Self> {
        let stat = fs::read_to_string("/proc/stat")?;
        // user, nice, system, idle, iowait, irq, softirq and steal: see proc_stat(5).
        let fields = stat.split_whitespace().skip(1).take(8);
        let ticks: Vec<u64> = fields.map(str::parse).collect::<std::result::Result<_, _>>()?;
        Ok(Self { idle: ticks.iter().skip(3).take(2).sum(), total: ticks.iter().sum() })
    }

    fn busy_percent_since(&self, before: &Self) -> f64 {
        100.0 - (self.idle - before.idle) as f64 * 100.0 / (self.total - before.total) as f64
    }
}
