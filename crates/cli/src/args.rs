//! What can be said on the command line: commands, options, help.
//!
//! Every mesh option can also come from a `PEERCHANNEL_*` variable or a `--config` file; how
//! the three are laid over each other is in [`layers`].

mod cert;
mod directory;
mod duration;
mod files;
mod general;
mod layers;
mod mesh;
mod messages;
mod paths;
mod store;

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};

pub(crate) use cert::{CaArgs, CertCommand, IssueArgs, RevokeArgs};
pub(crate) use directory::{ResolverCommand, ServeArgs, Shape};
pub(crate) use duration::{duration_text, duration_value, parse_duration, parse_size, parse_truth};
pub(crate) use files::{ReceiveFilesArgs, SendFileArgs};
pub(crate) use general::{General, Global};
pub(crate) use layers::{Layer, Settings, is_switch, load, unknown_key};
pub(crate) use mesh::{MeshOptions, Preset};
pub(crate) use messages::{PublishArgs, SubscribeArgs};
pub(crate) use store::ArchiveArgs;

/// Most nodes of a demo: each has its own port, keys and 64 MiB for a moment while it joins.
const DEMO_NODES_MAX: i64 = 32;

const ABOUT: &str = "Serverless multiparty messaging: named meshes, ordered exactly-once delivery, \
password security, over QUIC";

const EXAMPLES: &str = "\
Try it:
  peerchannel demo                                   a whole mesh in this process
  peerchannel key passphrase > kitchen.pass          a password worth having
  chmod 600 kitchen.pass
  peerchannel chat kitchen --name ann --password-file kitchen.pass
  peerchannel chat kitchen --name bob --password-file kitchen.pass     (another terminal or machine)
  peerchannel cert --help                            a mesh for holders of certificates

Exit status: 0 done; 1 it did not work, which is also a file, an address or a password that cannot
be used; 2 the command line, a variable or the --config file is wrong.
Every mesh option can also be a variable (PEERCHANNEL_NAME=ann) or a line in the --config file
(name = \"ann\"); options win over variables, variables over the file. `peerchannel config default`
prints a file that explains itself, `peerchannel config show` what counts.";

/// The command line.
#[derive(Debug, Parser)]
#[command(name = "peerchannel", version, about = ABOUT, after_help = EXAMPLES, propagate_version = true)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show it: a whole mesh in this process, checked message by message
    Demo(DemoArgs),
    /// Chat: full screen on a terminal, plain lines when piped
    Chat(ChatArgs),
    /// Publish the lines of stdin, or a file, and wait until they are safe
    Publish(PublishArgs),
    /// Print messages as they come
    Subscribe(SubscribeArgs),
    /// Keep messages on disk, and serve history to all members
    Archive(ArchiveArgs),
    /// Give a file to all members, or to one
    SendFile(SendFileArgs),
    /// Take the files that members give
    ReceiveFiles(ReceiveFilesArgs),
    /// A node driven by JSON lines, for scripts and tests
    Node(NodeArgs),
    /// Who is in the mesh
    Members(MembersArgs),
    /// How a node stands in the mesh: links, addresses, resolvers, counters
    Status(StatusArgs),
    /// Print a ticket that says where the mesh is, or one that also lets newcomers in; take one back
    Invite(InviteArgs),
    /// The directory service
    #[command(subcommand)]
    Resolver(ResolverCommand),
    /// Node identities and passphrases
    #[command(subcommand)]
    Key(KeyCommand),
    /// A small authority for the certificates of a mesh
    #[command(subcommand)]
    Cert(CertCommand),
    /// The configuration file: all there is to set, and what counts here
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Check this machine, and a mesh, and say what to do
    Doctor(DoctorArgs),
}

/// `demo`.
#[derive(Debug, Args)]
#[command(
    after_help = "Everything stays on this machine's loopback interface. Exits 0 only if every member \
got every message of all others exactly once and in order."
)]
pub(crate) struct DemoArgs {
    /// How many nodes, 2 to 32
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u16).range(2..=DEMO_NODES_MAX))]
    pub(crate) nodes: u16,
    /// How many messages each of them publishes in the busy part; 250 in a mesh of eight,
    /// fewer in larger ones, where each message takes more copies
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) messages: Option<u32>,
}

