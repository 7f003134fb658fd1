//! The options of a member's WebSocket listener, and of `web`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::duration::parse_duration;
use super::mesh::MeshOptions;
use super::paths::path;

/// Arguments of `web`.
#[derive(Debug, Args)]
#[command(after_help = "\
Joins the mesh, serves a page with a chat and a whiteboard, and prints its link and a QR code. Each browser
that opens the link becomes a member with its own key. The link replaces the password until it expires.
The page and its WebSockets use TCP port 4580 of all interfaces, unless --ws-listen is given.

Examples:
  peerchannel web kitchen --password-file kitchen.pass

With history on disk, behind a reverse proxy with TLS:
  peerchannel web kitchen --password-file kitchen.pass --store kitchen.store --ws-listen 127.0.0.1:4580 \\
    --ws-url wss://chat.example.org --ws-trusted-proxy 127.0.0.1")]
pub(crate) struct WebArgs {
    /// Mesh name or ticket; default: the configured mesh
    pub(crate) mesh: Option<String>,
    /// How long the link admits browsers, at most 30d; a new link is printed when it expires
    #[arg(long, value_name = "TIME", default_value = "7d", value_parser = parse_duration)]
    pub(crate) lifetime: Duration,
    /// Print a link that admits nobody and never expires; the page then asks for the password
    #[arg(long, conflicts_with = "lifetime")]
    pub(crate) no_admit: bool,
    /// Do not print the QR code
    #[arg(long)]
    pub(crate) no_qr: bool,
    /// Serve the files of this folder in place of the built-in ones of the same name, such as index.html
    #[arg(long, value_name = "DIR", value_parser = path())]
    pub(crate) page_dir: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) options: MeshOptions,
}
