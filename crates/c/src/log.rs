//! The library's log, which goes to stderr.

use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

/// Logs the warnings of this project's crates, or what the variable `PEERCHANNEL_LOG` selects.
pub(crate) fn start() {
    let warnings = Targets::new().with_target("peerchannel", tracing::Level::WARN);
    let chosen = std::env::var("PEERCHANNEL_LOG").ok().map(|text| text.parse::<Targets>());
    let (filter, error) = match chosen {
        None => (warnings, None),
        Some(Ok(filter)) => (filter, None),
        Some(Err(error)) => (warnings, Some(error)),
    };
    // Otherwise a failed write to stderr is reported on stderr, which panics.
    let lines = tracing_subscriber::fmt::layer().log_internal_errors(false);
    let lines = lines.with_writer(std::io::stderr).with_ansi(false);
    // This fails if an earlier node has started the log.
    let _ = tracing_subscriber::registry().with(lines).with(filter).try_init();
    if let Some(error) = error {
        tracing::warn!("PEERCHANNEL_LOG is ignored: {error}");
    }
}
