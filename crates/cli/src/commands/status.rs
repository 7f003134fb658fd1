//! `members` and `status`: join a mesh briefly and print its state.

use std::io::IsTerminal as _;
use std::time::Duration;

use peerchannel::security::Right;
use peerchannel::{MemberInfo, MemberStatus, Mesh, MeshStats, Path, Status};
use serde_json::json;
use tokio::time::{Instant, timeout};

use super::roster;
use crate::args::{LookArgs, MembersArgs, Settings, StatusArgs};
use crate::failure::Failure;
use crate::health;
use crate::json::{Line, status_word};
use crate::output::say;
use crate::printable::printable;
use crate::session::{self, Traffic};
use crate::signals::Stop;
use crate::watch::watch_quietly;

/// Quiet period after joining (a guess). When no mesh event has arrived for this long, the command assumes
/// that its initial links are established.
const QUIET: Duration = Duration::from_millis(400);

/// Maximum time for which the command waits, after joining, for mesh events to pause for the `QUIET` period.
const QUIET_LIMIT: Duration = Duration::from_secs(3);

/// Minimum interval of `--watch`. Faster output would be unreadable.
const WATCH_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The ANSI escape sequence that moves the cursor home and clears the screen.
const CLEAR: &str = "\x1b[H\x1b[2J";

/// Prints the members of the mesh.
pub(super) async fn members(args: MembersArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    let MembersArgs { look: args, all } = args;
    let json = args.json;
    let Some(mesh) = session::visit(args.mesh.as_deref(), args.options, settings, &mut stop).await? else {
        return Ok(());
    };
    let found = tokio::select! {
        found = found(&mesh, args.timeout) => Some(found),
        () = stop.requested() => None,
    };
    let enrolled = if all || json { mesh.roster().await } else { Vec::new() };
    let (members, size) = (mesh.members().await, mesh.size().await);
    session::leave(&mesh).await;
    let Some(found) = found else { return Ok(()) };
    if found.is_err() && !json && !enrolled.is_empty() {
        say(&format!("the roster as this machine last saw it:\n{}", roster::table(&enrolled)))?;
    }
    found?;
    let (members, size) = (members?, size?);
    if json {
        return say(&Line::members(None, &members, size).with_roster(&enrolled).text());
    }
    let left = members.iter().filter(|member| member.status == MemberStatus::Left).count();
    let mut text = members_table(&members, if all { Listing::All } else { Listing::WithoutLeft });
    if !all && left > 0 {
        text += &format!("\n({left} left: --all shows them)");
    }
    if !size.complete {
        text += &format!("\n(a sample: the mesh has about {} members)", size.members);
    }
    if !enrolled.is_empty() {
        text += &format!("\n\nroster:\n{}", roster::table(&enrolled));
    }
    say(&text)
}

/// Which members are listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Listing {
    /// Live and failed members.
    WithoutLeft,
    /// All members, including those that left.
    All,
}

/// Returns the sort rank of a status in the member list.
const fn rank(status: MemberStatus) -> u8 {
    match status {
        MemberStatus::Alive => 0,
        MemberStatus::Failed => 1,
        MemberStatus::Left => 2,
    }
}

/// Prints this node's status, once or, with `--watch`, until a signal.
pub(super) async fn status(args: StatusArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    let StatusArgs { look: args, watch } = args;
    let json = args.json;
    let Some(mesh) = join_briefly(Traffic::All, args, None, settings, &mut stop).await? else {
        return Ok(());
    };
    let result = loop {
        let printed = match (mesh.status().await, mesh.stats().await) {
            (Ok(status), Ok(stats)) if json => say(&status_json(&status, &stats)),
            (Ok(status), Ok(stats)) => {
                // On a terminal, each report replaces the previous one.
                let above = if watch.is_some() && std::io::stdout().is_terminal() { CLEAR } else { "" };
                say(&format!("{above}{}", status_table(&status, &stats)))
            }
            (Err(left), _) | (_, Err(left)) => Err(left.into()),
        };
        let Some(pause) = watch.filter(|_| printed.is_ok()) else { break printed };
        if timeout(pause.max(WATCH_INTERVAL_MIN), stop.requested()).await.is_ok() {
            break Ok(());
        }
    };
    session::leave(&mesh).await;
    result
}

