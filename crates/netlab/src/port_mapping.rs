//! Scenarios in which members request port mappings from miniupnpd on their home router.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use peerchannel::Mesh;

use crate::member::{MESH, Member, STEP_TIMEOUT};
use crate::{Access, Host, Lab, Result};

/// The path at which Debian installs miniupnpd.
const MINIUPNPD: &str = "/usr/sbin/miniupnpd";

/// The nftables chains to which miniupnpd adds its rules, under their default names.
const CHAINS: &str = "table inet filter {
    chain miniupnpd { }
    chain prerouting_miniupnpd { }
    chain postrouting_miniupnpd { }
    chain pre { type nat hook prerouting priority -100; jump prerouting_miniupnpd; }
}";

/// The port mapping protocol that the router offers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// PCP. miniupnpd cannot offer NAT-PMP without it.
    Pcp,
    /// UPnP IGD.
    Upnp,
}

/// Whether miniupnpd is installed.
#[must_use]
pub fn is_available() -> bool {
    Path::new(MINIUPNPD).exists()
}

/// Runs the port mapping scenario, and returns the time until the port was mapped.
///
/// A member behind a home NAT maps its port, and a peer behind a symmetric NAT dials the mapped address. The
/// mapping must be released when the member leaves.
pub fn run(protocol: Protocol) -> Result<Duration> {
    let mut lab = Lab::new()?;
    let (home, other) = (lab.host(Access::Home)?, lab.host(Access::Symmetric)?);
    let (router, folder) = (home.router()?, tempfile::tempdir()?);
    let _daemon = Daemon::start(router, protocol, folder.path())?;
    let ann = Member::join_with(&home, Mesh::join(MESH).open().resolver("none").port_mapping(true))?;
    let mapped =
        ann.until("a mapping", STEP_TIMEOUT, |status| status.mapped.is_some())?.mapped.ok_or("no mapping")?;
    let mapped_after = ann.started.elapsed();
    ann.until("advertising it", STEP_TIMEOUT, move |status| status.advertised.first() == Some(&mapped))?;
    let bob = Member::join(&other, &format!("static:{mapped}"))?;
    bob.link_to(&ann, STEP_TIMEOUT)?;
    bob.talk_to(&ann)?;
    let is_mapped = || Ok(router.nft("list chain inet filter prerouting_miniupnpd")?.contains("dnat"));
    until("the mapping is in the router", is_mapped)?;
    let left = ann.start("leaving", STEP_TIMEOUT, async |mesh| {
        mesh.leave().await;
        Ok(())
    });
    left.wait()?;
    until("the mapping is released", || is_mapped().map(|is_mapped| !is_mapped))?;
    Ok(mapped_after)
}

/// Lets two members on one LAN map the same port by UPnP. A peer outside must reach each at its mapped
/// address.
pub fn contend_for_a_port() -> Result<()> {
    let mut lab = Lab::new()?;
    let (home, outside, folder) =
        (lab.host(Access::Home)?, lab.host(Access::Symmetric)?, tempfile::tempdir()?);
    let _daemon = Daemon::start(home.router()?, Protocol::Upnp, folder.path())?;
    let mut members = Vec::new();
    for host in [lab.beside(&home)?, home] {
        let join = Mesh::join(MESH).open().resolver("none").listen(SocketAddr::from(([0; 4], 4555)));
        let member = Member::join_with(&host, join.port_mapping(true))?;
        let status = member.until("a mapping", STEP_TIMEOUT, |status| status.mapped.is_some())?;
        members.push((member, status.mapped.ok_or("no mapping")?));
    }
    for (member, mapped) in &members {
        Member::join(&outside, &format!("static:{mapped}"))?.link_to(member, STEP_TIMEOUT)?;
    }
    Ok(())
}

fn until(what: &str, holds: impl Fn() -> Result<bool>) -> Result<()> {
    let started = Instant::now();
    while !holds()? {
        if started.elapsed() > STEP_TIMEOUT {
            return Err(format!("timed out waiting until {what}").into());
        }
        sleep(Duration::from_millis(50));
    }
    Ok(())
}

struct Daemon(Child);

impl Daemon {
    fn start(router: &Host, protocol: Protocol, folder: &Path) -> Result<Self> {
        router.nft(CHAINS)?;
        let (pcp, upnp, port) =
            if protocol == Protocol::Pcp { ("yes", "no", 5351) } else { ("no", "yes", 1900) };
        let config = folder.join("miniupnpd.conf");
        std::fs::write(
            &config,
            format!(
                "ext_ifname=e0\nlistening_ip=lan\nenable_natpmp={pcp}\nenable_upnp={upnp}\nsecure_mode=yes\n\
                 uuid=3d3cec3a-8cf0-11e0-98ee-001a6bd2d07b\nallow 1024-65535 192.168.0.0/16 1024-65535\n"
            ),
        )?;
        let mut command = router.command(MINIUPNPD);
        command.arg("-d").arg("-f").arg(config).arg("-P").arg(folder.join("pid"));
        let daemon = Self(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
        let sockets = || router.enter(|| Ok(std::fs::read_to_string("/proc/thread-self/net/udp")?));
        until("miniupnpd listens", || Ok(sockets()?.contains(&format!(":{port:04X} "))))?;
        Ok(daemon)
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
