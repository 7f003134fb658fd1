//! The `store` command, which inspects and maintains the folder of a message store.

mod json;
mod text;

use std::io::{self, BufWriter, IsTerminal as _, Write as _};
use std::ops::ControlFlow;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use peerchannel::store::{Progress, StoreFolder, Tally};
use peerchannel::{Channels, StoreError};
use serde_json::Value;

use super::bars::Bars;
use crate::args::{ChannelFilter, StoreCommand, StoreTarget, selected_pattern};
use crate::failure::Failure;
use crate::output::{say, tell, unwritable};
use crate::printable::shell_word;
use crate::session;
use crate::signals::Stop;

pub(super) async fn run(command: StoreCommand, mut stop: Stop) -> Result<(), Failure> {
    // Every tool is crash-safe, so the process may exit at any point.
    tokio::select! {
        result = tokio::task::spawn_blocking(|| execute(command)) => {
            result.unwrap_or_else(|error| Err(Failure::runtime(error.to_string())))
        }
        () = stop.requested() => Err(Failure::runtime("stopped before the command had finished")),
    }
}

fn execute(command: StoreCommand) -> Result<(), Failure> {
    match command {
        StoreCommand::Info(store) => Tool::open(store)?.info(),
        StoreCommand::Verify { store, acknowledge } => {
            let tool = Tool::open(store)?;
            if acknowledge {
                tool.folder.acknowledge_loss()?;
            }
            tool.verify()
        }
        StoreCommand::Export { store, filter, latest } => Tool::open(store)?
            .export(&channels(filter)?, if latest { Export::Values } else { Export::Messages }),
        StoreCommand::Purge { store, filter, older_than, before } => {
            let by_age = older_than.map(|age| SystemTime::now().checked_sub(age).unwrap_or(UNIX_EPOCH));
            Tool::open(store)?.purge(&channels(filter)?, by_age.or(before))
        }
        StoreCommand::Backup { store, target } => Tool::open(store)?.back_up(&target),
    }
}

struct Tool {
    folder: StoreFolder,
    args: StoreTarget,
}

#[derive(Clone, Copy)]
enum Export {
    Messages,
    Values,
}

impl Tool {
    fn open(args: StoreTarget) -> Result<Self, Failure> {
        Ok(Self { folder: StoreFolder::open(&args.dir)?, args })
    }

    fn info(&self) -> Result<(), Failure> {
        let bar = Bars::default().add_counter("reading the index".to_owned());
        let contents = self.folder.contents()?;
        drop(bar);
        self.print(&json::info(&contents), &text::info(&contents))
    }

    fn verify(&self) -> Result<(), Failure> {
        let bar = Bars::default().add("verifying".to_owned(), 0);
        let found = self.folder.verify(move |progress| bar.set_progress(progress.done, progress.total))?;
        self.print(&json::verification(&found), &text::verification(&found))?;
        if found.is_intact() {
            return Ok(());
        }
        let mut advice =
            "the store is damaged. While it runs, it replaces damaged files, and fetches what they held \
                          from other archives; if there is none, start one from a backup"
                .to_owned();
        if !found.losses.is_empty() {
            advice += ". A named loss is reported until it is fetched, expires or is purged";
        }
        if found.has_unidentified_loss {
            let dir = shell_word(&self.args.dir);
            advice += &format!(
                ". To accept the unidentified loss, run `peerchannel store verify {dir} --acknowledge`"
            );
        }
        Err(Failure::runtime(advice))
    }

    fn export(&self, channels: &Channels, export: Export) -> Result<(), Failure> {
        // Hide the bar if stdout is a terminal, where it would garble the output.
        let bar = (!io::stdout().is_terminal()).then(|| Bars::default().add_counter("exporting".to_owned()));
        let mut stdout = BufWriter::new(io::stdout().lock());
        let mut written = Ok(());
        let sink = |message, progress: Progress| {
            if let Some(bar) = &bar {
                bar.set_progress(progress.done, progress.total);
            }
            written = json::write_message(&mut stdout, &message);
            if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        let tally = match export {
            Export::Messages => self.folder.export(channels, sink),
            Export::Values => self.folder.export_values(channels, sink),
        }?;
        match written.and_then(|()| stdout.flush()) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(()),
            result => result.map_err(|error| unwritable(&error))?,
        }
        drop(bar);
        check_complete(&tally)?;
        match channels {
            _ if tally.messages + tally.values > 0 => {}
            Channels::All => tell("note: there is nothing to export"),
            _ => return Err(self.no_match(channels)),
        }
        Ok(())
    }

    fn purge(&self, channels: &Channels, before: Option<SystemTime>) -> Result<(), Failure> {
        // Checked first, because even a purge that erases nothing keeps the store from copying these messages.
        if !self.holds(channels)? {
            // A periodic purge by age may well have emptied the channel.
            match before {
                Some(_) => tell(&format!("note: {}", self.no_match(channels))),
                None => {
                    // This selects nothing, but erases what an interrupted purge has already removed.
                    self.folder.purge(channels, Some(UNIX_EPOCH), |_| ())?;
                    return Err(self.no_match(channels));
                }
            }
        }
        let bar = Bars::default().add_counter("purging".to_owned());
        let progress = move |progress: Progress| bar.set_label(format!("purging: {} removed", progress.done));
        let tally = self.folder.purge(channels, before, progress)?;
        let text = format!("purged {}; other archives keep their copies", text::counts(&tally));
        self.print(&json::purged(&tally), &text)
    }

    fn back_up(&self, target: &Path) -> Result<(), Failure> {
        let bar = Bars::default().add_counter("copying".to_owned());
        let tally =
            self.folder.back_up(target, move |progress| bar.set_progress(progress.done, progress.total))?;
        self.print(
            &json::backed_up(&tally),
            &format!("copied {} to {}", text::counts(&tally), shell_word(target)),
        )?;
        if tally.omitted_outbox_messages > 0 {
            let count = text::count(tally.omitted_outbox_messages, "message");
            tell(&format!(
                "note: the backup leaves out {count} in the outbox, which would otherwise be sent twice"
            ));
        }
        check_complete(&tally)
    }

    fn holds(&self, channels: &Channels) -> Result<bool, Failure> {
        Ok(self.folder.contents()?.channels.keys().any(|name| channels.contains(name)))
    }

    fn no_match(&self, channels: &Channels) -> Failure {
        let channels = text::channels(channels);
        let dir = shell_word(&self.args.dir);
        Failure::runtime(format!(
            "nothing in the store matches {channels}: `peerchannel store info {dir}` lists its channels"
        ))
    }

    fn print(&self, json: &Value, text: &str) -> Result<(), Failure> {
        if self.args.json { say(&json.to_string()) } else { say(text) }
    }
}

fn channels(filter: ChannelFilter) -> Result<Channels, Failure> {
    let Some(channel) = filter.channel else {
        return Ok(filter.pattern.as_ref().map(selected_pattern).map_or(Channels::All, Channels::Matching));
    };
    session::selected_channel(&channel).map(Channels::named)
}

fn check_complete(tally: &Tally) -> Result<(), Failure> {
    let lines = text::losses(&tally.losses, tally.has_unidentified_loss);
    if lines.is_empty() {
        return Ok(());
    }
    Err(Failure::runtime(format!(
        "the store is damaged, and only what is intact was copied\n  {}",
        lines.join("\n  ")
    )))
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        Self::runtime(error.to_string())
    }
}
