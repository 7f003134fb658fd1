//! The options of `request` and `reply`.

use std::time::Duration;

use clap::Args;

use super::duration::{parse_duration, parse_time_limit};
use super::mesh::MeshOptions;
use super::operands::Operands;

/// Arguments of `request`.
#[derive(Debug, Args)]
#[command(after_help = "\
A single argument is the MESSAGE if it follows -c CHANNEL or if --mesh is given, and otherwise the MESH.
The payload is MESSAGE, --file, or all of stdin unless that is a terminal; at most 1 MiB.
The reply is written to stdout byte for byte; on a terminal, control characters are escaped.
Exits 1 if no reply arrives in time, and with --all also if any member fails.

The request runs on one free worker, and waits for one until --timeout. The worker's error is final. The
request moves to another worker only if the first declines it or is gone. A worker that is gone may have run
it; with --no-failover or --to, the request never runs twice.

With --lines, each line of stdin or --file is a job, sent without its line end. The replies are printed in
input order, each ending in a newline unless it is empty. A failed job is named on stderr, the others still
run, and the exit status is 1. Each job has its own --timeout, which includes its wait for a free worker.

Examples:
  peerchannel request ops hello --channel shout --password-file ops.pass
  peerchannel request ops --channel resize --to gpu1 --password-file ops.pass < in.png > out.png
  ls *.png | peerchannel request ops --channel thumbnail --lines --concurrency 16 --password-file ops.pass
  peerchannel request ops --channel uptime --all --password-file ops.pass")]
#[allow(clippy::struct_excessive_bools)] // Command-line flags.
pub(crate) struct RequestArgs {
    #[command(flatten)]
    pub(crate) operands: Operands,
    /// The channel of the request
    #[arg(long, value_name = "C")]
    pub(crate) channel: String,
    /// Ask only this member, by name or node id
    #[arg(long, value_name = "MEMBER", conflicts_with = "all")]
    pub(crate) to: Option<String>,
    /// Ask every member, and print each reply as `name: text`
    #[arg(long)]
    pub(crate) all: bool,
    /// With --all: wait for at least N replies, also from members that join meanwhile
    #[arg(long, value_name = "N", requires = "all", conflicts_with = "to", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) count: Option<u32>,
    /// Fail instead of moving to another worker if the first is lost
    #[arg(long, conflicts_with_all = ["to", "all"])]
    pub(crate) no_failover: bool,
    /// Send each input line as a job of its own
    #[arg(long, conflicts_with = "all")]
    pub(crate) lines: bool,
    /// With --lines: how many jobs are in flight, 1 to 1024; at most 16 go to one worker, or 8 with --to
    #[arg(long, value_name = "N", default_value_t = 8, requires = "lines", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(crate) concurrency: u16,
    /// With --lines: print one JSON object for each job
    #[arg(long, requires = "lines", conflicts_with = "raw")]
    pub(crate) json: bool,
    /// Write exactly the bytes of each reply, also on a terminal and with --all or --lines
    #[arg(long)]
    pub(crate) raw: bool,
    /// How long to wait for members and replies
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    pub(crate) options: MeshOptions,
}

/// Arguments of `reply`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each request runs COMMAND in the shell (sh, or cmd on Windows) with the payload on its stdin. The payload is
never part of the command line. The reply is its stdout, at most 1 MiB; its stderr stays on this machine.
If it fails, times out or writes too much, the requester gets an error.

The first Ctrl-C or SIGTERM stops taking requests, and lets the running ones finish and send their replies.
A second one kills them, and they may move to another worker. So may a request whose COMMAND gets
the signal too.

COMMAND is killed when the requester gives up. On Unix, no process of its process group outlives the request.
COMMAND inherits neither the mesh password nor any PEERCHANNEL_* variable. It gets the requester's node id in
PEERCHANNEL_REQUEST_FROM, the mesh's name in PEERCHANNEL_MESH, and the choice of the configuration file in
PEERCHANNEL_CONFIG or PEERCHANNEL_NO_CONFIG. Every member of the mesh can send requests.

Examples:
  peerchannel reply ops --channel shout --command 'tr a-z A-Z' --password-file ops.pass
  peerchannel reply ops --channel uptime --command uptime --name web1 --password-file ops.pass")]
pub(crate) struct ReplyArgs {
    /// Mesh name or ticket; default: the configured mesh
    pub(crate) mesh: Option<String>,
    /// The channel whose requests to answer
    #[arg(long, value_name = "C")]
    pub(crate) channel: String,
    /// The shell command to run for each request
    #[arg(long, value_name = "COMMAND", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) command: String,
    /// How many commands may run at once, 1 to 64, at most 16 for one requester; further requests go to another worker or wait
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..=64))]
    pub(crate) concurrency: u8,
    /// Kill a command that runs longer than this
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_time_limit)]
    pub(crate) timeout: Duration,
    /// Exit after N requests; exit 1 if interrupted before
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) count: Option<u64>,
    #[command(flatten)]
    pub(crate) options: MeshOptions,
}
