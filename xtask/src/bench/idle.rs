//! The benchmark of an idle mesh: the traffic and the wakeups of its members while nobody publishes.
//!
//! Five members, each behind a NAT of its own, find each other through a directory. Two such meshes run side
//! by side: one with the defaults, and one in which a member uses the low-power preset. Every host is a
//! network namespace, and none has a route to the machine's interfaces.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::one_shot::{Host, Running, call};
use crate::process::{self, at, cargo, target_dir};

const MEMBERS: usize = 5;

/// Time before the measurement, in which the periodic work of a new member backs off, and the time measured.
/// The latter includes two refreshes of the registration.
const FULL: [Duration; 2] = [Duration::from_mins(6), Duration::from_mins(10)];

/// The same with `--quick`. It measures a member that has just joined, which the preset's target is not for.
const QUICK: [Duration; 2] = [Duration::from_secs(30), Duration::from_secs(45)];

const DEFAULT_MB_MAX: f64 = 30.0;
const LOW_POWER_MB_MAX: f64 = 3.0;
const WAKEUPS_MAX: f64 = 5.0;

const ETHERNET_HEADER: f64 = 14.0;

/// How long a process may take to print an event that the setup waits for.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The rules of a home router. Its UDP mappings expire after 30 s, which is the shortest common timeout.
const NAT: &str = "sysctl -qw net.ipv4.ip_forward=1
    nft 'table ip nat { chain out { type nat hook postrouting priority 100; oifname wan masquerade; }; }'
    nft 'table ip filter { chain in { type filter hook input priority 0; iifname wan ct state new drop; }; }'
    sysctl -qw net.netfilter.nf_conntrack_udp_timeout=30 net.netfilter.nf_conntrack_udp_timeout_stream=30";

/// Runs `cargo xtask bench idle ARGS`.
pub(super) fn run(args: &[&str]) -> Result<(), String> {
    let (mut is_quick, mut checks, mut binary) = (false, false, None);
    let mut args = args.iter().copied();
    while let Some(arg) = args.next() {
        match arg {
            "--quick" => is_quick = true,
            "--check" => checks = true,
            "--command" => binary = Some(PathBuf::from(args.next().ok_or("--command needs a file")?)),
            _ => return Err(format!("`bench idle` has no `{arg}`: see `cargo xtask help`")),
        }
    }
    let binary = if let Some(binary) = binary {
        binary.canonicalize().map_err(at(&binary))?
    } else {
        process::run(&mut cargo(&["build", "--locked", "--release", "--package", "peerchannel-cli"]))?;
        target_dir()?.join("release/peerchannel")
    };
    let meshes = [Mesh::start(&binary, "default")?, Mesh::start(&binary, "low-power")?];
    let [warm_up, measured] = if is_quick { QUICK } else { FULL };
    eprintln!("measuring for {} s, after {} s", measured.as_secs(), warm_up.as_secs());
    sleep(warm_up);
    // Every member of the default mesh is measured: those that dialed have other costs than those dialed.
    let members: Vec<&Member> = meshes[0].members.iter().chain(meshes[1].members.last()).collect();
    let read = || members.iter().map(|member| member.totals()).collect::<Result<Vec<_>, _>>();
    let (before, start) = (read()?, Instant::now());
    sleep(measured);
    let (after, elapsed) = (read()?, start.elapsed());
    meshes.iter().try_for_each(Mesh::check_intact)?;

    println!("| Member | MB a day (target) | Packets a second | Wakeups a second (target) |");
    println!("|---|---:|---:|---:|");
    let mut is_met = true;
    for (index, (before, after)) in before.iter().zip(&after).enumerate() {
        let (name, mb_max) = match index {
            MEMBERS => ("low-power".to_owned(), (!is_quick).then_some(LOW_POWER_MB_MAX)),
            _ => (format!("default, joined as number {}", index + 1), Some(DEFAULT_MB_MAX)),
        };
        let Rates { mb_per_day, packets, wakeups } = after.since(before, elapsed);
        let target = mb_max.map_or_else(|| "none".to_owned(), |max| format!("< {max}"));
        println!("| {name} | {mb_per_day:.2} ({target}) | {packets:.2} | {wakeups:.2} (< {WAKEUPS_MAX}) |");
        is_met &= mb_max.is_none_or(|max| mb_per_day < max) && wakeups < WAKEUPS_MAX;
    }
    if checks && !is_met { Err("a target was missed".into()) } else { Ok(()) }
}

