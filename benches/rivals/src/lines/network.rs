//! A star of network namespaces, in which every host has a line of its own.
//!
//! The center is the namespace of the process that builds the star. That process has its own user, mount and PID
//! namespaces too, so it needs no root, no packet leaves the machine, and everything ends with it.

use std::ffi::OsStr;
use std::fs;
use std::net::Ipv4Addr;
use std::process::Command;

use super::delay;
use super::row::Row;
use crate::contender::Result;
use crate::spawn::UNSHARE;

/// Gives `ip netns` a folder of its own, and marks the process that the script then runs.
const ENTER: &str =
    "mount -t tmpfs none /run && export RIVALS_LINES=1 PATH=$PATH:/usr/sbin:/sbin && exec \"$0\" \"$@\"";

/// Returns a command that runs `program` in new namespaces, where it may [`build`] the star.
pub(super) fn isolate(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("unshare");
    command.args(UNSHARE).args(["--mount-proc", "sh", "-c", ENTER]).arg(program);
    command
}

/// Creates a host for each member of `row`, and one more for a server.
pub(super) fn build(row: &Row) -> Result<()> {
    if std::env::var_os("RIVALS_LINES").is_none() {
        return Err("a run would change this machine's network: start it with `rivals lines ROW`".into());
    }
    fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
    for number in 0..=row.members {
        let mut script = Command::new("sh");
        script.args(["-c", include_str!("line.sh"), "line.sh"]);
        script.args([u32::from(number), row.uplink, row.downlink].map(|value| value.to_string()));
        if !script.status()?.success() {
            return Err(
                "cannot create a line: it needs iproute2, nsenter, and a kernel with veth and tbf".into()
            );
        }
    }
    if !row.rtt.is_zero() || row.loss_percent > 0 {
        add_delay(row)?;
    }
    Ok(())
}

/// Routes every packet that arrives from a line through the delay device, and from there to its destination.
fn add_delay(row: &Row) -> Result<()> {
    delay::start(row.rtt / 2, row.loss_percent)?;
    for interface in ["all", delay::DEVICE] {
        fs::write(format!("/proc/sys/net/ipv4/conf/{interface}/rp_filter"), "0")?;
    }
    ip(&format!("link set {} mtu 1500 txqueuelen 10000 up", delay::DEVICE))?;
    ip(&format!("route add default dev {} table 100", delay::DEVICE))?;
    for number in 0..=row.members {
        ip(&format!("rule add iif line{number} table 100"))?;
    }
    Ok(())
}

/// Silently drops all packets to and from a host.
pub(super) fn cut(number: u8) -> Result<()> {
    ip(&format!("rule add priority 1 from {} blackhole", address(number)))?;
    ip(&format!("rule add priority 1 to {} blackhole", address(number)))
}

fn ip(args: &str) -> Result<()> {
    if Command::new("ip").args(args.split(' ')).status()?.success() {
        Ok(())
    } else {
        Err(format!("`ip {args}` failed").into())
    }
}

/// Returns a command that runs `program` on a host.
pub(super) fn on_host(number: u8, program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net=/run/netns/host{number}")).arg(program);
    command
}

pub(super) const fn address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, number, 2)
}
