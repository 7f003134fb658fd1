//! The global options, which every command accepts.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use clap::Args;
use serde::Serialize;

use super::mesh::parse_address;

const GENERAL: &str = "General options";

/// Options of every command.
#[derive(Debug, Clone, Args)]
pub(crate) struct Global {
    /// Read options from a TOML file; `peerchannel config default` prints a commented template
    #[arg(long, value_name = "FILE", global = true, help_heading = GENERAL)]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) general: General,
}

/// Global options that can also be set by a variable or in the configuration file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct General {
    /// Log filter for stderr: error, warn (default), info, debug, trace, or per module, such as
    /// warn,peerchannel_mesh=debug
    #[arg(long, value_name = "FILTER", global = true, help_heading = GENERAL)]
    pub(crate) log: Option<String>,
    /// Serve Prometheus metrics at http://ADDR:PORT/metrics; ADDR defaults to 127.0.0.1
    #[arg(long, value_name = "[ADDR:]PORT", global = true, help_heading = GENERAL, value_parser = parse_metrics_address)]
    pub(crate) metrics: Option<SocketAddr>,
}

/// Parses `ADDRESS:PORT`, or a bare port on the loopback address.
fn parse_metrics_address(text: &str) -> Result<SocketAddr, String> {
    let port = text.trim().parse().map(|port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    port.or_else(|_| parse_address(text))
        .map_err(|_| "expected PORT or ADDRESS:PORT, such as 9464".to_owned())
}

impl General {
    /// Fills the unset options from the lower-precedence layer `lower`.
    pub(super) fn over(self, lower: Self) -> Self {
        Self { log: self.log.or(lower.log), metrics: self.metrics.or(lower.metrics) }
    }
}