/// A directory and its members. The processes are declared first, so that they end before their hosts.
struct Mesh {
    members: Vec<Member>,
    _directory: Process,
    _internet: Host,
    _home: tempfile::TempDir,
}

impl Mesh {
    /// Starts a mesh whose last member uses `preset`.
    fn start(binary: &Path, preset: &str) -> Result<Self, String> {
        let home = tempfile::tempdir().map_err(|error| format!("a temporary folder: {error}"))?;
        let internet = host().map_err(|error| format!("network namespaces need Linux and root: {error}"))?;
        shell(&internet, "ip link add name core up type bridge; ip address add 203.0.113.1/24 dev core")?;
        let start = |host: &Host, name: &str, args: &[&str]| {
            let mut command = host.command();
            // An empty environment and home folder keep the user's configuration out.
            command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
            command.env("HOME", home.path()).current_dir(home.path()).arg(binary).args(args);
            Process::start(&mut command, home.path().join(name))
        };
        let serve =
            ["resolver", "serve", "--json", "--store", "directory.db", "--listen", "203.0.113.1:4400"];
        let directory = start(&internet, "directory.log", &serve)?;
        let listening = directory.wait_for("listening")?;
        let resolver = listening["resolver"].as_str().ok_or("the directory did not print its URI")?;
        let mut members = Vec::new();
        for number in 1..=MEMBERS {
            let hosts = behind_nat(&internet, number)?;
            let preset = if number == MEMBERS { preset } else { "default" };
            let args = ["node", "idle", "--open", "--resolver", resolver, "--preset", preset];
            let process = start(&hosts[0], &format!("{number}.log"), &args)?;
            process.wait_for(if number == 1 { "listening" } else { "online" })?;
            members.push(Member { process, _hosts: hosts });
        }
        Ok(Self { members, _directory: directory, _internet: internet, _home: home })
    }

    /// Fails unless every member has all others as neighbors and never lost one, since a broken mesh is cheap.
    fn check_intact(&self) -> Result<(), String> {
        for Member { process, .. } in &self.members {
            let (up, down) = (process.events("neighbor_up")?, process.events("neighbor_down")?);
            if up.len() != MEMBERS - 1 || !down.is_empty() {
                return Err(format!("a member gained {} neighbors and lost these: {down:?}", up.len()));
            }
        }
        Ok(())
    }
}

/// Creates a host without IPv6, whose router solicitations would count as traffic.
fn host() -> Result<Host, String> {
    let host = Host::new()?;
    shell(&host, "ip link set lo up; sysctl -qwe net.ipv6.conf.default.disable_ipv6=1")?;
    Ok(host)
}

/// Creates a host and the router that connects it to `internet`.
fn behind_nat(internet: &Host, number: usize) -> Result<[Host; 2], String> {
    let (device, router, lan) = (host()?, host()?, format!("192.168.{number}"));
    let cable = |name: &str, peer: &str, host: &Host| {
        format!("ip link add {name} up type veth peer name {peer} netns {}", host.pid())
    };
    let port = format!("port{number}");
    shell(internet, &format!("{}; ip link set {port} master core", cable(&port, "wan", &router)))?;
    shell(&router, &format!("ip address add 203.0.113.1{number}/24 dev wan; ip link set wan up; {NAT}"))?;
    shell(&router, &format!("{}; ip address add {lan}.1/24 dev lan", cable("lan", "eth0", &device)))?;
    shell(&device, &format!("ip address add {lan}.2/24 dev eth0; ip link set eth0 up"))?;
    shell(&device, &format!("ip route add default via {lan}.1"))?;
    Ok([device, router])
}

