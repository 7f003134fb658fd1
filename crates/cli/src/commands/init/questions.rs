//! The questions that `init` asks on a terminal when it first sets up a machine.

use std::io::IsTerminal as _;

use peerchannel::Ticket;
use tokio::sync::mpsc;

use crate::args::{InitArgs, Keep, MeshOptions, Settings};
use crate::failure::Failure;
use crate::input::{self, InputLine};
use crate::output::tell;
use crate::signals::Stop;

/// Maximum length of an answer in bytes. It fits any ticket.
const ANSWER_MAX: usize = 16 << 10;

/// Completes `args` if they name no mesh, and neither does the configuration.
pub(super) async fn ask(args: &mut InitArgs, settings: &Settings, stop: &mut Stop) -> Result<(), Failure> {
    let MeshOptions { mesh_name, ticket_file, .. } = settings.complete(args.options.clone());
    if args.mesh.is_some() || mesh_name.is_some() || ticket_file.is_some() {
        return Ok(());
    }
    if !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
        return Err(Failure::usage("name the new mesh, as in `peerchannel init home`, or give a ticket"));
    }
    let mut terminal = Terminal { lines: input::lines(ANSWER_MAX), stop };
    let answer = terminal.ask("Name a new mesh, or paste the line from another machine [home]:").await?;
    let mesh = answer.strip_prefix("peerchannel init ").unwrap_or(&answer);
    let is_new = mesh.parse::<Ticket>().is_err();
    args.mesh = Some(if mesh.is_empty() { "home" } else { mesh }.to_owned());
    while !args.has_service() {
        let age = terminal
            .ask("Keep messages here with a service? Give a time such as 30d, or nothing for no:")
            .await?;
        if age.is_empty() || ["n", "no"].contains(&age.to_lowercase().as_str()) {
            break;
        }
        match format!("#,age={age}").parse::<Keep>() {
            Ok(rule) if rule.doubt().is_some() => {
                tell("give the unit: min for minutes, h for hours or d for days");
            }
            Ok(rule) => args.options.keep.push(rule),
            Err(why) => tell(&why),
        }
    }
    if is_new && args.invite.is_empty() && !args.options.has_credential() && !args.options.has_certificate() {
        let names = terminal.ask("Name the other machines to invite now, separated by spaces:").await?;
        args.invite = names.split([' ', ',']).filter(|name| !name.is_empty()).map(str::to_owned).collect();
    }
    Ok(())
}

struct Terminal<'a> {
    lines: mpsc::Receiver<InputLine>,
    stop: &'a mut Stop,
}

impl Terminal<'_> {
    async fn ask(&mut self, question: &str) -> Result<String, Failure> {
        tell(question);
        let line = tokio::select! {
            line = self.lines.recv() => line,
            () = self.stop.requested() => None,
        };
        match line {
            Some(InputLine::Bytes(bytes)) => Ok(String::from_utf8_lossy(&bytes).trim().to_owned()),
            Some(InputLine::TooLong) => Err(Failure::usage("the answer is too long")),
            Some(InputLine::Failed(why)) => Err(Failure::runtime(why)),
            None => Err(Failure::Interrupted),
        }
    }
}
