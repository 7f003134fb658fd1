//! The options of `probe`.

use std::time::Duration;

use clap::Args;

use super::parse_duration;

/// Arguments of `probe`.
#[derive(Debug, Args)]
#[command(after_help = "\
It asks the address of --metrics, so give that option, its variable or the configuration file as to the running
command. Exits 1 with the reason if the answer is no, or if there is none.")]
pub(crate) struct ProbeArgs {
    /// Ask only whether it is alive, which it also is while it starts or stops
    #[arg(long)]
    pub(crate) live: bool,
    /// How long to wait for the answer
    #[arg(short, long, value_name = "TIME", default_value = "3s", value_parser = parse_duration)]
    pub(crate) timeout: Duration,
}