/// `chat`.
#[derive(Debug, Args)]
#[command(after_help = "\
In the chat:
  /who  /msg NAME TEXT  /send FILE  /away [TEXT]  /back  /invite  /admit
  /ban NAME [TIME]  /unban NAME  /status  /help  /quit

On the whole screen PgUp and PgDn scroll; it begins with the last 50 messages.

Examples:
  peerchannel chat kitchen --name ann --ask-password
  peerchannel chat kitchen --name bot --password-file kitchen.pass < greetings.txt
  peerchannel chat lobby --open --resolver static:192.0.2.7:4000")]
pub(crate) struct ChatArgs {
    /// The mesh's name, or a ticket; may be left out with --ticket-file
    #[arg(required_unless_present = "ticket_file")]
    pub(crate) mesh: Option<String>,
    /// The channel to talk in
    #[arg(long, value_name = "C", default_value = "chat")]
    pub(crate) channel: String,
    /// Plain lines even on a terminal
    #[arg(long)]
    pub(crate) plain: bool,
    #[command(flatten)]
    pub(crate) options: MeshOptions,
}

/// `node`.
#[derive(Debug, Args)]
#[command(after_help = "\
One JSON object per line, events on stdout, commands on stdin:
  {\"cmd\":\"publish\",\"channel\":\"c\",\"payload\":\"text\",\"ref\":1}
      also hops, volatile, key
  {\"cmd\":\"subscribe\",\"channel\":\"c\"}      starts subscribed to all; the first one replaces that; * is all
      also history: how many of the channel's last messages to begin with
  {\"cmd\":\"unsubscribe\",\"channel\":\"c\"}
  {\"cmd\":\"direct\",\"to\":\"NODE\",\"payload\":\"text\"}
  {\"cmd\":\"members\"}  {\"cmd\":\"stats\"}  {\"cmd\":\"refresh\"}  {\"cmd\":\"leave\"}
  {\"cmd\":\"metadata\",\"payload\":\"out for lunch\"}  {\"cmd\":\"suspend\"}  {\"cmd\":\"resume\"}
  {\"cmd\":\"ban\",\"node\":\"NODE\",\"lasts_ms\":3600000}  {\"cmd\":\"unban\",\"node\":\"NODE\"}  {\"cmd\":\"bans\"}
  {\"cmd\":\"filter\",\"channel\":\"c\",\"verdict\":\"none|local|remote|local_and_remote\",\"contains\":\"text\"}
Wherever there is a payload it may be payload_base64 instead. Every command takes a `ref` of any
kind, which comes back in its answer; with one, every command is answered.
A malformed command is answered by an `error` event. The end of stdin does not leave the mesh.
docs/json.md explains every command and event, and each of their fields.
Messages that nobody had acknowledged when it left are named by `uncommitted` events, and the
exit status is 1. With --lossless it is also 1 after any loss of incoming messages.")]
pub(crate) struct NodeArgs {
    /// The mesh's name, or a ticket; may be left out with --ticket-file
    #[arg(required_unless_present = "ticket_file")]
    pub(crate) mesh: Option<String>,
    /// JSON lines: the only form there is, so this may be left out
    #[arg(long)]
    pub(crate) json: bool,
    /// If stdout is read slowly, slow publishers down and catch up from retention instead of `lagged`
    #[arg(long)]
    pub(crate) lossless: bool,
    /// This node is short-lived: its acknowledgements do not commit other members' messages
    #[arg(long)]
    pub(crate) transient: bool,
    #[command(flatten)]
    pub(crate) options: MeshOptions,
}

/// `members`.
#[derive(Debug, Args)]
pub(crate) struct MembersArgs {
    #[command(flatten)]
    pub(crate) look: LookArgs,
    /// Also those that left (--json always tells of them)
    #[arg(long)]
    pub(crate) all: bool,
}

/// `status`.
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    pub(crate) look: LookArgs,
    /// Stay in the mesh and print it again and again, every 2 s or as --watch=TIME says, until Ctrl-C
    #[arg(long, value_name = "TIME", num_args = 0..=1, require_equals = true, default_missing_value = "2s", value_parser = parse_duration)]
    pub(crate) watch: Option<Duration>,
}

/// `members` and `status`.
#[derive(Debug, Args)]
#[command(after_help = "It joins the mesh for a moment to find out, so the others see a member come and go.")]
pub(crate) struct LookArgs {
    /// The mesh's name, or a ticket; may be left out with --ticket-file
    #[arg(required_unless_present = "ticket_file")]
    pub(crate) mesh: Option<String>,
    /// How long to wait for a first link
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    pub(crate) timeout: Duration,
    /// One JSON object instead of text
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) options: MeshOptions,
}

/// Parses for how many newcomers a ticket is.
fn parse_uses(text: &str) -> Result<NonZeroU32, String> {
    text.trim().parse().map_err(|_| "expected how many may come: 1 or more".to_owned())
}

/// `invite`.
#[derive(Debug, Args)]
#[command(after_help = "\
A ticket names the mesh, some of its nodes, their relays and its directory service. It holds no secret:
whoever gets it still needs the mesh's password. Give it in place of the mesh's name.

With --admit or --uses it is one: whoever has it gets into a mesh with a password that way, until it
ends or is revoked. Use that as `--ticket-file FILE`.

Examples:
  peerchannel invite kitchen --password-file kitchen.pass
  peerchannel invite kitchen --password-file kitchen.pass --admit --lifetime 1h --out guests.ticket
  peerchannel invite kitchen --password-file kitchen.pass --uses 1 --out dan.ticket
  peerchannel invite kitchen --password-file kitchen.pass --revoke guests.ticket")]
pub(crate) struct InviteArgs {
    /// The mesh's name, or a ticket; may be left out with --ticket-file
    #[arg(required_unless_present = "ticket_file")]
    pub(crate) mesh: Option<String>,
    /// How long the ticket is good for; by default it does not end, or after a day if it admits
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) lifetime: Option<Duration>,
    /// Let whoever has the ticket into the mesh without the password
    #[arg(long)]
    pub(crate) admit: bool,
    /// The same for so many newcomers: this command lets them in itself, and ends when all have come
    #[arg(long, value_name = "N", conflicts_with = "admit", value_parser = parse_uses)]
    pub(crate) uses: Option<NonZeroU32>,
    /// Write the ticket to this new file, which only its owner can read, instead of printing it
    #[arg(long, value_name = "FILE")]
    pub(crate) out: Option<PathBuf>,
    /// Take back the ticket in this file: it lets nobody in any more
    #[arg(long, value_name = "FILE", conflicts_with_all = ["admit", "uses", "lifetime", "out"])]
    pub(crate) revoke: Option<PathBuf>,
    /// How long to wait for a first link
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    pub(crate) options: MeshOptions,
}

/// `key`.
#[derive(Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Make a node identity and print its node id
    New {
        /// The file to write; it must not exist
        file: PathBuf,
    },
    /// Print the node id of an identity
    Show {
        /// The identity's file
        file: PathBuf,
    },
    /// Print a random passphrase of 96 bits that can be read aloud
    Passphrase,
}

/// `config`.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Print a configuration file that explains every key and sets none
    #[command(after_help = "Example:\n  peerchannel config default > peerchannel.toml")]
    Default,
    /// Print what counts, as a configuration file, and where each value was said
    #[command(after_help = "Example:\n  peerchannel config show --config peerchannel.toml --name ann")]
    Show {
        #[command(flatten)]
        options: Box<MeshOptions>,
    },
}

/// `doctor`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each line says ok, warn or FAIL, and what to do. With a mesh and its credential it joins for a
moment and says who answers. Exits 1 if something fails.")]
pub(crate) struct DoctorArgs {
    /// Also check this mesh
    pub(crate) mesh: Option<String>,
    /// How long to wait for somebody of the mesh
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    pub(crate) options: MeshOptions,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn two_credentials_in_one_place_are_a_usage_fault() {
        let parsed = Cli::try_parse_from(["peerchannel", "members", "m", "--open", "--password-file", "f"]);
        assert!(parsed.unwrap_err().to_string().contains("--password-file"));
    }
}
