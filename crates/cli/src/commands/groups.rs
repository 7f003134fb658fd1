//! `groups` and `group`: join a mesh briefly, and print or manage its consumer groups.

use std::time::Duration;

use peerchannel::{Channels, Mesh};
use peerchannel_work::{DeadLetter, DeadLetters, GroupError, GroupStatus, Removed};

use super::status::join_briefly;
use crate::args::{Action, GroupArgs, GroupsArgs, Settings, duration_text};
use crate::failure::Failure;
use crate::group_action::{Answer, GroupAction};
use crate::json::GroupLine;
use crate::output::{say, tell};
use crate::printable::printable;
use crate::session::{self, Traffic};
use crate::signals::Stop;

const COLUMNS: [&str; 9] =
    ["group", "channel", "backlog", "running", "workers", "acknowledged", "retries", "lost", "dead letters"];

const LETTER_COLUMNS: [&str; 7] = ["letter", "age", "channel", "key", "attempts", "reason", "payload"];

/// Number of characters of a dead letter's reason and payload that its row shows.
const PREVIEW_CHARS: usize = 48;

pub(super) async fn run(args: GroupsArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    let json = args.look.json;
    let interrupted = || Failure::runtime("interrupted before the groups were read");
    let mesh = join_briefly(Traffic::Subscribed, args.look, None, settings, &mut stop)
        .await?
        .ok_or_else(interrupted)?;
    let work = async {
        match args.watch {
            Some(pause) => watch(&mesh, args.backlog_max, json, pause).await,
            None => say(&list(&mesh, args.backlog_max, json).await.map_err(failure)?),
        }
    };
    let outcome = tokio::select! {
        outcome = work => outcome,
        () = stop.requested() => if args.watch.is_some() { Ok(()) } else { Err(interrupted()) },
    };
    session::leave(&mesh).await;
    outcome
}

/// Prints the groups whenever they have changed. Reading them also updates their metrics.
async fn watch(mesh: &Mesh, backlog_max: u64, json: bool, pause: Duration) -> Result<(), Failure> {
    let mut last = None;
    loop {
        let listed = list(mesh, backlog_max, json).await;
        match &listed {
            _ if last.as_ref() == Some(&listed) => {}
            Ok(text) => say(text)?,
            Err(error @ GroupError::Unanswered) => tell(&format!("warning: {error}")),
            Err(error) => return Err(failure(error.clone())),
        }
        last = Some(listed);
        tokio::time::sleep(pause).await;
    }
}

async fn list(mesh: &Mesh, backlog_max: u64, json: bool) -> Result<String, GroupError> {
    Ok(match peerchannel_work::groups(mesh, backlog_max).await? {
        groups if json => GroupLine::groups(None, groups).text(),
        groups if groups.is_empty() => "no consumer groups: the `consume` command creates one".to_owned(),
        groups => {
            let unusual = groups.iter().filter(|group| group.is_paused || group.backlog.scheduled > 0);
            let notes = unusual.map(|group| format!("\n{}: {}", printable(&group.name), state(group)));
            table(COLUMNS, groups.iter().map(row)) + &notes.collect::<String>()
        }
    })
}

pub(super) async fn manage(args: GroupArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    let channels = match (args.pattern, args.channel.as_deref()) {
        (Some(pattern), _) => Some(Channels::Matching(pattern)),
        (None, Some("*")) => Some(Channels::All),
        (None, Some(channel)) => Some(Channels::One(session::selected_channel(channel)?)),
        (None, None) => None,
    };
    let GroupArgs { action, group: name, start, since, limit, all, letters, look, .. } = args;
    let request = GroupAction { action, name, channels, start, since, limit, all, letters };
    request.check(|field| format!("--{}", field.trim_end_matches('s'))).map_err(Failure::usage)?;
    let json = look.json;
    let interrupted = || Failure::runtime("interrupted: a change may still take effect");
    let mesh =
        join_briefly(Traffic::Subscribed, look, None, settings, &mut stop).await?.ok_or_else(interrupted)?;
    let answer = tokio::select! {
        answer = request.run(&mesh) => answer.map_err(failure),
        () = stop.requested() => Err(interrupted()),
    };
    session::leave(&mesh).await;
    match answer? {
        answer if json => say(&GroupLine::answer(None, &request, answer).text()),
        Answer::Status(status) => say(&details(&status)),
        Answer::Letters(letters) => say(&letter_table(&letters)),
        Answer::Changed => say(&format!("{} the group {:?}", past_tense(action), request.name)),
        Answer::Removed(Removed { count, left, .. }) => {
            if all && left > 0 {
                tell("warning: some dead letters lack their payload or headers, and can only be dropped");
            }
            say(&format!("{} {count} of {} dead letters", past_tense(action), count + left))
        }
    }
}

