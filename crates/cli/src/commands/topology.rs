//! `topology`: the members of a mesh and their links, as text, DOT or JSON.

use peerchannel::security::Right;
use peerchannel_dashboard::{Link, Member, MemberState, ReportState, Topology};

use super::status::join_briefly;
use crate::args::{LookArgs, MeshOptions, Settings, TopologyArgs};
use crate::failure::Failure;
use crate::output::say;
use crate::printable::printable;
use crate::session::{self, Traffic};
use crate::signals::Stop;

pub(super) async fn run(args: TopologyArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    let TopologyArgs { mesh, timeout, dot, json, options } = args;
    let args =
        LookArgs { mesh, timeout, json, options: MeshOptions { default_name: Some("topology"), ..options } };
    let Some(mesh) =
        join_briefly(Traffic::Subscribed, args, Some(Right::Diagnostics), settings, &mut stop).await?
    else {
        return Err(Failure::Interrupted);
    };
    let topology = tokio::select! {
        topology = Topology::of(&mesh, timeout) => topology.map_err(Failure::from),
        () = stop.requested() => Err(Failure::Interrupted),
    };
    session::leave(&mesh).await;
    let topology = topology?;
    if json {
        say(&serde_json::to_string(&topology).map_err(|error| Failure::runtime(error.to_string()))?)
    } else if dot {
        say(&topology.to_dot())
    } else {
        say(&text(&topology))
    }
}

/// Formats the topology as text: members sorted by name, each followed by its links.
fn text(topology: &Topology) -> String {
    let mut members: Vec<&Member> = topology.members.iter().collect();
    members.sort_by_cached_key(|member| member.label());
    let mut lines = Vec::new();
    for member in &members {
        lines.push(format!(
            "{} {}{}",
            member.node.short(),
            printable(member.name.as_str()),
            notes(topology, member)
        ));
        let links: Vec<&Link> =
            topology.links.iter().filter(|link| [link.a, link.b].contains(&member.node)).collect();
        for neighbor in members.iter().filter(|other| other.node != member.node) {
            let Some(link) = links.iter().find(|link| [link.a, link.b].contains(&neighbor.node)) else {
                continue;
            };
            let (path, name) = (link.path.name(), printable(&neighbor.label()));
            lines.push(format!("  {:>8.1} ms  {path:<7}  {name}", link.rtt_ms));
        }
    }
    for archive in &topology.archives {
        if let Some(problem) = archive.problem {
            lines.push(format!("archive {} {problem}", printable(&archive.label())));
        }
    }
    let mut summary = format!(
        "members: {}, links: {}, partitions: {}",
        members.len(),
        topology.links.len(),
        topology.partitions
    );
    if !topology.complete {
        summary += &format!(" (a sample of about {} members)", topology.size);
    }
    lines.push(summary);
    lines.join("\n")
}

fn notes(topology: &Topology, member: &Member) -> String {
    let data = match member.data {
        _ if member.status == MemberState::Suspended => Some("suspended"),
        ReportState::Ok => None,
        ReportState::Unsupported => Some("no data: older release"),
        ReportState::Disabled => Some("no data: diagnostics are off"),
        ReportState::Pending => Some("no data yet"),
        _ => Some("no data: not answering"),
    };
    let notes = [
        (member.node == topology.observer).then(|| "this node".to_owned()),
        member.archive.then(|| "archive".to_owned()),
        data.map(str::to_owned),
        member.slow.map(|why| format!("slow: {why}")),
        member.partition.filter(|_| topology.partitions > 1).map(|index| format!("partition {}", index + 1)),
    ];
    notes.into_iter().flatten().map(|note| format!(" ({note})")).collect()
}
