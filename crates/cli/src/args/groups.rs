//! The options of `consume`, `groups` and `group`.

use std::num::NonZeroU8;
use std::time::{Duration, SystemTime};

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueEnum};
use peerchannel::ChannelPattern;
use serde::{Deserialize, Serialize};

use super::LookArgs;
use super::duration::{parse_duration, parse_time_limit};
use super::mesh::MeshOptions;
use super::since::parse_since;
use crate::job_result::Retry;

/// Default number of messages at which the count of a group's backlog stops. Counting reads the messages.
pub(crate) const BACKLOG_MAX: u64 = 100_000;

/// Arguments of `consume`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each message goes to one worker of the group, at least once, and exactly once if nothing fails. Messages with
the same key run in order. An `archive` keeps the messages and the group's progress, so a worker on any
machine continues where the others stopped. Give all workers of a group the same options.

Each job runs COMMAND in the shell (sh, or cmd on Windows) with the payload on its stdin. Exit status 0
acknowledges the message. Any other is retried, and after --attempts the message moves to --dead-letters.
COMMAND inherits neither the mesh password nor any PEERCHANNEL_* variable, and gets these:
  PEERCHANNEL_MESH                    the mesh's name
  PEERCHANNEL_CONFIG or _NO_CONFIG    the configuration file, unless it is the default one
  PEERCHANNEL_JOB_GROUP, _CHANNEL     the group, and the message's channel
  PEERCHANNEL_JOB_FROM, _NAME         the publisher's node id and name
  PEERCHANNEL_JOB_EPOCH, _SEQ         with the channel and the publisher, they identify the message
  PEERCHANNEL_JOB_PUBLISHED           the publish time in ms since 1970
  PEERCHANNEL_JOB_ATTEMPT             1 for the first attempt
  PEERCHANNEL_JOB_KEY, _ID            if the message has them
  PEERCHANNEL_JOB_HEADER_NAME         each header: content-type is _HEADER_CONTENT_TYPE
  PEERCHANNEL_JOB_HEADERS             all headers as a JSON object, with their exact names
A value that is not UTF-8 or contains NUL is in a variable that ends in _BASE64 instead. The publisher
chooses these values, so quote them.

The first Ctrl-C or SIGTERM lets running jobs finish and saves the progress; a command that then exits with
an error uses up no attempt. A second signal kills the jobs. As in a crash, one that ran alone uses an attempt.
Failures, dead letters and lost messages are reported on stderr. Exits 1 if messages were missing or progress
was not saved; dead letters, and jobs that are purged while it runs, do not change the exit status.

Examples:
  peerchannel consume shop --channel orders --group billing --command ./bill --password-file shop.pass
  peerchannel consume shop --match 'photos/#' --group resize --command ./resize --concurrency 4 --open
  peerchannel consume shop --channel '$dead/billing' --group audit --command cat --until-caught-up --open")]
pub(crate) struct ConsumeArgs {
    /// Mesh name or ticket; default: the configured mesh
    pub(crate) mesh: Option<String>,
    /// The channel to consume
    #[arg(long, value_name = "C", required_unless_present = "pattern")]
    pub(crate) channel: Option<String>,
    /// Consume the channels that match a pattern: + is one level of a name, # is the rest
    #[arg(long = "match", value_name = "PATTERN", conflicts_with = "channel")]
    pub(crate) pattern: Option<ChannelPattern>,
    /// The group's name: workers with the same name and channel share the messages
    #[arg(long, value_name = "G", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) group: String,
    /// The shell command to run for each message
    #[arg(long, value_name = "COMMAND", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) command: String,
    /// How many commands this worker runs at once, 1 to 128
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=128))]
    pub(crate) concurrency: u8,
    /// How often a message is tried before it is a dead letter; default: 5
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) attempts: Option<u32>,
    /// The delay before the first retry, which doubles for each of the next six; default: 1s
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) backoff: Option<Duration>,
    /// What an exit status of COMMAND means: 75=10m retries after that delay instead of the backoff, and 65=reject
    /// makes a dead letter at once; may be repeated
    #[arg(long, value_name = "STATUS=ACTION", value_parser = parse_on_status)]
    pub(crate) on_status: Vec<(i32, Retry)>,
    /// The channel for messages whose last attempt failed; default: $dead/ and the group's name
    #[arg(long, value_name = "C")]
    pub(crate) dead_letters: Option<String>,
    /// Where a new group starts; default: oldest
    #[arg(long, value_name = "WHERE")]
    pub(crate) start: Option<StartAt>,
    /// Start a new group with the messages published since then: an age such as 2h, or a date or time such
    /// as 2027-01-31T14:30, in UTC unless an offset such as +01:00 follows
    #[arg(long, value_name = "WHEN", value_parser = parse_since, conflicts_with = "start")]
    pub(crate) since: Option<SystemTime>,
    /// Kill a command that runs longer than this, which fails the attempt; default: no limit
    #[arg(long, value_name = "TIME", value_parser = parse_time_limit)]
    pub(crate) timeout: Option<Duration>,
    /// Exit once the group has finished every message, including retries but not those with a later --due; with
    /// status 1 if interrupted before, if the group is paused, or if no member is found within 30 s
    #[arg(long)]
    pub(crate) until_caught_up: bool,
    /// Print a JSON line for each finished attempt; the command's stdout then goes to stderr
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) options: MeshOptions,
}

