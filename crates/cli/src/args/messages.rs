//! The options of `publish` and `subscribe`.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use clap::{ArgGroup, Args};
use peerchannel::ChannelPattern;

use super::duration::parse_duration;
use super::mesh::MeshOptions;
use super::operands::Operands;
use super::since::parse_since;

/// Maximum length of a message id in bytes, as in the library.
pub(crate) const ID_MAX: usize = 128;

/// Arguments of `publish`.
#[derive(Debug, Args)]
#[command(after_help = "\
A single argument is the MESSAGE if it follows -c CHANNEL or if --mesh is given, and otherwise the MESH.
Without MESSAGE or --file, each line of stdin is one message.

Exits 0 when a long-running member (such as `subscribe` or `node`, but not another `publish`) has
acknowledged all messages, otherwise 1 with a list of the unacknowledged ones.
With --delivered it exits 0 when every member has them.
With --stored K it exits 0 when K archives have synced them to disk.
With --outbox DIR or --store DIR, unacknowledged messages stay there and the exit status is 0. The next run
with that folder sends them first, even without input. A run with --stored exits 1 instead, and keeps
the messages of its channel until one archive has them.

With --id, a failed command can be run again: readers drop a message whose id they have seen in the same
channel with a publish time within 10 minutes. The second line of stdin gets the id ID#2, the third ID#3,
and so on, so use a new ID for different input. ID itself cannot end in # and a number.

Examples:
  peerchannel pub -c chat hello          (with a configured mesh and credential)
  peerchannel pub kitchen 'dinner is ready' --channel chat --password-file kitchen.pass
  tail -f app.log | peerchannel pub ops --channel log --password-env OPS_PASSWORD
  gzip < report.csv | peerchannel pub ops --channel reports --file - --password-env OPS_PASSWORD
  peerchannel pub shop '2 teapots' --channel orders --stored 2 --password-file shop.pass
  peerchannel pub shop '2 teapots' --channel orders --id order-17 --header customer=ann --open")]
pub(crate) struct PublishArgs {
    #[command(flatten)]
    pub(crate) operands: Operands,
    /// The channel to publish in
    #[arg(long, value_name = "C")]
    pub(crate) channel: String,
    /// Best effort, to nodes within N hops (at most 64); 0 is this node alone
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=64), conflicts_with = "volatile")]
    pub(crate) hops: Option<u32>,
    /// Best effort, never queued or retransmitted; at most 768 bytes
    #[arg(long)]
    pub(crate) volatile: bool,
    /// Publish values of this key: members retain the last one for `subscribe --latest`, and an empty
    /// message deletes it. With --volatile, values that arrive out of order are dropped. For many keys, use
    /// `node --json`
    #[arg(long, value_name = "K", conflicts_with = "hops")]
    pub(crate) keyed: Option<String>,
    /// Add a header to each message (repeatable); together at most 4 KiB
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = parse_header, conflicts_with_all = ["hops", "volatile"])]
    pub(crate) headers: Vec<(String, String)>,
    /// Give the message an id of up to 128 bytes (107 with lines on stdin), so that a retry counts once
    #[arg(long, value_name = "ID", value_parser = parse_id, conflicts_with_all = ["hops", "volatile"])]
    pub(crate) id: Option<String>,
    /// Let consumer groups start the job only then: a delay such as 10m, or a date or time such as
    /// 2027-01-31T14:30, in UTC unless an offset such as +01:00 follows. Subscribers get it at once
    #[arg(long, value_name = "WHEN", value_parser = super::parse_due, conflicts_with_all = ["hops", "volatile"])]
    pub(crate) due: Option<SystemTime>,
    /// Send at the lowest priority
    #[arg(long, conflicts_with_all = ["hops", "volatile"])]
    pub(crate) background: bool,
    /// Publish a live feed: subscribers on slow lines skip the messages that would put them more than about TIME behind, such as 4s
    #[arg(long, value_name = "TIME", value_parser = super::duration::parse_time_limit, conflicts_with_all = ["hops", "volatile", "delivered", "stored"])]
    pub(crate) max_delay: Option<Duration>,
    /// Wait until every member has the messages, and print how many do
    #[arg(long, conflicts_with_all = ["hops", "volatile"])]
    pub(crate) delivered: bool,
    /// Wait until K archives have synced the messages to disk
    #[arg(long, value_name = "K", value_parser = clap::value_parser!(u8).range(1..=16), conflicts_with_all = ["hops", "volatile"])]
    pub(crate) stored: Option<u8>,
    /// How long to wait for an outbox that is in use, for the first neighbor, and for each acknowledgement
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_duration)]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    pub(crate) options: MeshOptions,
}

/// Arguments of `subscribe`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("start").args(["history", "since", "latest", "cursor"]).multiple(true))]
#[command(after_help = "\
Prints `name: text` with control characters escaped, after [the key] if there is one and [the channel] if
several can match. --json prints the events `message`, `gap`, `lagged` and `incomplete` of the `node` command.
--raw prints only payloads, byte for byte, each followed by a newline; with --count 1, nothing is added.

A slow reader catches up from this node's retention (64 MiB). Publishers wait for it while it reads
64 KiB/s, and for 10 s if it stalls. Any loss, and a history request that stays unanswered, is reported
on stderr and makes the exit status 1.

