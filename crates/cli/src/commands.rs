//! The implementations of the subcommands, with one module for each.

mod archive;
mod bars;
mod cert;
mod channels;
mod chat;
mod config;
mod consume;
mod dashboard;
mod demo;
mod doctor;
mod expel;
mod files;
mod groups;
mod init;
mod invite;
mod key;
mod manual;
mod mqtt;
mod node;
mod permissions;
mod probe;
mod publish;
mod renew;
mod reply;
mod request;
mod resolver;
mod roster;
mod set_rights;
mod shell;
mod status;
mod store;
mod subscribe;
mod topology;
mod web;

use std::time::Duration;

pub(crate) use self::chat::is_full_screen;
#[cfg(test)]
pub(crate) use self::node::words as node_request_words;
use crate::args::{Command, KeyCommand, ResolverCommand, Settings};
use crate::failure::Failure;
use crate::signals::Stop;

/// Default duration for which a node is banned.
const BAN_TIME: Duration = Duration::from_secs(60 * 60);

/// Runs a command to completion.
pub(crate) async fn run(command: Command, settings: &Settings) -> Result<(), Failure> {
    let stop =
        Stop::listen().map_err(|error| Failure::runtime(format!("cannot listen for signals: {error}")))?;
    if settings.flags.metrics.is_some() && !has_metrics(&command) {
        return Err(Failure::usage(
            "--metrics is for commands that stay: `node`, `subscribe`, `chat`, `resolver serve`",
        ));
    }
    match command {
        Command::Demo(args) => demo::run(&args, stop).await,
        Command::Init(args) => Box::pin(init::run(args, settings, stop)).await,
        Command::Chat(args) => chat::run(args, settings, stop).await,
        Command::Publish(args) => publish::run(args, settings, stop).await,
        Command::Subscribe(args) => subscribe::run(args, settings, stop).await,
        Command::Request(args) => request::run(args, settings, stop).await,
        Command::Reply(args) => reply::run(args, settings, stop).await,
        Command::Consume(args) => Box::pin(consume::run(args, settings, stop)).await,
        Command::Groups(args) => groups::run(args, settings, stop).await,
        Command::Group(args) => groups::manage(args, settings, stop).await,
        Command::Archive(args) => archive::run(args, settings, stop).await,
        Command::Store(command) => store::run(command, stop).await,
        Command::SendFile(args) => Box::pin(files::send(args, settings, stop)).await,
        Command::ReceiveFiles(args) => files::receive(args, settings, stop).await,
        Command::Node(args) => Box::pin(node::run(args, settings, stop)).await,
        Command::Channels(args) => channels::run(args, settings, stop).await,
        Command::Members(args) => status::members(args, settings, stop).await,
        Command::Status(args) => status::status(args, settings, stop).await,
        Command::Topology(args) => topology::run(args, settings, stop).await,
        Command::Dashboard(args) => dashboard::run(args, settings, stop).await,
        Command::Web(args) => web::run(args, settings, stop).await,
        Command::Mqtt(args) => mqtt::run(args, settings, stop).await,
        Command::Create(args) => permissions::create(args, settings),
        Command::Enroll(args) => permissions::enroll(args, settings, stop).await,
        Command::Expel(args) => expel::run(args, settings, stop).await,
        Command::SetRights(args) => set_rights::run(args, settings, stop).await,
        Command::Reinstate(args) => expel::reinstate(args, settings, stop).await,
        Command::Renew(args) => renew::run(args, settings, stop).await,
        Command::Invite(args) => invite::run(args, settings, stop).await,
        Command::Resolver(ResolverCommand::Serve(args)) => resolver::serve(args, settings, stop).await,
        Command::Key(KeyCommand::New { file }) => key::new(&file),
        Command::Key(KeyCommand::Show { file }) => key::show(&file),
        Command::Key(KeyCommand::Passphrase) => key::passphrase(),
        Command::Cert(command) => cert::run(&command),
        Command::Config(command) => config::run(command, settings),
        Command::Doctor(args) => doctor::run(args, settings, stop).await,
        Command::Probe(args) => probe::run(&args, settings, stop).await,
        Command::Completions { shell } => manual::completions(shell),
        Command::Man { dir } => manual::man(&dir),
    }
}

/// Returns whether a command runs a single mesh member or a directory, and so has metrics to serve.
const fn has_metrics(command: &Command) -> bool {
    !matches!(
        command,
        Command::Demo(_)
            | Command::Init(_)
            | Command::Create(_)
            | Command::Key(_)
            | Command::Cert(_)
            | Command::Store(_)
            | Command::Config(_)
            | Command::Completions { .. }
            | Command::Man { .. }
    )
}
