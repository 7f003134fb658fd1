//! Network namespaces, the veth pairs between them, and NAT routers.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread::{self, JoinHandle};

use nix::sched::{CloneFlags, setns};

use crate::Result;

/// The /24 prefix of the lab's simulated Internet. It is a public range because miniupnpd rejects the
/// documentation ranges. That is safe, since no packet leaves the namespaces.
const INTERNET: [u8; 3] = [11, 0, 0];

/// How a host is connected to the Internet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// A router with a port-preserving NAT that admits only replies.
    Home,
    /// Two home NATs in series.
    Double,
    /// A NAT that picks a random port for each destination.
    Symmetric,
    /// A home router behind a carrier-grade NAT without hairpinning. All such hosts share that NAT.
    Carrier,
    /// A home NAT whose UDP mappings expire after 20 s.
    Timeout20,
    /// A home router whose public address will change: see [`Lab::rebind`].
    Rebinding,
    /// A home router on a line with an MTU of 1280.
    Mtu1280,
    /// IPv6 only, behind a stateful firewall.
    Ipv6Firewall,
    /// A home router that allows only outbound TCP to port 443.
    Tcp443,
}

/// A host or router of the lab, implemented as one network namespace. Its uplink interface is `e0`. A router
/// also has the bridge `lan` on its private side.
#[derive(Debug, Clone)]
pub struct Host {
    namespace: String,
    number: u8,
    /// The IPv4 address of the host's uplink interface.
    pub ip: Ipv4Addr,
    /// The /24 prefix of the LAN behind this host, if it is a router.
    inner: Option<[u8; 3]>,
    router: Option<Box<Host>>,
}

/// A set of namespaces, removed when it is dropped.
#[derive(Debug)]
pub struct Lab {
    namespaces: Vec<String>,
    internet: Host,
    carrier: Option<Host>,
}

impl Lab {
    /// Creates a lab that contains only the simulated Internet, without hosts. Fails if network namespaces or
    /// nftables are unavailable.
    pub fn new() -> Result<Self> {
        let internet = Host::named(0);
        let mut lab = Self { namespaces: Vec::new(), internet: internet.clone(), carrier: None };
        lab.create(&internet)?;
        internet.make_lan(INTERNET)?;
        // Packets to private addresses vanish without an ICMP error.
        internet.ip("addr add 2001:db8::1/64 dev lan\nroute add blackhole default")?;
        internet.nft("table ip probe {\nchain post { type nat hook postrouting priority 100; }\n}\ndelete table ip probe")?;
        Ok(lab)
    }

    /// Adds a host with public IPv4 and IPv6 addresses.
    pub fn public(&mut self) -> Result<Host> {
        let host = self.attach(&self.internet.clone(), 1500)?;
        host.ip(&format!("addr add {}/64 dev e0\nroute add ::/0 via 2001:db8::1", host.ipv6()))?;
        Ok(host)
    }

    /// Adds a host with the given kind of access, behind its own routers.
    pub fn host(&mut self, access: Access) -> Result<Host> {
        let up = match (access, self.carrier.clone()) {
            (Access::Ipv6Firewall, _) => return self.ipv6_host(),
            (Access::Carrier, Some(carrier)) => carrier,
            (Access::Carrier | Access::Double, _) => {
                self.router(&self.internet.clone(), [100, 64], Access::Home)?
            }
            _ => self.internet.clone(),
        };
        if access == Access::Carrier {
            self.carrier = Some(up.clone());
        }
        let router = self.router(&up, [192, 168], access)?;
        self.attach(&router, 1500)
    }

    /// Adds a host on the same LAN as `host`.
    pub fn beside(&mut self, host: &Host) -> Result<Host> {
        self.attach(host.router()?, 1500)
    }

    /// Adds a host without interfaces.
    pub fn unplugged(&mut self) -> Result<Host> {
        let host = Host::named(u8::try_from(self.namespaces.len())?);
        self.create(&host)?;
        Ok(host)
    }

    /// Changes the public address of the router in front of `host`. This invalidates all of the router's NAT
    /// mappings.
    pub fn rebind(&self, host: &Host) -> Result<()> {
        let (router, [a, b, c]) = (host.router()?, INTERNET);
        let new = Ipv4Addr::new(a, b, c, 254 - router.number);
        router.ip(&format!(
            "addr del {}/24 dev e0\naddr add {new}/24 dev e0\nroute replace default via {a}.{b}.{c}.1",
            router.ip
        ))
    }

    fn create(&mut self, host: &Host) -> Result<()> {
        run(Command::new("ip").args(["netns", "add", &host.namespace]), "")?;
        self.namespaces.push(host.namespace.clone());
        host.sysctl("ipv4/ip_forward", "1")?;
        host.sysctl("ipv4/tcp_no_metrics_save", "1")?;
        host.sysctl("ipv6/conf/all/forwarding", "1")?;
        host.sysctl("ipv6/conf/default/accept_dad", "0")?;
        host.ip("link set lo up")
    }

    fn attach(&mut self, up: &Host, mtu: u32) -> Result<Host> {
        let mut host = self.unplugged()?;
        let ([a, b, c], number) = (up.subnet(), host.number);
        host.ip = Ipv4Addr::new(a, b, c, number + 1);
        host.router = (up.number != 0).then(|| Box::new(up.clone()));
        up.ip(&format!(
            "link add name v{number} mtu {mtu} type veth peer name e0 mtu {mtu} netns {}\nlink set v{number} master lan up",
            host.namespace
        ))?;
        // Disable GSO, so that the MTU applies to individual packets.
        host.ip(&format!(
            "addr add {}/24 dev e0\nlink set e0 gso_max_segs 1 up\nroute add default via {a}.{b}.{c}.1",
            host.ip
        ))?;
        Ok(host)
    }