/// Joins, and waits for a link and the initial membership. Returns `None` if a signal interrupts.
pub(super) async fn join_briefly(
    traffic: Traffic,
    args: LookArgs,
    needed: Option<Right>,
    settings: &Settings,
    stop: &mut Stop,
) -> Result<Option<Mesh>, Failure> {
    let Some(mesh) = session::visit_with(traffic, args.mesh.as_deref(), args.options, settings, stop).await?
    else {
        return Ok(None);
    };
    session::require(&mesh, |rights| needed.clone().map_or(Ok(()), |right| rights.check(right))).await?;
    let found = tokio::select! {
        found = found(&mesh, args.timeout) => found,
        () = stop.requested() => {
            session::leave(&mesh).await;
            return Ok(None);
        }
    };
    if let Err(failure) = found {
        session::leave(&mesh).await;
        return Err(failure);
    }
    health::set_ready();
    Ok(Some(mesh))
}

/// Waits for a first link and then for the member list to settle. The error explains why no link came up.
pub(super) async fn found(mesh: &Mesh, time_limit: Duration) -> Result<(), Failure> {
    // The first event subscription starts at the join, so it includes refusals that have already happened.
    let watched = mesh.events();
    let mut events = mesh.events();
    tokio::select! {
        biased;
        online = mesh.wait_online() => online?,
        failure = watch_quietly(mesh, watched, Some(time_limit)) => return Err(failure),
    }
    let limit = Instant::now() + QUIET_LIMIT;
    mesh.wait_members().await?;
    let limit = limit.max(Instant::now() + QUIET);
    while Instant::now() < limit && matches!(timeout(QUIET, events.next()).await, Ok(Some(_))) {}
    Ok(())
}

/// Formats the members as a table, live members first.
pub(super) fn members_table(members: &[MemberInfo], listing: Listing) -> String {
    let mut members: Vec<&MemberInfo> = members
        .iter()
        .filter(|member| listing == Listing::All || member.status != MemberStatus::Left)
        .collect();
    members.sort_by_key(|member| rank(member.status));
    let name = |member: &MemberInfo| name_or_dash(member.name.as_str());
    let width = members.iter().map(|member| name(member).chars().count()).max().unwrap_or(0).max(4);
    let mut text = format!("{:<width$}  {:<10}  {:<6}  addresses", "name", "node", "status");
    for member in members {
        let addresses: Vec<String> = member.addresses.iter().map(ToString::to_string).collect();
        let own = if member.own { " (this node)" } else { "" };
        let status = if member.suspended && member.status == MemberStatus::Alive {
            "break"
        } else {
            status_word(member.status)
        };
        let says = match std::str::from_utf8(&member.metadata) {
            Ok("") => String::new(),
            Ok(text) => format!("  {}", printable(text)),
            Err(_) => format!("  ({} bytes)", member.metadata.len()),
        };
        text += &format!(
            "\n{:<width$}  {:<10}  {:<6}  {}{own}{says}",
            name(member),
            member.node.short(),
            status,
            addresses.join(" "),
        );
        if member.rights.is_restricted() {
            text += &format!("\n{:width$}  rights: {}", "", printable(&member.rights.to_string()));
        }
    }
    text
}

fn name_or_dash(name: &str) -> String {
    if name.is_empty() { "-".to_owned() } else { printable(name) }
}

