//! The `doctor` check that briefly joins a mesh and reports whether discovery and admission work.

use std::time::Duration;

use peerchannel::security::{RosterEntry, Standing};
use peerchannel::{CertificateRefusal, Events, MemberStatus, Mesh, MeshEvent, NodeId, Refusal, ResolverInfo};
use tokio::time::{Instant, sleep, timeout_at};

use super::{Finding, archives, network};
use crate::args::{MeshOptions, Settings, admits, duration_text};
use crate::commands::roster;
use crate::credential::member_file;
use crate::failure::Failure;
use crate::refusals::{REFUSED_GRACE, explained};
use crate::session::{self, hint};
use crate::signals::Stop;
use crate::watch::is_discovery_disabled;

/// Maximum number of findings from mesh events. Repeated findings are reported once.
const FINDINGS_MAX: usize = 16;

/// Interval between polls of the resolver and member state.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Time within which a joining node is expected to finish its initial dials. `doctor` waits at most this long
/// before it warns of nodes that resolvers list but that are not members.
const DIALED_WITHIN: Duration = Duration::from_secs(6);

/// Joins the mesh, waits for a neighbor, collects the findings and leaves.
pub(super) async fn examine(
    name: Option<&str>,
    options: MeshOptions,
    settings: &Settings,
    time_limit: Duration,
    stop: &mut Stop,
) -> Result<Vec<(&'static str, Finding)>, Failure> {
    let complete = settings.complete(options.clone());
    let chosen = complete.has_credential() || complete.has_certificate() || complete.ticket_file.is_some();
    let mesh_name = session::mesh_name(name, &complete)?;
    let chosen = chosen || name.is_some_and(admits) || member_file(&mesh_name, &complete)?.is_some();
    if !chosen && std::env::var_os("PEERCHANNEL_PASSWORD").is_none() {
        let text = format!(
            "{mesh_name:?} was not joined: give its --password-file, --password-env, --ask-password, --member-file, certificates, --ticket-file or --open"
        );
        return Ok(vec![("mesh", Finding::Warn(text))]);
    }
    let mesh = match session::visit(name, options, settings, stop).await {
        Ok(Some(mesh)) => mesh,
        Ok(None) => return Ok(Vec::new()),
        Err(Failure::Runtime(why)) => return Ok(vec![("mesh", Finding::Fail(why))]),
        Err(failure) => return Err(failure),
    };
    let events = mesh.events();
    let mut warnings = mesh.events();
    let all = async {
        let joined = check_join(&mesh, events, time_limit).await.into_iter().map(|finding| ("mesh", finding));
        let (unreachable_nodes, network, archives) = tokio::join!(
            unreachable_nodes(&mesh, time_limit),
            network::examine(&mesh),
            archives::examine(&mesh, time_limit)
        );
        joined
            .chain(unreachable_nodes.map(|finding| ("mesh", finding)))
            .chain(network)
            .chain(archives)
            .collect()
    };
    let mut findings: Vec<_> = tokio::select! {
        findings = all => findings,
        () = stop.requested() => Vec::new(),
    };
    let enrolled = mesh.roster().await;
    let expiry = mesh.stats().await.ok().and_then(|stats| stats.certificate_expiry);
    session::leave(&mesh).await;
    // A node warns of its expiry when it leaves, at the latest.
    let warning = std::iter::from_fn(|| warnings.try_next())
        .find(|event| matches!(event, MeshEvent::CertificateExpiring { .. }));
    if let Some(warning) = warning {
        findings.push(("certificate", Finding::Warn(warning.to_string())));
    } else if let Some(expiry) = expiry {
        findings.push(("certificate", Finding::Ok(format!("valid until {}", roster::date(expiry)))));
    }
    findings.extend(roster_findings(&mesh, &enrolled).into_iter().map(|finding| ("roster", finding)));
    Ok(findings)
}

/// Reports the enrolled members that need an operator.
fn roster_findings(mesh: &Mesh, enrolled: &[RosterEntry]) -> Vec<Finding> {
    let renew = hint::for_others("renew", mesh.mesh_name(), "");
    let mut findings = Vec::new();
    if let Some(names) = roster::with_standing(enrolled, Standing::Expiring) {
        findings.push(Finding::Warn(format!("about to expire: {names}; as the owner, run `{renew}`")));
    }
    let is_replaced =
        |entry: &RosterEntry| enrolled.iter().any(|it| it.standing.is_active() && it.name == entry.name);
    let mut expired = enrolled.to_vec();
    expired.retain(|entry| entry.standing == Standing::Expired && !is_replaced(entry));
    if let Some(names) = roster::with_standing(&expired, Standing::Expired) {
        findings.push(Finding::Warn(format!(
            "expired: {names}; invite those again that should stay, and expel the others"
        )));
    }
    findings
}

/// Reports each resolver's result, then the neighbor that admitted this node or the reason why none did.
async fn check_join(mesh: &Mesh, events: Events, time_limit: Duration) -> Vec<Finding> {
    let deadline = Instant::now() + time_limit;
    let seen = watch(events, deadline).await;
    // A peer may have dialed this node before its resolvers answered, so wait for them.
    let resolvers = loop {
        let resolvers = mesh.status().await.map_or_default(|status| status.resolvers);
        let all_answered =
            resolvers.iter().all(|resolver| resolver.error.is_some() || resolver.found.is_some());
        if all_answered || Instant::now() >= deadline {
            break resolvers;
        }
        sleep(POLL_INTERVAL).await;
    };
    let mut findings: Vec<Finding> = resolvers.iter().map(resolver_finding).collect();
    let explained = seen.iter().any(|finding| !matches!(finding, Finding::Warn(_)));
    findings.extend(seen);
    if !explained && resolvers.iter().all(is_discovery_disabled) {
        let text = format!(
            "no node connected within {}: other nodes must dial this node's address",
            duration_text(time_limit)
        );
        findings.push(Finding::Warn(text));
    } else if !explained {
        let named = resolvers.iter().map(|resolver| resolver.found.filter(|_| resolver.error.is_none()));
        let why = match named.max().flatten() {
            None if resolvers.iter().any(|resolver| resolver.proxy_failed) => {
                "the directory was reached neither directly nor through the proxy, see above"
            }
            named => why_alone(named),
        };
        let time_limit = duration_text(time_limit);
        findings.push(Finding::Fail(format!("no member answered within {time_limit}: {why}")));
    }
    findings
}

