//! `groups`: joins a mesh briefly and prints its consumer groups.

use peerchannel_work::GroupStatus;

use super::status::join_briefly;
use crate::args::{GroupsArgs, Settings};
use crate::failure::Failure;
use crate::json::GroupLine;
use crate::output::say;
use crate::printable::printable;
use crate::session;
use crate::signals::Stop;

const COLUMNS: [&str; 9] =
    ["group", "channel", "backlog", "running", "workers", "acknowledged", "retries", "lost", "dead letters"];

pub(super) async fn run(args: GroupsArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    let json = args.look.json;
    let interrupted = || Failure::runtime("interrupted before the groups were read");
    let mesh = join_briefly(args.look, None, settings, &mut stop).await?.ok_or_else(interrupted)?;
    let groups = tokio::select! {
        groups = peerchannel_work::groups(&mesh, args.backlog_max) => {
            groups.map_err(|error| Failure::runtime(error.to_string()))
        }
        () = stop.requested() => Err(interrupted()),
    };
    session::leave(&mesh).await;
    match groups? {
        groups if json => say(&GroupLine::groups(None, groups).text()),
        groups if groups.is_empty() => say("no consumer groups: the `consume` command creates one"),
        groups => say(&table(&groups)),
    }
}

fn table(groups: &[GroupStatus]) -> String {
    let rows: Vec<_> = [COLUMNS.map(str::to_owned)].into_iter().chain(groups.iter().map(row)).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: [usize; COLUMNS.len()] = std::array::from_fn(width);
    let line = |row: &[String; COLUMNS.len()]| {
        let cells: Vec<_> = row.iter().zip(widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        cells.join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect::<Vec<_>>().join("\n")
}

fn row(group: &GroupStatus) -> [String; COLUMNS.len()] {
    [
        printable(&group.name),
        printable(&group.channel),
        format!("{}{}", group.backlog.messages, if group.backlog.is_exact { "" } else { "+" }),
        group.workers.iter().map(|worker| u64::from(worker.running)).sum::<u64>().to_string(),
        group.workers.len().to_string(),
        group.acknowledged.to_string(),
        group.retries.to_string(),
        group.lost.to_string(),
        match group.dead_letters {
            0 => "0".to_owned(),
            count => format!("{count} in {}", printable(&group.dead_letter_channel)),
        },
    ]
}
