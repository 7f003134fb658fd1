//! The options of `store`.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use clap::{ArgGroup, Args, Subcommand};
use peerchannel::ChannelPattern;

use super::duration::{has_unit, parse_age, parse_date};
use super::paths;

/// Subcommands of `store`.
#[derive(Debug, Subcommand)]
#[command(after_help = "\
These commands need access to the folder, but no credential, and work while the archive runs.

Examples:
  peerchannel store info /var/lib/plant
  peerchannel store export /var/lib/plant --match 'sensors/#' > sensors.jsonl
  peerchannel store purge /var/lib/plant --channel orders --older-than 30d
  peerchannel store backup /var/lib/plant /mnt/usb/plant")]
pub(crate) enum StoreCommand {
    /// Show channels, sizes, rules and damage
    Info(StoreTarget),
    /// Verify every checksum; exits 1 if anything is damaged or lost
    Verify {
        #[command(flatten)]
        store: StoreTarget,
        /// Accept the loss of records that cannot be identified, so that it is no longer reported to readers
        #[arg(long)]
        acknowledge: bool,
    },
    /// Write messages to stdout as JSON lines, in the order in which they were stored
    Export {
        #[command(flatten)]
        store: StoreTarget,
        #[command(flatten)]
        filter: ChannelFilter,
        /// Export the latest values instead
        #[arg(long)]
        latest: bool,
    },
    /// Erase messages and latest values, and do not copy them from other archives again
    #[command(group = ArgGroup::new("selection").args(["channel", "pattern"]).required(true))]
    Purge {
        #[command(flatten)]
        store: StoreTarget,
        #[command(flatten)]
        filter: ChannelFilter,
        /// Only what was stored longer ago, such as 12h or 30d
        #[arg(long, value_name = "AGE", value_parser = parse_purge_age, conflicts_with = "before")]
        older_than: Option<Duration>,
        /// Only what was stored before this date, such as 2026-01-31 (UTC)
        #[arg(long, value_name = "DATE", value_parser = parse_date)]
        before: Option<SystemTime>,
    },
    /// Copy the archive into a folder, which can be used with --store beside the original
    Backup {
        #[command(flatten)]
        store: StoreTarget,
        /// A new or empty folder
        #[arg(value_parser = paths::path())]
        target: PathBuf,
    },
}

#[derive(Debug, Args)]
pub(crate) struct StoreTarget {
    /// The store's folder, as given to --store
    #[arg(value_parser = paths::path())]
    pub(crate) dir: PathBuf,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ChannelFilter {
    /// Only this channel
    #[arg(long, value_name = "C", conflicts_with = "pattern")]
    pub(crate) channel: Option<String>,
    /// Only the channels that match a pattern with the wildcards + and #
    #[arg(long = "match", value_name = "PATTERN")]
    pub(crate) pattern: Option<ChannelPattern>,
}

/// Parses the age for `store purge`, which must have a unit. Other options read a bare number as seconds. For
/// a purge that is dangerous: `30` instead of `30d` would erase nearly everything.
fn parse_purge_age(text: &str) -> Result<Duration, String> {
    if !has_unit(text) {
        return Err("the age needs a unit, as in 90s, 12h or 30d".to_owned());
    }
    parse_age(text)
}
