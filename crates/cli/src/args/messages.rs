//! The options of `publish` and `subscribe`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use peerchannel::ChannelPattern;

use super::{MeshOptions, Operands, parse_duration};

/// Arguments of `publish`.
#[derive(Debug, Args)]
#[command(after_help = "\
Without MESSAGE or --file, each line of stdin is one message.

Exits 0 when a long-running member (such as `subscribe` or `node`, but not another `publish`) has
acknowledged all messages, otherwise 1 with a list of the unacknowledged ones.
With --delivered it exits 0 when every member has them. Use that for messages above 16 MiB: a neighbor
whose hold_back_bytes is smaller acknowledges them and reports a gap.
With --stored K it exits 0 when K archives have synced them to disk.
With --store DIR, unacknowledged messages stay in an outbox there and the exit status is 0. The next run
with that folder sends them first, even without input.

Examples:
  peerchannel pub kitchen 'dinner is ready' --channel chat --password-file kitchen.pass
  tail -f app.log | peerchannel pub ops --channel log --password-env OPS_PASSWORD
  gzip < report.csv | peerchannel pub ops --channel reports --file - --password-env OPS_PASSWORD
  peerchannel pub shop '2 teapots' --channel orders --stored 2 --password-file shop.pass")]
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
    /// Send at the lowest priority
    #[arg(long, conflicts_with_all = ["hops", "volatile"])]
    pub(crate) background: bool,
    /// Wait until every member has the messages, and print how many do
    #[arg(long, conflicts_with_all = ["hops", "volatile"])]
    pub(crate) delivered: bool,
    /// Wait until K archives have synced the messages to disk
    #[arg(long, value_name = "K", value_parser = clap::value_parser!(u8).range(1..=16), conflicts_with_all = ["hops", "volatile"])]
    pub(crate) stored: Option<u8>,
    /// How long to wait for the first neighbor, and for each acknowledgement
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_duration)]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    pub(crate) options: MeshOptions,
}

/// Arguments of `subscribe`.
#[derive(Debug, Args)]
#[command(after_help = "\
Prints `name: text` with control characters escaped, after [the key] if there is one and [the channel] if
several can match. --json prints the events `message`, `gap`, `lagged` and `incomplete` of the `node` command.
--raw prints only payloads, byte for byte, each followed by a newline; with --count 1, nothing is added.

A slow reader catches up from this node's retention (64 MiB). Publishers wait for it while it reads
64 KiB/s, and for 10 s if it stalls. Any loss, and an unanswered history request, is reported on stderr
and makes the exit status 1.

Examples:
  peerchannel sub kitchen --channel chat --channel news --history 50 --password-file kitchen.pass
  peerchannel sub ops --channel log --raw --password-env OPS_PASSWORD | grep ERROR
  peerchannel sub ops --channel reports --raw --count 1 --timeout 5m --open > report.csv.gz
  peerchannel sub ops --channel '*' --json --password-env OPS_PASSWORD | jq .payload
  peerchannel sub ops --channel orders --cursor orders.cursor --json --open | ./handle-orders
  peerchannel sub plant --match 'sensors/+/temperature' --latest --open

History comes from an `archive` if the mesh has one, otherwise from the newest 64 MiB
in the neighbors' memory. Loss cannot be reported for a publisher that all of them have forgotten.

With --cursor, a later run with the same channels and patterns prints what was published in between, and
reports what is no longer retained. The file is updated after the messages are written, so a killed process
loses none but may repeat the last 100 ms. Whatever was written to a pipe counts as read.")]
pub(crate) struct SubscribeArgs {
    /// Mesh name or ticket; optional with --ticket-file
    #[arg(required_unless_present = "ticket_file")]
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
    /// Start with the latest value of each key (`publish --keyed`)
    #[arg(long, conflicts_with = "history")]
    pub(crate) latest: bool,
    /// Resume from the position in this file, and keep it updated. The first run starts as --history or
    /// --latest says and creates the file, with --latest once all values were printed
    #[arg(long, value_name = "FILE")]
    pub(crate) cursor: Option<PathBuf>,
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

/// Parses `--delimiter` and resolves its backslash escapes. Escapes are needed because an argument cannot
/// contain NUL.
fn parse_delimiter(text: &str) -> Result<String, &'static str> {
    let (mut characters, mut delimiter) = (text.chars(), String::new());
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