fn failure(error: GroupError) -> Failure {
    match error {
        GroupError::Forbidden(missing) => missing.into(),
        GroupError::GroupName => Failure::usage(format!("--group: {error}")),
        error => Failure::runtime(error.to_string()),
    }
}

const fn past_tense(action: Action) -> &'static str {
    match action {
        Action::Show | Action::DeadLetters => "listed",
        Action::Pause => "paused",
        Action::Resume => "resumed",
        Action::Reset => "reset",
        Action::Delete => "deleted",
        Action::Retry => "sent back",
        Action::Drop => "dropped",
    }
}

fn details(group: &GroupStatus) -> String {
    let fields = COLUMNS.into_iter().zip(row(group)).chain([("state", state(group))]);
    let fields = fields.map(|(name, value)| format!("{name:<14}{value}"));
    let workers = group.workers.iter().map(|worker| {
        let name = printable(worker.name.as_str());
        let line = format!(
            "{:<14}{} runs {} of {}  {name}",
            "worker",
            worker.node.short(),
            worker.running,
            worker.concurrency
        );
        line.trim_end().to_owned()
    });
    fields.chain(workers).collect::<Vec<_>>().join("\n")
}

fn letter_table(DeadLetters { letters, total, .. }: &DeadLetters) -> String {
    if *total == 0 {
        return "no dead letters".to_owned();
    }
    let text = table(LETTER_COLUMNS, letters.iter().map(letter_row));
    match total - letters.len() as u64 {
        0 => text,
        more => format!("{text}\nand {more} more: raise --limit to list them"),
    }
}

fn letter_row(letter: &DeadLetter) -> [String; LETTER_COLUMNS.len()] {
    let preview = |text: &str| match text.trim_end().char_indices().nth(PREVIEW_CHARS) {
        Some((end, _)) => format!("{}...", printable(&text[..end])),
        None => printable(text.trim_end()),
    };
    [
        letter.letter.clone(),
        seconds_text(letter.failed.elapsed().unwrap_or_default()),
        printable(letter.channel.as_str()),
        printable(&String::from_utf8_lossy(&letter.key)),
        letter.attempts.to_string(),
        preview(&letter.reason),
        preview(&String::from_utf8_lossy(&letter.payload)),
    ]
}

fn seconds_text(time: Duration) -> String {
    duration_text(Duration::from_secs(time.as_secs()))
}

fn table<const N: usize>(columns: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let rows: Vec<_> = [columns.map(str::to_owned)].into_iter().chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: [usize; N] = std::array::from_fn(width);
    let line = |row: &[String; N]| {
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

fn state(GroupStatus { backlog, is_paused, .. }: &GroupStatus) -> String {
    let mut facts = Vec::new();
    if *is_paused {
        facts.push("paused".to_owned());
    }
    if backlog.messages > backlog.scheduled || !backlog.is_exact {
        facts.push(format!("oldest job {}", seconds_text(backlog.oldest_age)));
    }
    if backlog.scheduled > 0 {
        facts.push(format!("{} not due yet", backlog.scheduled));
    }
    if facts.is_empty() { "caught up".to_owned() } else { facts.join(", ") }
}
