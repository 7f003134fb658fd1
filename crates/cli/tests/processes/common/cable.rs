//! A test helper that creates virtual hosts, which are network namespaces connected by veth pairs.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use super::{Place, Proc, command_of};

/// nftables rules of a home NAT: masquerade behind one external address, and drop unsolicited inbound
/// traffic.
const HOME_NAT_RULES: &str = "
table ip nat {
    chain leaving { type nat hook postrouting priority 100; oifname outside masquerade; }
}
table ip filter {
    chain to_itself { type filter hook input priority 0; iifname outside ct state new drop; }
    chain passing { type filter hook forward priority 0; iifname outside ct state new drop; }
}
";

/// Connected network namespaces, removed on drop.
pub(crate) struct Cable {
    ends: Vec<String>,
}

impl Cable {
    /// Creates two hosts at 10.77.0.1 and 10.77.0.2, or returns why this machine cannot.
    pub(crate) fn new() -> Result<Self, String> {
        let cable = Self::hosts(2)?;
        cable.join("cable", 0, 1)?;
        for (end, address) in cable.ends.iter().zip(["10.77.0.1/24", "10.77.0.2/24"]) {
            ip(&["-n", end, "address", "add", address, "dev", "cable"])?;
            // The default route carries multicast over the veth pair.
            ip(&["-n", end, "route", "add", "default", "dev", "cable"])?;
        }
        Ok(cable)
    }

    /// Creates three hosts in a line that have only IPv6 link-local addresses. The first and the last host
    /// can communicate only through the middle one.
    pub(crate) fn line_without_addresses() -> Result<Self, String> {
        let line = Self::hosts(3)?;
        line.join("left", 0, 1)?;
        line.join("right", 1, 2)?;
        Ok(line)
    }

    /// Creates two hosts on a cable that has only IPv6 link-local addresses. Each host also has `bridges`
    /// isolated networks, with the same addresses on both, and with lower interface indexes than the cable.
    pub(crate) fn with_bridges(bridges: usize) -> Result<Self, String> {
        let cable = Self::hosts(2)?;
        for (end, number) in cable.ends.iter().flat_map(|end| (0..bridges).map(move |number| (end, number))) {
            let [bridge, container] = ["br-", "veth"].map(|prefix| format!("{prefix}{number}"));
            ip(&["-n", end, "link", "add", &bridge, "up", "type", "veth", "peer", "name", &container])?;
            ip(&["-n", end, "link", "set", &container, "up"])?;
            ip(&["-n", end, "address", "add", &format!("172.17.{number}.1/24"), "dev", &bridge])?;
        }
        cable.join("cable", 0, 1)?;
        Ok(cable)
    }

    /// Creates two hosts (0 and 1), each behind a home NAT, and a public host (2) at [`HUB`](Self::HUB).
    pub(crate) fn homes() -> Result<Self, String> {
        let homes = Self::hosts(5)?;
        let (hub, routers) = (2, [3, 4]);
        let at_hub = &homes.ends[hub];
        ip(&["-n", at_hub, "link", "add", "name", "world", "type", "bridge"])?;
        ip(&["-n", at_hub, "address", "add", &format!("{}/24", Self::HUB), "dev", "world"])?;
        ip(&["-n", at_hub, "link", "set", "world", "up"])?;
        for (home, router) in routers.into_iter().enumerate() {
            let (inside, outside, port) = (&homes.ends[home], &homes.ends[router], format!("home{home}"));
            homes.join("inside", home, router)?;
            ip(&["-n", inside, "address", "add", &format!("10.0.{home}.2/24"), "dev", "inside"])?;
            ip(&["-n", outside, "address", "add", &format!("10.0.{home}.1/24"), "dev", "inside"])?;
            ip(&["-n", inside, "route", "add", "default", "via", &format!("10.0.{home}.1")])?;
            homes.join("outside", router, hub)?;
            ip(&["-n", outside, "address", "add", &format!("203.0.113.{}/24", home + 1), "dev", "outside"])?;
            ip(&["-n", at_hub, "link", "set", "outside", "name", &port, "master", "world", "up"])?;
            let forwards = "echo 1 > /proc/sys/net/ipv4/ip_forward";
            ip(&["netns", "exec", outside, "sh", "-c", forwards])?;
            let nft = ["netns", "exec", outside, "nft", "-f", "-"];
            let mut nft = Command::new("ip").args(nft).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn();
            let nft = nft.as_mut().map_err(|error| error.to_string())?;
            // The write fails if `nft` is missing, which the exit status reports.
            let _ = nft.stdin.take().map(|mut stdin| stdin.write_all(HOME_NAT_RULES.as_bytes()));
            if !nft.wait().is_ok_and(|status| status.success()) {
                return Err("no `nft` that translates addresses".into());
            }
        }
        Ok(homes)
    }

    /// The address of the public host in [`homes`](Self::homes).
    pub(crate) const HUB: &str = "203.0.113.9";

    fn hosts(count: usize) -> Result<Self, String> {
        // Tests in one process may run concurrently.
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let id = format!("{}n{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let hosts = Self { ends: (0..count).map(|host| format!("pc{id}h{host}")).collect() };
        for end in &hosts.ends {
            ip(&["netns", "add", end])?;
            ip(&["-n", end, "link", "set", "lo", "up"])?;
            // Disable duplicate address detection, so that IPv6 addresses are usable immediately. They cannot
            // collide here.
            let at_once = "echo 0 > /proc/sys/net/ipv6/conf/default/accept_dad";
            let _ = Command::new("ip").args(["netns", "exec", end, "sh", "-c", at_once]).output();
        }
        Ok(hosts)
    }

    fn join(&self, name: &str, one: usize, other: usize) -> Result<(), String> {
        let [a, b] = [one, other].map(|end| self.ends[end].as_str());
        ip(&["link", "add", name, "netns", a, "type", "veth", "peer", "name", name, "netns", b])?;
        ip(&["-n", a, "link", "set", name, "up"])?;
        ip(&["-n", b, "link", "set", name, "up"])
    }

    /// Starts a node on host `end` with the mesh name, the credential and the options in `more`.
    pub(crate) fn node(&self, end: usize, name: &str, place: &Place, more: &[&str]) -> Proc {
        let mut command = self.command(end, &["node", "m", "--json"]);
        command.arg(place.credential()).args(more);
        Proc::start(name, command)
    }

    /// Builds a command that runs on host `end`, without inherited `PEERCHANNEL_` variables.
    pub(crate) fn command(&self, end: usize, args: &[&str]) -> Command {
        self.command_of(end, Path::new(env!("CARGO_BIN_EXE_peerchannel")), args)
    }

    /// Like [`command`](Self::command), with another build of the binary.
    pub(crate) fn command_of(&self, end: usize, binary: &Path, args: &[&str]) -> Command {
        let mut command = command_of(Path::new("ip"), ["netns", "exec", &self.ends[end]]);
        command.arg(binary).args(args);
        command
    }

    /// Runs `ip` on host `end`.
    pub(crate) fn ip(&self, end: usize, args: &[&str]) {
        ip(&[&["-n", &self.ends[end]], args].concat()).unwrap();
    }
}

impl Drop for Cable {
    fn drop(&mut self) {
        for end in &self.ends {
            // Fails harmlessly if the namespace was never created.
            let _ = Command::new("ip").args(["netns", "del", end]).output();
        }
    }
}

fn ip(args: &[&str]) -> Result<(), String> {
    let output =
        Command::new("ip").args(args).output().map_err(|error| format!("no `ip` command: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("ip {}: {}", args.join(" "), String::from_utf8_lossy(&output.stderr).trim()))
}