    fn router(&mut self, up: &Host, [a, b]: [u8; 2], access: Access) -> Result<Host> {
        let mut router = self.attach(up, if access == Access::Mtu1280 { 1280 } else { 1500 })?;
        router.inner = Some([a, b, router.number]);
        router.make_lan(router.subnet())?;
        let ports = if access == Access::Symmetric { "fully-random" } else { "" };
        let outbound = if access == Access::Tcp443 { "tcp dport 443 accept; oifname e0 drop;" } else { "" };
        router.nft(&format!(
            "table ip lab {{
                chain post {{ type nat hook postrouting priority 100; oifname e0 masquerade {ports}; }}
                chain inp {{ type filter hook input priority 0; ct state established,related accept; iifname e0 drop; }}
                chain through {{ type filter hook forward priority 0; ct state established,related accept;
                    ct status dnat accept; iifname e0 drop; {outbound} }}
            }}"
        ))?;
        if access == Access::Timeout20 {
            router.sysctl("netfilter/nf_conntrack_udp_timeout", "20")?;
            router.sysctl("netfilter/nf_conntrack_udp_timeout_stream", "20")?;
        }
        Ok(router)
    }

    fn ipv6_host(&mut self) -> Result<Host> {
        let mut router = self.public()?;
        router.inner = Some([192, 168, router.number]);
        router.make_lan(router.subnet())?;
        let prefix = format!("2001:db8:{}:", router.number);
        router.ip(&format!("addr add {prefix}:1/64 dev lan"))?;
        self.internet.ip(&format!("route add {prefix}:/64 via {}", router.ipv6()))?;
        router.nft(
            "table ip6 lab {
                chain through { type filter hook forward priority 0; ct state established,related accept; iifname e0 drop; }
            }",
        )?;
        let host = self.attach(&router, 1500)?;
        host.ip(&format!(
            "addr del {}/24 dev e0\naddr add {prefix}:2/64 dev e0\nroute add ::/0 via {prefix}:1",
            host.ip
        ))?;
        Ok(host)
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        let commands: Vec<String> = self.namespaces.iter().map(|name| format!("netns del {name}")).collect();
        let _ = run(Command::new("ip").args(["-force", "-batch", "-"]), &commands.join("\n"));
    }
}

impl Host {
    fn named(number: u8) -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let namespace = format!("netlab{}n{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        Self { namespace, number, ip: Ipv4Addr::UNSPECIFIED, inner: None, router: None }
    }

    /// Returns the IPv6 address of a public host.
    #[must_use]
    pub fn ipv6(&self) -> IpAddr {
        IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, u16::from(self.number) + 1])
    }

    /// Returns the router in front of this host.
    pub fn router(&self) -> Result<&Self> {
        Ok(self.router.as_deref().ok_or("the host has no router")?)
    }

    /// Returns a command that runs in this namespace.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.namespace]).arg(program);
        command
    }

    /// Returns the namespace's name, as used by `ip netns exec`.
    #[must_use]
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// Runs `ip` commands, one per line.
    pub fn ip(&self, commands: &str) -> Result<()> {
        run(Command::new("ip").args(["-n", &self.namespace, "-batch", "-"]), commands).map(drop)
    }

    /// Runs nftables commands, and returns what they print.
    pub fn nft(&self, commands: &str) -> Result<String> {
        run(self.command("nft").args(["-f", "-"]), commands)
    }

    /// Runs a function on a new thread in this namespace. Threads that the function starts inherit the
    /// namespace.
    pub fn thread<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> JoinHandle<Result<T>> {
        let path = format!("/var/run/netns/{}", self.namespace);
        thread::spawn(move || {
            setns(File::open(path)?, CloneFlags::CLONE_NEWNET)?;
            work()
        })
    }

    /// Runs a function like [`thread`](Self::thread) and waits for its result.
    pub fn enter<T: Send + 'static>(&self, work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
        self.thread(work).join().map_err(|_| "a thread panicked")?
    }

    fn sysctl(&self, name: &'static str, value: &'static str) -> Result<()> {
        self.enter(move || {
            fs::write(format!("/proc/sys/net/{name}"), value)
                .map_err(|error| format!("{name}: {error}").into())
        })
    }

    fn subnet(&self) -> [u8; 3] {
        self.inner.unwrap_or(INTERNET)
    }

    fn make_lan(&self, [a, b, c]: [u8; 3]) -> Result<()> {
        // A fixed MAC address and MTU: a bridge would otherwise take them from its ports.
        self.ip(&format!(
            "link add name lan address 02:00:00:00:00:{:02x} mtu 1500 type bridge mcast_snooping 0
             addr add {a}.{b}.{c}.1/24 dev lan
             link set lan up",
            self.number
        ))
    }
}

/// Runs a command with this input, and returns its output.
fn run(command: &mut Command, input: &str) -> Result<String> {
    let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child = spawned.map_err(|error| format!("cannot run {command:?}: {error}"))?;
    // Ignore write errors: if the command needed its input, its exit status shows that.
    let _ = child.stdin.take().map(|mut stdin| writeln!(stdin, "{input}"));
    let output = child.wait_with_output()?;
    if !output.status.success() {
        return Err(format!(
            "{command:?} with {input:?}: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        )
        .into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