fn shell(host: &Host, script: &str) -> Result<(), String> {
    call(host.command().args(["sh", "-ec", script])).map(drop)
}

struct Member {
    process: Process,
    _hosts: [Host; 2],
}

impl Member {
    fn totals(&self) -> Result<Totals, String> {
        let folder = PathBuf::from(format!("/proc/{}", self.process.running.0.id()));
        let read = |path: PathBuf| fs::read_to_string(&path).map_err(at(&path));
        let threads = fs::read_dir(folder.join("task")).map_err(at(&folder))?;
        let statuses: Result<String, _> =
            threads.flatten().map(|thread| read(thread.path().join("status"))).collect();
        Totals::parse(&read(folder.join("net/dev"))?, &statuses?)
            .ok_or_else(|| "unknown format of /proc".into())
    }
}

/// A `peerchannel` process whose JSON lines go to a file.
struct Process {
    running: Running,
    log: PathBuf,
}

impl Process {
    fn start(command: &mut Command, log: PathBuf) -> Result<Self, String> {
        // The open pipe keeps `node` running.
        command.stdin(Stdio::piped()).stdout(File::create(&log).map_err(at(&log))?);
        Ok(Self { running: Running::start(command)?, log })
    }

    fn events(&self, kind: &str) -> Result<Vec<Value>, String> {
        let text = fs::read_to_string(&self.log).map_err(at(&self.log))?;
        let events = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        Ok(events.filter(|event| event["event"] == kind).collect())
    }

    fn wait_for(&self, kind: &str) -> Result<Value, String> {
        let start = Instant::now();
        while start.elapsed() < START_TIMEOUT {
            if let Some(event) = self.events(kind)?.pop() {
                return Ok(event);
            }
            sleep(Duration::from_millis(50));
        }
        Err(format!("{}: no `{kind}` event within {START_TIMEOUT:?}", self.log.display()))
    }
}

/// A member's counters: IP bytes and packets in both directions, and voluntary context switches.
#[derive(Debug, Default, PartialEq)]
struct Totals {
    bytes: f64,
    packets: f64,
    wakeups: f64,
}

#[derive(Debug, PartialEq)]
struct Rates {
    mb_per_day: f64,
    packets: f64,
    wakeups: f64,
}

impl Totals {
    /// Parses `/proc/PID/net/dev` and the concatenated `status` files of all threads.
    fn parse(interfaces: &str, statuses: &str) -> Option<Self> {
        let line = interfaces.lines().find_map(|line| line.trim_start().strip_prefix("eth0:"))?;
        let field = |index| line.split_whitespace().nth(index)?.parse::<f64>().ok();
        let packets = field(1)? + field(9)?;
        let switches = statuses.lines().filter_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
        let wakeups = switches.map(|count| count.trim().parse::<f64>().ok()).sum::<Option<f64>>()?;
        Some(Self { bytes: field(0)? + field(8)? - ETHERNET_HEADER * packets, packets, wakeups })
    }

    fn since(&self, before: &Self, elapsed: Duration) -> Rates {
        let seconds = elapsed.as_secs_f64();
        Rates {
            mb_per_day: (self.bytes - before.bytes) / seconds * 86_400.0 / 1e6,
            packets: (self.packets - before.packets) / seconds,
            wakeups: (self.wakeups - before.wakeups) / seconds,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_cover_both_directions_and_all_threads_without_ethernet_headers() {
        let interfaces = "    lo: 9 9 0 0 0 0 0 0 9 9 0 0\n  eth0: 640 10 0 0 0 0 0 0 640 10 0 0\n";
        let statuses =
            "voluntary_ctxt_switches:\t30\nnonvoluntary_ctxt_switches:\t7\nvoluntary_ctxt_switches:\t10\n";
        let totals = Totals::parse(interfaces, statuses).unwrap();
        let rates = totals.since(&Totals::default(), Duration::from_secs(10));
        assert_eq!(rates, Rates { mb_per_day: 8.64, packets: 2.0, wakeups: 4.0 });
    }
}
