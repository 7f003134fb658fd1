//! The global options, which every command accepts.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use clap::Args;
use serde::Serialize;

use super::listener::parse_address;

const GENERAL: &str = "General options";

/// Options of every command.
#[derive(Debug, Clone, Args)]
pub(crate) struct Global {
    /// Read options from this TOML file instead of the default one, which `peerchannel config show` names
    #[arg(long, value_name = "FILE", global = true, help_heading = GENERAL)]
    pub(crate) config: Option<PathBuf>,
    /// Read no configuration file; PEERCHANNEL_NO_CONFIG=1 skips the default one
    #[arg(long, global = true, help_heading = GENERAL, conflicts_with = "config")]
    pub(crate) no_config: bool,
    /// Run as a Windows service, and append the log to this file; for the command line of `sc.exe create`
    #[cfg(windows)]
    #[arg(long, value_name = "LOG_FILE", global = true, help_heading = GENERAL)]
    pub(crate) windows_service: Option<PathBuf>,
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
    /// Serve Prometheus metrics at http://ADDR:PORT/metrics, and /livez and /readyz; PORT alone is on 127.0.0.1, :PORT everywhere
    #[arg(long, value_name = "[ADDR:]PORT", global = true, help_heading = GENERAL, value_parser = parse_metrics_address)]
    pub(crate) metrics: Option<SocketAddr>,
}

/// Parses an address, or a bare port on the loopback address.
fn parse_metrics_address(text: &str) -> Result<SocketAddr, String> {
    let text = text.trim();
    if !text.contains(':') {
        let port: u16 = text.parse().map_err(|_| "expected PORT or ADDRESS:PORT, such as 9464")?;
        return Ok((Ipv4Addr::LOCALHOST, port).into());
    }
    parse_address(text)
}

impl General {
    /// Fills the unset options from the lower-precedence layer `lower`.
    pub(super) fn over(self, lower: Self) -> Self {
        Self { log: self.log.or(lower.log), metrics: self.metrics.or(lower.metrics) }
    }
}