/// Returns a warning if the mesh is probably partitioned. That is the case if this node is online, but
/// resolvers list nodes that are missing from its member list.
async fn unreachable_nodes(mesh: &Mesh, time_limit: Duration) -> Option<Finding> {
    let deadline = Instant::now() + time_limit.min(DIALED_WITHIN);
    while mesh.is_online() {
        let (status, members) = (mesh.status().await.ok()?, mesh.members().await.ok()?);
        let is_accounted_for = |node: &&NodeId| {
            members.iter().any(|member| member.node == **node && member.status != MemberStatus::Failed)
        };
        let missing: Vec<_> =
            status.resolved.iter().filter(|node| !is_accounted_for(node)).map(NodeId::short).collect();
        // A sample of a large mesh lacks most members.
        if missing.is_empty() || !status.size.complete {
            return None;
        }
        if Instant::now() >= deadline {
            return Some(Finding::Warn(format!(
                "{} of {} registered nodes cannot be reached ({}): the mesh is split, or they crashed and are still registered",
                missing.len(),
                status.resolved.len(),
                missing.join(", "),
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
    None
}

/// Explains why no member was found. `named` is the largest number of nodes that any resolver returned, or
/// `None` if no resolver answered.
const fn why_alone(named: Option<usize>) -> &'static str {
    match named {
        None => {
            "no resolver returned a result, see above; check that each is running, that its address is \
             correct, and that UDP to it is allowed"
        }
        Some(0) => {
            "no resolver knows another node of this mesh; is one running with the same mesh name, \
             --resolver and kind of credential?"
        }
        Some(_) => "is a node of this mesh running at one of the addresses found, and is UDP to it allowed?",
    }
}

/// Converts a resolver's status to a finding. An error is only a warning, since another resolver may find the
/// mesh.
fn resolver_finding(resolver: &ResolverInfo) -> Finding {
    let name = &resolver.resolver;
    if is_discovery_disabled(resolver) {
        return Finding::Ok("none: discovery is disabled".into());
    }
    match (&resolver.error, resolver.found) {
        (Some(error), _) if error.starts_with(name) => Finding::Warn(error.clone()),
        (Some(error), _) => Finding::Warn(format!("{name}: {error}")),
        (None, None) => Finding::Warn(format!("{name} has not answered yet")),
        (None, Some(0)) => Finding::Warn(format!("{name} answers, but knows no other node of this mesh")),
        (None, Some(1)) => Finding::Ok(format!("{name} returned 1 candidate")),
        (None, Some(found)) => Finding::Ok(format!("{name} returned {found} candidates")),
    }
}

async fn watch(mut events: Events, mut deadline: Instant) -> Vec<Finding> {
    let mut findings: Vec<Finding> = Vec::new();
    let mut wrong_password = false;
    while let Ok(Some(event)) = timeout_at(deadline, events.next()).await {
        let finding = match &event {
            MeshEvent::NeighborUp { node, address } => {
                // This node was admitted, so earlier refusals came from nodes outside this mesh: downgrade
                // them.
                for finding in &mut findings {
                    if let Finding::Fail(text) = finding {
                        *finding = Finding::Warn(std::mem::take(text));
                    }
                }
                findings.push(Finding::Ok(format!("{} at {address} admitted this node", node.short())));
                return findings;
            }
            // Report a wrong password once, however many peers refuse it, and shorten the wait: retrying
            // cannot fix it.
            MeshEvent::Refused { reason: Refusal::BadCredential, .. } if wrong_password => continue,
            MeshEvent::Refused { reason: Refusal::BadCredential, .. } => {
                wrong_password = true;
                deadline = deadline.min(Instant::now() + REFUSED_GRACE);
                Finding::Fail(format!("{event}: use the same password as the other members"))
            }
            MeshEvent::Refused { reason: Refusal::UnknownMesh, .. } => {
                Finding::Fail(format!("{}: also check the mesh name", explained(&event)))
            }
            // These refusals explain the failure, so no advice about addresses or ports is needed.
            MeshEvent::Refused {
                reason:
                    Refusal::Certificate { own: true, .. }
                    | Refusal::Certificate { reason: CertificateRefusal::UnknownIssuer, .. }
                    | Refusal::Ticket(_),
                ..
            } => Finding::Fail(explained(&event)),
            MeshEvent::ForeignRevocations { .. } => Finding::Warn(event.to_string()),
            MeshEvent::Refused { reason: Refusal::Oneself, .. } => continue,
            MeshEvent::Refused { .. } => Finding::Warn(event.to_string()),
            MeshEvent::Unreachable { .. } => {
                Finding::Warn(format!("{event}: is it running, and is UDP to it allowed?"))
            }
            _ => continue,
        };
        if findings.len() < FINDINGS_MAX && !findings.contains(&finding) {
            findings.push(finding);
        }
    }
    findings
}
