//! The benchmark of one-shot commands: many calls in a row on the default resolver, as from a script or cron.
//!
//! A long-running member and the calls run on two hosts, which are network namespaces joined by a veth pair.
//! The target is that nothing is printed on stderr, and that no call is much slower than the median.
//! A second table compares `publish` with a password file to `mosquitto_pub -q 1`.

mod mosquitto;

use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::process::{self, at, cargo, shown, target_dir};

/// Target for the time of the slowest call, as a multiple of the median.
const RATIO_MAX: f64 = 5.0;

const CALLS_DEFAULT: usize = 500;

const SERVER_IP: &str = "10.77.0.1";

const PASSWORD: &str = "walnut ferry 83 lantern quartz";

/// A one-shot command, and the long-running member that serves it. Neither includes the mesh name.
struct Workload {
    call: &'static [&'static str],
    member: &'static [&'static str],
}

static WORKLOADS: [Workload; 3] = [
    Workload { call: &["publish", "x", "--channel", "c"], member: &["subscribe", "--channel", "c"] },
    Workload {
        call: &["request", "x", "--channel", "c"],
        member: &["reply", "--channel", "c", "--command", "cat"],
    },
    Workload { call: &["members"], member: &["subscribe", "--channel", "c"] },
];

/// Runs `cargo xtask bench one-shot ARGS`.
pub(super) fn run(args: &[&str]) -> Result<(), String> {
    let options = Options::parse(args)?;
    let binary = match &options.binary {
        Some(binary) => binary.canonicalize().map_err(at(binary))?,
        None => {
            process::run(&mut cargo(&["build", "--locked", "--release", "--package", "peerchannel-cli"]))?;
            target_dir()?.join("release/peerchannel")
        }
    };
    let hosts = Host::pair().map_err(|error| format!("network namespaces need Linux and root: {error}"))?;
    println!("| Command | Calls | Not silent | Member's notes | Median, ms | Maximum, ms | Ratio (target) |");
    println!("|---|---:|---:|---:|---:|---:|---|");
    let mut is_met = true;
    for workload in &options.workloads {
        let figures = measure(workload, &options, &binary, &hosts)?;
        println!("| `{}` | {figures} |", workload.call[0]);
        is_met &= figures.meets_target();
    }
    if options.workloads.iter().any(|workload| workload.call[0] == "publish") {
        is_met &= mosquitto::compare(options.calls, &binary, &hosts)?;
    }
    if options.checks && !is_met { Err("a target was missed".into()) } else { Ok(()) }
}

struct Options {
    workloads: Vec<&'static Workload>,
    calls: usize,
    binary: Option<PathBuf>,
    has_archive: bool,
    has_password: bool,
    checks: bool,
}

impl Options {
    fn parse(args: &[&str]) -> Result<Self, String> {
        let mut options = Self {
            workloads: Vec::new(),
            calls: CALLS_DEFAULT,
            binary: None,
            has_archive: false,
            has_password: false,
            checks: false,
        };
        let mut args = args.iter().copied();
        while let Some(arg) = args.next() {
            match arg {
                "--archive" => options.has_archive = true,
                "--password" => options.has_password = true,
                "--check" => options.checks = true,
                "--command" => options.binary = Some(args.next().ok_or("--command needs a file")?.into()),
                "--calls" => {
                    let calls = args.next().and_then(|text| text.parse().ok()).filter(|calls| *calls > 0);
                    options.calls = calls.ok_or("--calls needs a positive number")?;
                }
                name => {
                    let workload = WORKLOADS.iter().find(|workload| workload.call[0] == name);
                    let unknown = || format!("`bench one-shot` has no `{name}`: see `cargo xtask help`");
                    options.workloads.push(workload.ok_or_else(unknown)?);
                }
            }
        }
        if options.workloads.is_empty() {
            options.workloads.extend(&WORKLOADS);
        }
        Ok(options)
    }
}

fn measure(
    workload: &Workload,
    options: &Options,
    binary: &Path,
    hosts: &[Host; 2],
) -> Result<Figures, String> {
    let [server, client] = hosts;
    let home = tempfile::tempdir().map_err(|error| format!("a temporary folder: {error}"))?;
    let peerchannel = |host: &Host, args: &[&str]| {
        let mut command = isolated(host.command(), home.path());
        command.arg(binary).args([args[0], workload.call[0]]).args(&args[1..]);
        if options.has_password {
            command.env("PEERCHANNEL_PASSWORD", PASSWORD)
        } else {
            command.arg("--open")
        };
        command
    };
    let log = home.path().join("member.log");
    let notes = || fs::read_to_string(&log).map_err(at(&log));
    let _member =
        Running::start(peerchannel(server, workload.member).stderr(File::create(&log).map_err(at(&log))?))?;
    let archive =
        || Running::start(peerchannel(server, &["archive", "--store", "store"]).stderr(Stdio::null()));
    let _archive = options.has_archive.then(archive).transpose()?;

    // The first call waits for the member to start, and is not counted.
    call(&mut peerchannel(client, workload.call))?;
    let at_start = notes()?.lines().count();
    let mut figures = Figures::default();
    for number in 1..=options.calls {
        let (time, stderr) = call(&mut peerchannel(client, workload.call))?;
        figures.times.push(time);
        if !stderr.is_empty() {
            figures.not_silent += 1;
            eprint!("call {number}: {stderr}");
        }
    }
    for note in notes()?.lines().skip(at_start) {
        figures.member_notes += 1;
        eprintln!("member: {note}");
    }
    Ok(figures)
}

