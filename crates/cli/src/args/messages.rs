//! The options of `publish` and `subscribe`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use peerchannel::ChannelPattern;

use super::{MeshOptions, parse_duration};

/// `publish`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each line of stdin is one message; --file F publishes the whole file as one.
Exits 0 when a member that stays (such as `subscribe` or `node`, but no other `publish`) has
acknowledged all of them, 1 with a list of those that were not.
With --delivered it exits 0 when every member has them, else 1. Use it for messages above 16 MiB: a
neighbor that takes none so large (hold_back_bytes) acknowledges them, and reports a gap.
With --stored K it exits 0 when K archives have synced all of them to disk, else 1.
With --store DIR, what no member takes in time stays in an outbox there, and the exit status is 0. The
next run with that folder sends it first, even without input.

Examples:
  echo 'dinner is ready' | peerchannel publish kitchen --channel chat --password-file kitchen.pass
  tail -f app.log | peerchannel publish ops --channel log --password-env OPS_PASSWORD
  echo '2 teapots' | peerchannel publish shop --channel orders --stored 2 --password-file shop.pass")]
pub(crate) struct PublishArgs {
    /// The mesh's name, or a ticket; may be left out with --ticket-file
    #[arg(required_unless_present = "ticket_file")]
    pub(crate) mesh: Option<String>,
    /// The channel to publish in
    #[arg(long, value_name = "C")]
    pub(crate) channel: String,
    /// Publish this file as one message instead of the lines of stdin
    #[arg(long, value_name = "F")]
    pub(crate) file: Option<PathBuf>,
    /// Only to nodes within N links (best effort), up to 64; 0 is this node alone
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=64), conflicts_with = "volatile")]
    pub(crate) hops: Option<u32>,
    /// Best effort, only worth something now: at most 768 bytes, never queued
    #[arg(long)]
    pub(crate) volatile: bool,
    /// The messages are values of this key: members remember the last one, for `subscribe --latest`;
    /// an empty line deletes it. With --volatile, one that a later one overtook is dropped. For
    /// many keys at once there is `node --json`
    #[arg(long, value_name = "K", conflicts_with = "hops")]
    pub(crate) keyed: Option<String>,
    /// Behind everything else on every link: for what nobody waits for
    #[arg(long, conflicts_with_all = ["hops", "volatile"])]
    pub(crate) background: bool,
    /// Wait until every member has them, not just a neighbor, and say how many do
    #[arg(long, conflicts_with_all = ["hops", "volatile"])]
    pub(crate) delivered: bool,
    /// Wait until K archives have synced them to disk
    #[arg(long, value_name = "K", value_parser = clap::value_parser!(u8).range(1..=16), conflicts_with_all = ["hops", "volatile"])]
    pub(crate) stored: Option<u8>,
    /// How long to wait for a first link, and for each acknowledgement
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_duration)]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    pub(crate) options: MeshOptions,
}

/// `subscribe`.
#[derive(Debug, Args)]
#[command(after_help = "\
Prints `name: text`, after [the key] if the message has one; control characters are shown as
escapes. --json prints the events `message`, `gap`, `lagged` and `incomplete` of `peerchannel node`.
A slow reader catches up from this node's retention (64 MiB). Publishers wait for it while it takes
64 KiB/s, and for 10 s if it stalls. Any loss, and a history request that nobody answered, is also
reported on stderr and makes the exit status 1.

Examples:
  peerchannel subscribe kitchen --channel chat --password-file kitchen.pass
  peerchannel subscribe ops --channel '*' --json --password-env OPS_PASSWORD | jq .payload
  peerchannel subscribe ops --channel done --count 1 --timeout 5m --open
  peerchannel subscribe kitchen --channel chat --history 50 --password-file kitchen.pass
  peerchannel subscribe ops --channel orders --cursor orders.cursor --json --open | ./handle-orders
  peerchannel subscribe plant --match 'sensors/+/temperature' --latest --open

History comes from an archive (`peerchannel archive`) if the mesh has one. Otherwise it is what the
neighbors hold in memory: the newest 64 MiB that they received or asked for. A publisher that all of them
have forgotten cannot be reported as missing.

With --cursor a second run prints what came since the first, though nobody listened meanwhile: as
much of it as members still keep, and a line for what they do not. The file is written after the
messages, so that none is lost if the process is killed; up to a tenth of a second of them may
then come again. What was written into a pipe counts as read, also if its reader ends without it.")]
pub(crate) struct SubscribeArgs {
    /// The mesh's name, or a ticket; may be left out with --ticket-file
    #[arg(required_unless_present = "ticket_file")]
    pub(crate) mesh: Option<String>,
    /// The channel to listen to; * is all of them
    #[arg(long, value_name = "C", required_unless_present = "pattern")]
    pub(crate) channel: Option<String>,
    /// The channels that match a pattern: + is one level of a name, # is the rest
    #[arg(long = "match", value_name = "PATTERN", conflicts_with = "channel")]
    pub(crate) pattern: Option<ChannelPattern>,
    /// Begin with the last N messages of the channel, as far as members still keep them
    #[arg(long, value_name = "N")]
    pub(crate) history: Option<u32>,
    /// Begin with the latest value of each key (`publish --keyed`)
    #[arg(long, conflicts_with = "history")]
    pub(crate) latest: bool,
    /// Go on where the last run with this file ended, and keep the place in it; the first run
    /// begins as --history or --latest says and creates it, with --latest once all values were printed
    #[arg(long, value_name = "FILE")]
    pub(crate) cursor: Option<PathBuf>,
    /// Stop after N messages; interrupted before, it fails (1)
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) count: Option<u64>,
    /// Print only what arrives within this time: with --count unreached that is a failure (1)
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) timeout: Option<Duration>,
    /// JSON lines instead of text
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) options: MeshOptions,
}
