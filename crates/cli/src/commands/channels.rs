//! `channels`: lists the channels that have messages or latest values.

use std::time::{Duration, SystemTime};

use indicatif::DecimalBytes;
use peerchannel::channel::ChannelInfo;
use peerchannel::{Channels, Mesh, MeshName};

use super::status::join_briefly;
use crate::args::{ChannelsArgs, Settings, duration_text, selected_pattern};
use crate::failure::Failure;
use crate::json::{ChannelsLine, Line, Reference};
use crate::output::{is_interactive, say, say_unless_closed, tell};
use crate::printable::{printable, shell_word};
use crate::session::{self, Traffic};
use crate::signals::Stop;

/// Prints the list, and fails if it is incomplete.
pub(super) async fn run(args: ChannelsArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    let channels = if args.all { Channels::All } else { Channels::Matching(selected_pattern(&args.pattern)) };
    let json = args.look.json;
    if let (Some(given), Some(configured)) = (args.look.mesh.as_deref(), settings.mesh_of_file())
        && let Ok(name) = MeshName::new(given)
        && name.normalized() != configured
        && is_interactive()
    {
        let pattern = shell_word(format!("{}/#", given.trim_end_matches(['/', '#'])));
        tell(&format!(
            "note: {given:?} is taken as a mesh; to list only some channels, write --match {pattern}"
        ));
    }
    let Some(mesh) = join_briefly(Traffic::Subscribed, args.look, None, settings, &mut stop).await? else {
        return Err(Failure::Interrupted);
    };
    let list = tokio::select! {
        list = mesh.list_channels(&channels) => list.map_err(Failure::from),
        () = stop.requested() => Err(Failure::Interrupted),
    };
    session::leave(&mesh).await;
    let list = list?;
    if json {
        say(&ChannelsLine::new(None, &list).text())?;
    } else if list.channels.is_empty() {
        let readable = if mesh.rights().is_restricted() { " that this member may read" } else { "" };
        let matching = if args.pattern.as_str() == "#" { "" } else { "matching " };
        tell(&format!("note: no {matching}channel{readable} has messages"));
    } else {
        say_unless_closed(&table(&list.channels, SystemTime::now()))?;
    }
    if !list.complete {
        return Err(Failure::runtime(
            "the list may be incomplete: an archive or member is down, or did not answer",
        ));
    }
    Ok(())
}

/// Answers the JSON command.
pub(super) async fn list_as_json(mesh: Mesh, channels: Channels, reference: Option<Reference>) -> String {
    match mesh.list_channels(&channels).await {
        Ok(list) => ChannelsLine::new(reference, &list).text(),
        Err(left) => Line::error(reference, "left", &left).text(),
    }
}

fn table(channels: &[ChannelInfo], now: SystemTime) -> String {
    let row = |[messages, archived, values, size, last, name]: [&str; 6]| {
        format!("{messages:>10}  {archived:>10}  {values:>7}  {size:>10}  {last:>9}  {name}")
    };
    let mut lines = vec![row(["messages", "archived", "values", "size", "last", "channel"])];
    for info in channels {
        lines.push(row([
            &info.messages.to_string(),
            &info.archived.to_string(),
            &info.values.to_string(),
            &DecimalBytes(info.bytes).to_string(),
            &age_text(now.duration_since(info.last_published).unwrap_or_default()),
            &printable(info.name.as_str()),
        ]));
    }
    lines.join("\n")
}

/// Formats an age in its largest unit.
fn age_text(age: Duration) -> String {
    let seconds = age.as_secs();
    let unit = [24 * 3600, 3600, 60].into_iter().find(|unit| seconds >= *unit).unwrap_or(1);
    format!("{} ago", duration_text(Duration::from_secs(seconds - seconds % unit)))
}
