//! The options of `channels`.

use clap::Args;
use peerchannel::ChannelPattern;

use super::LookArgs;

/// Arguments of `channels`.
#[derive(Debug, Args)]
pub(crate) struct ChannelsArgs {
    #[command(flatten)]
    pub(crate) look: LookArgs,
    /// List only the channels that match: + is one level of a name, # is the rest
    #[arg(long = "match", value_name = "PATTERN", default_value = "#")]
    pub(crate) pattern: ChannelPattern,
    /// Also list the internal channels, whose names begin with $
    #[arg(long, conflicts_with = "pattern")]
    pub(crate) all: bool,
}