/// Gives a command an empty environment and the folder `home`, which keep the user's configuration and cache
/// out.
fn isolated(mut command: Command, home: &Path) -> Command {
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command.envs([("HOME", home), ("XDG_RUNTIME_DIR", home)]).current_dir(home);
    command.stdin(Stdio::null()).stdout(Stdio::null());
    command
}

/// Runs a command that must succeed, and returns its time and its stderr.
pub(super) fn call(command: &mut Command) -> Result<(Duration, String), String> {
    let start = Instant::now();
    let output = command.output().map_err(|error| format!("cannot start `{}`: {error}", shown(command)))?;
    let (time, stderr) = (start.elapsed(), String::from_utf8_lossy(&output.stderr).into_owned());
    if output.status.success() { Ok((time, stderr)) } else { Err(format!("`{}`: {stderr}", shown(command))) }
}

#[derive(Default)]
struct Figures {
    times: Vec<Duration>,
    /// Number of calls that printed on stderr.
    not_silent: usize,
    /// Number of lines that the long-running member printed on stderr.
    member_notes: usize,
}

impl Figures {
    fn meets_target(&self) -> bool {
        let (median, maximum) = self.median_and_maximum();
        self.not_silent == 0 && self.member_notes == 0 && maximum <= median.mul_f64(RATIO_MAX)
    }

    fn median_and_maximum(&self) -> (Duration, Duration) {
        let mut times = self.times.clone();
        times.sort_unstable();
        (times[times.len() / 2], times[times.len() - 1])
    }
}

impl std::fmt::Display for Figures {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (median, maximum) = self.median_and_maximum();
        write!(f, "{} | {} | {} | ", self.times.len(), self.not_silent, self.member_notes)?;
        let ratio = maximum.div_duration_f64(median);
        write!(f, "{} | {} | {ratio:.2} (<= {RATIO_MAX})", median.as_millis(), maximum.as_millis())
    }
}

/// A network namespace, which exists as long as the process that holds it.
pub(super) struct Host(Running);

impl Host {
    /// Creates two hosts on one subnet.
    fn pair() -> Result<[Self; 2], String> {
        let hosts = [Self::new()?, Self::new()?];
        let ip = |host: &Self, args: &str| call(host.command().arg("ip").args(args.split(' ')));
        ip(&hosts[0], &format!("link add eth0 type veth peer name eth0 netns {}", hosts[1].pid()))?;
        for (host, address) in hosts.iter().zip([SERVER_IP, "10.77.0.2"]) {
            ip(host, "link set lo up")?;
            ip(host, &format!("address add {address}/24 dev eth0"))?;
            ip(host, "link set eth0 up")?;
        }
        Ok(hosts)
    }

    pub(super) fn new() -> Result<Self, String> {
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", "echo; exec cat"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut holder = Running::start(&mut command)?;
        // The line shows that the process is in its new namespace.
        let is_ready = holder.0.stdout.as_mut().is_some_and(|stdout| stdout.read_exact(&mut [0]).is_ok());
        if is_ready { Ok(Self(holder)) } else { Err("`unshare --net` failed".into()) }
    }

    /// Returns a command that runs its arguments on this host.
    pub(super) fn command(&self) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--net", "--target", &self.pid().to_string()]);
        command
    }

    /// Runs `work` on a thread of this host. The processes that it starts avoid the cost of `nsenter`.
    #[cfg(target_os = "linux")]
    fn enter<T: Send>(&self, work: impl FnOnce() -> Result<T, String> + Send) -> Result<T, String> {
        let path = PathBuf::from(format!("/proc/{}/ns/net", self.pid()));
        let namespace = File::open(&path).map_err(at(&path))?;
        let entered = || {
            nix::sched::setns(namespace, nix::sched::CloneFlags::CLONE_NEWNET)
                .map_err(|error| format!("cannot enter a network namespace: {error}"))?;
            work()
        };
        std::thread::scope(|scope| scope.spawn(entered).join()).map_err(|_| "the measurement panicked")?
    }

    #[cfg(not(target_os = "linux"))]
    fn enter<T>(&self, _: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
        Err("network namespaces need Linux".into())
    }

    /// Returns the bytes that this host has sent and received, with Ethernet headers.
    fn traffic(&self) -> Result<u64, String> {
        let path = PathBuf::from(format!("/proc/{}/net/dev", self.pid()));
        let table = fs::read_to_string(&path).map_err(at(&path))?;
        let row = table.lines().find_map(|line| line.trim_start().strip_prefix("eth0:")).unwrap_or_default();
        let counters: Vec<u64> = row.split_whitespace().filter_map(|word| word.parse().ok()).collect();
        match counters[..] {
            [received, _, _, _, _, _, _, _, sent, ..] => Ok(received + sent),
            _ => Err(format!("{} has no counters of eth0", path.display())),
        }
    }

    pub(super) fn pid(&self) -> u32 {
        self.0.0.id()
    }
}

/// A process that is killed on drop.
pub(super) struct Running(pub(super) Child);

impl Running {
    pub(super) fn start(command: &mut Command) -> Result<Self, String> {
        command.spawn().map(Self).map_err(|error| format!("cannot start `{}`: {error}", shown(command)))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // Both fail only if the process has already ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_needs_silence_and_no_outlier() {
        let check = |slowest_ms: u64, not_silent: usize, member_notes: usize, is_met: bool| {
            let times = [100, slowest_ms, 90].map(Duration::from_millis).into();
            let figures = Figures { times, not_silent, member_notes };
            assert_eq!(figures.meets_target(), is_met, "{figures}");
        };
        check(499, 0, 0, true);
        check(501, 0, 0, false);
        check(100, 1, 0, false);
        check(100, 0, 1, false);
    }
}