/// Formats a node's status as human-readable text.
pub(super) fn status_table(status: &Status, stats: &MeshStats) -> String {
    let list = |addresses: &[std::net::SocketAddr]| {
        addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
    };
    let mut text = format!(
        "mesh        {}\nmembers     {}{}\nnode        {}\nname        {}\nepoch       {}\nonline      {}\nlistens at  {}\nknown as    {}",
        status.mesh,
        if status.size.complete { "" } else { "about " },
        status.size.members,
        status.node,
        name_or_dash(status.name.as_str()),
        status.epoch.get(),
        match (status.online, status.suspended) {
            (true, _) => "yes",
            (false, false) => "no",
            (false, true) => "no: suspended",
        },
        status.local_address,
        list(&status.advertised),
    );
    for resolver in &status.resolvers {
        let health = match (&resolver.error, resolver.found) {
            (Some(error), _) => error.clone(),
            (None, Some(found)) => format!("returned {found} at the last lookup"),
            (None, None) => "has not answered yet".to_owned(),
        };
        text += &format!("\nresolver    {}: {health}", resolver.resolver);
    }
    if let Some(member) = status.awaited_member {
        text += &format!("\nwaits for   {}", member.short());
    }
    if let Some(mapped) = status.mapped {
        text += &format!("\nmapped to   {mapped}");
    }
    if let Some(url) = &status.websocket_url {
        text += &format!("\nwebsocket   {url}");
    }
    for relay in &status.relays {
        text += &format!(
            "\nrelay       {} over {}",
            relay.address,
            if relay.websocket { "WebSocket" } else { "UDP" }
        );
    }
    for neighbor in &status.neighbors {
        text += &format!(
            "\nneighbor    {} at {}, {}, {}, round trip {:.1} ms, {} new messages, {} duplicates",
            neighbor.node.short(),
            neighbor.address,
            neighbor.path,
            if neighbor.far { "far" } else { "near" },
            neighbor.rtt.as_secs_f64() * 1000.0,
            neighbor.useful,
            neighbor.duplicates,
        );
    }
    let mesh = &stats.mesh;
    text += &format!(
        "\nmessages    {} received, {} published, {} forwarded, {} duplicates, {} repaired, {} missing",
        mesh.delivered, mesh.published, mesh.forwarded, mesh.duplicates, mesh.repairs, mesh.gaps,
    );
    text + &format!(
        "\nbytes       {} in, {} out, {} retained, {} queued",
        stats.bytes_in, stats.bytes_out, mesh.retained_bytes, stats.queue_bytes,
    )
}

fn status_json(status: &Status, stats: &MeshStats) -> String {
    let neighbors: Vec<_> = status
        .neighbors
        .iter()
        .map(|neighbor| {
            json!({
                "node": neighbor.node.to_string(),
                "addr": neighbor.address,
                "path": neighbor.path.name(),
                "relay": if let Path::Relayed { relay } = neighbor.path { Some(relay) } else { None },
                "far": neighbor.far,
                "rtt_us": u64::try_from(neighbor.rtt.as_micros()).unwrap_or(u64::MAX),
                "useful": neighbor.useful,
                "duplicates": neighbor.duplicates,
            })
        })
        .collect();
    let resolvers: Vec<_> = status
        .resolvers
        .iter()
        .map(|resolver| json!({ "resolver": resolver.resolver, "error": resolver.error, "found": resolver.found }))
        .collect();
    let relays: Vec<_> = status
        .relays
        .iter()
        .map(|relay| json!({ "addr": relay.address, "websocket": relay.websocket, "observed": relay.observed }))
        .collect();
    let stats = serde_json::to_value(Line::stats(None, stats)).unwrap_or_default();
    json!({
        "event": "status",
        "mesh": status.mesh.as_str(),
        "node": status.node.to_string(),
        "name": status.name.as_str(),
        "epoch": status.epoch.get(),
        "online": status.online,
        "suspended": status.suspended,
        "members": status.size.members,
        "complete": status.size.complete,
        "addr": status.local_address,
        "advertised": status.advertised,
        "awaited_member": status.awaited_member.map(|node| node.to_string()),
        "mapped": status.mapped,
        "websocket_url": status.websocket_url.as_ref().map(ToString::to_string),
        "relays": relays,
        "neighbors": neighbors,
        "resolvers": resolvers,
        "stats": stats,
    })
    .to_string()
}
