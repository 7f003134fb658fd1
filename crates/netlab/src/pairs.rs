//! Scenarios for two members behind any two kinds of NAT or firewall. The directory service is the only
//! public host.

use std::thread::sleep;
use std::time::Duration;

use peerchannel::{Path, Status};

use crate::member::{Member, STEP_TIMEOUT};
use crate::service::Service;
use crate::{Access, Lab, Result};

/// Target time for two members to establish a link. It leaves time for one handshake timeout.
pub const LINKED_WITHIN: Duration = Duration::from_secs(5);

/// Time after which a broken link has certainly timed out.
const TIMED_OUT: Duration = Duration::from_secs(10);

/// An idle period that exceeds the shortest UDP mapping timeout of the lab's NATs.
const MAPPING_EXPIRED: Duration = Duration::from_secs(25);

const ALL: [Access; 9] = [
    Access::Home,
    Access::Double,
    Access::Symmetric,
    Access::Carrier,
    Access::Timeout20,
    Access::Rebinding,
    Access::Mtu1280,
    Access::Ipv6Firewall,
    Access::Tcp443,
];

/// The result for a pair that completed all transfers.
#[derive(Debug, Clone, Copy)]
pub struct Outcome {
    /// Time from the second member's start until both members had the link.
    pub linked_after: Duration,
    /// The network path between the members at the end of the scenario.
    pub path: Path,
}

/// Returns every unordered pair of `Access` variants, which are the lab's kinds of NAT and firewall.
#[must_use]
pub fn all() -> Vec<[Access; 2]> {
    ALL.iter().enumerate().flat_map(|(index, one)| ALL[index..].iter().map(|other| [*one, *other])).collect()
}

/// Returns whether hole punching can find a direct path between the pair.
#[must_use]
pub fn is_punchable(pair: [Access; 2]) -> bool {
    let is_blocked =
        |access: &Access| matches!(access, Access::Symmetric | Access::Tcp443 | Access::Ipv6Firewall);
    pair == [Access::Ipv6Firewall; 2] || (pair != [Access::Carrier; 2] && !pair.iter().any(is_blocked))
}

/// Runs the scenario for two members behind the given kinds of NAT or firewall. The members link, and each
/// sends the other a broadcast, a private message, a request and a file.
///
/// They repeat this exchange after a NAT rebinding and after 25 s of silence. If hole punching works for the
/// pair, they also repeat it after the directory service is killed. The link must never be lost.
pub fn run(pair: [Access; 2]) -> Result<Outcome> {
    let mut lab = Lab::new()?;
    let service = Service::start(&lab.public()?)?;
    let hosts = [lab.host(pair[0])?, lab.host(pair[1])?];
    let (mut ann, mut bob) =
        (Member::join(&hosts[0], service.uri())?, Member::join(&hosts[1], service.uri())?);
    let linked_after = ann.link_to(&bob, STEP_TIMEOUT)?;
    let talk = || ann.talk_to(&bob).and_then(|()| bob.talk_to(&ann));
    let await_direct = || {
        let is_direct =
            |status: &Status| status.neighbors.iter().any(|link| !matches!(link.path, Path::Relayed { .. }));
        let mut members = [&ann, &bob].into_iter().filter(|_| is_punchable(pair));
        members.try_for_each(|member| member.until("a direct path", STEP_TIMEOUT, is_direct).map(drop))
    };
    talk()?;
    await_direct()?;
    if pair.contains(&Access::Rebinding) {
        for (host, _) in hosts.iter().zip(pair).filter(|(_, access)| *access == Access::Rebinding) {
            lab.rebind(host)?;
        }
        talk().map_err(|error| format!("after rebinding: {error}"))?;
        sleep(TIMED_OUT);
        await_direct()?;
    }
    if pair.contains(&Access::Timeout20) {
        sleep(MAPPING_EXPIRED);
        talk().map_err(|error| format!("after silence: {error}"))?;
    }
    if is_punchable(pair) {
        drop(service);
        sleep(TIMED_OUT);
        talk().map_err(|error| format!("without the service: {error}"))?;
    }
    let path = ann.path()?;
    ann.check_no_link_was_lost()?;
    bob.check_no_link_was_lost()?;
    Ok(Outcome { linked_after, path })
}