Examples:
  peerchannel sub kitchen --channel chat --channel news --history 50 --password-file kitchen.pass
  peerchannel sub ops --channel log --raw --password-env OPS_PASSWORD | grep ERROR
  peerchannel sub ops --channel reports --raw --count 1 --timeout 5m --open > report.csv.gz
  peerchannel sub ops --channel '*' --json --password-env OPS_PASSWORD | jq .payload
  peerchannel sub ops --channel orders --cursor orders.cursor --until-caught-up --json --open >> orders.jsonl
  peerchannel sub ops --channel log --since 2h --until-caught-up --open
  peerchannel sub plant --match 'sensors/+/temperature' --latest --open

History comes from an `archive` if the mesh has one, otherwise from the newest 64 MiB
in the neighbors' memory. Loss cannot be reported for a publisher that all of them have forgotten.

With --cursor, a later run with the same channels and patterns prints what was published in between, and
reports what is no longer retained. The file is updated after the messages are written, so a killed process
loses none but may repeat the last 100 ms. Whatever was written to a pipe counts as read, so
`subscribe --cursor F | handler` loses messages if the handler crashes. Use `consume` for that: it
acknowledges a message only after its handler has succeeded.")]
pub(crate) struct SubscribeArgs {
    /// Mesh name or ticket; default: the configured mesh
    pub(crate) mesh: Option<String>,
    /// A channel to subscribe to (repeatable); * is all channels
    #[arg(long = "channel", value_name = "C", required_unless_present = "patterns")]
    pub(crate) channels: Vec<String>,
    /// The channels that match a pattern (repeatable): + is one level of a name, # is the rest. A message
    /// that matches more than once is printed once
    #[arg(long = "match", value_name = "PATTERN")]
    pub(crate) patterns: Vec<ChannelPattern>,
    /// Start with the last N retained messages of each --channel and --match; a channel that several
    /// select counts for one of them
    #[arg(long, value_name = "N")]
    pub(crate) history: Option<u32>,
    /// Start with the retained messages published since then: an age such as 2h or 7d, a date such as
    /// 2027-01-31, or a time such as 2027-01-31T14:30, in UTC unless an offset such as +01:00 follows
    #[arg(long, value_name = "WHEN", value_parser = parse_since, conflicts_with_all = ["history", "latest"])]
    pub(crate) since: Option<SystemTime>,
    /// Start with the latest value of each key (`publish --keyed`)
    #[arg(long, conflicts_with = "history")]
    pub(crate) latest: bool,
    /// Resume from the position in this file, and keep it updated. The first run starts as --history,
    /// --since or --latest says and creates the file, with --latest once all values were printed
    #[arg(long, value_name = "FILE")]
    pub(crate) cursor: Option<PathBuf>,
    /// Exit once --history, --since, --latest or --cursor has been read, or earlier at --count; with status
    /// 1 after a loss report, or if --timeout or a signal comes first. Without --timeout, waits 30 s for a
    /// member
    #[arg(long, requires = "start")]
    pub(crate) until_caught_up: bool,
    /// Exit after N messages in total; exit 1 if interrupted before
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) count: Option<u64>,
    /// Exit after this time; with status 1 if --count was not reached
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) timeout: Option<Duration>,
    /// Print JSON lines
    #[arg(long)]
    pub(crate) json: bool,
    /// Print only the bytes of each payload; gaps and other notices go to stderr
    #[arg(long, conflicts_with = "json")]
    pub(crate) raw: bool,
    /// With --raw: what follows each payload; may be empty or contain \n, \r, \t, \0 and \\
    #[arg(long, value_name = "TEXT", requires = "raw", conflicts_with = "json", allow_hyphen_values = true, value_parser = parse_delimiter)]
    pub(crate) delimiter: Option<String>,
    /// Always on; accepted as for `node`
    #[arg(long = "lossless")]
    _lossless: bool,
    #[command(flatten)]
    pub(crate) options: MeshOptions,
}

fn parse_header(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE, such as content-type=text/csv")?;
    Ok((name.to_owned(), value.to_owned()))
}

fn parse_id(text: &str) -> Result<String, String> {
    let stem = text.trim_end_matches(|character: char| character.is_ascii_digit());
    if stem.len() < text.len() && stem.ends_with('#') {
        return Err("an ending such as #2 is reserved for the lines of stdin: use another separator".into());
    }
    match text.len() {
        1..=ID_MAX => Ok(text.to_owned()),
        size => Err(format!("expected 1 to {ID_MAX} bytes, not {size}")),
    }
}

/// Parses `--delimiter` and resolves its backslash escapes. Escapes are needed because an argument cannot
/// contain NUL.
fn parse_delimiter(text: &str) -> Result<String, &'static str> {
    let mut characters = text.chars();
    let mut delimiter = String::new();
    while let Some(character) = characters.next() {
        delimiter.push(match character {
            '\\' => match characters.next() {
                Some('n') => '\n',
                Some('r') => '\r',
                Some('t') => '\t',
                Some('0') => '\0',
                Some('\\') => '\\',
                _ => return Err(r"unknown escape: use \n, \r, \t, \0 or \\"),
            },
            plain => plain,
        });
    }
    Ok(delimiter)
}