fn parse_on_status(text: &str) -> Result<(i32, Retry), String> {
    let (status, action) = text.split_once('=').ok_or("expected STATUS=TIME or STATUS=reject")?;
    let status: NonZeroU8 = status.parse().map_err(|_| "the status must be between 1 and 255")?;
    let retry = match action {
        "reject" => Retry::Never,
        delay => Retry::After(parse_duration(delay).map_err(|error| format!("{error}; or write reject"))?),
    };
    Ok((status.get().into(), retry))
}

/// The value of `--start`, and of the field `start` in `node --json`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum StartAt {
    /// The oldest stored message
    Oldest,
    /// The next message that is published
    New,
}

/// Arguments of `groups`.
#[derive(Debug, Args)]
#[command(after_help = "\
Shows each group as of its last saved progress. The backlog includes the messages that are running or wait
for a retry. It is counted by reading the messages, and `+` marks a count that is incomplete.

Examples:
  peerchannel groups shop --password-file shop.pass
  peerchannel groups shop --watch 30s --metrics 127.0.0.1:9464 --password-file shop.pass")]
pub(crate) struct GroupsArgs {
    #[command(flatten)]
    pub(crate) look: LookArgs,
    /// Stop counting a group's backlog at N messages
    #[arg(long, value_name = "N", default_value_t = BACKLOG_MAX)]
    pub(crate) backlog_max: u64,
    /// Keep running, and read the groups again after each such pause; with --metrics, for monitoring
    #[arg(long, value_name = "TIME", value_parser = parse_time_limit)]
    pub(crate) watch: Option<Duration>,
}

/// Arguments of `group`.
#[derive(Debug, Args)]
#[command(after_help = "\
The group need not have a running worker. A change is confirmed once an archive has stored it.

Examples:
  peerchannel group pause shop --group billing --password-file shop.pass
  peerchannel group dead-letters shop --group billing --password-file shop.pass
  peerchannel group retry shop --group billing --all --password-file shop.pass
  peerchannel group reset shop --group billing --since 2h --password-file shop.pass")]
pub(crate) struct GroupArgs {
    /// What to do
    pub(crate) action: Action,
    /// The group's name
    #[arg(long, value_name = "G", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) group: String,
    /// The group's channel, if several groups have its name
    #[arg(long, value_name = "C")]
    pub(crate) channel: Option<String>,
    /// The group's pattern, if several groups have its name
    #[arg(long = "match", value_name = "PATTERN", conflicts_with = "channel")]
    pub(crate) pattern: Option<ChannelPattern>,
    /// With reset: where the group starts again
    #[arg(long, value_name = "WHERE")]
    pub(crate) start: Option<StartAt>,
    /// With reset: start again with the messages published since then: an age such as 2h, or a date or time
    #[arg(long, value_name = "WHEN", value_parser = parse_since)]
    pub(crate) since: Option<SystemTime>,
    /// With dead-letters: list the oldest N, by default 100. With show: count at most N jobs, by default 100000
    #[arg(long, value_name = "N")]
    pub(crate) limit: Option<usize>,
    /// With retry and drop: all dead letters
    #[arg(long)]
    pub(crate) all: bool,
    /// With retry and drop: one dead letter, as dead-letters names it (repeatable)
    #[arg(long = "letter", value_name = "NAME")]
    pub(crate) letters: Vec<String>,
    #[command(flatten)]
    pub(crate) look: LookArgs,
}

/// The first argument of `group`, and the field `action` in `node --json`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Action {
    /// Show the group's backlog, workers and counters
    Show,
    /// Start no further jobs, also after a restart
    Pause,
    /// End a pause
    Resume,
    /// Run every message from --start or --since on, and skip earlier ones
    Reset,
    /// Delete the progress and drop the dead letters, once all workers have stopped
    Delete,
    /// List the dead letters
    DeadLetters,
    /// Send dead letters back to the group
    Retry,
    /// Take dead letters off the list
    Drop,
}
