//! The options of `dashboard` and `topology`.

use std::net::SocketAddr;
use std::time::Duration;

use clap::Args;
use peerchannel_dashboard::PublicUrl;

use super::duration::parse_duration;
use super::listener::parse_address;
use super::mesh::MeshOptions;

/// Arguments of `dashboard`.
#[derive(Debug, Args)]
#[command(after_help = "\
Joins the mesh and prints the URL of a page on 127.0.0.1. The URL contains a secret token: whoever has it can
read all channels and publish. From another machine, forward the port: ssh -L 8080:127.0.0.1:8080 HOST

Examples:
  peerchannel dashboard kitchen --password-file kitchen.pass

In a container, and behind a reverse proxy:
  peerchannel dashboard kitchen --password-file kitchen.pass --http-listen 0.0.0.0:8080
  peerchannel dashboard kitchen --password-file kitchen.pass --port 8080 --public-url https://ops.example.org/mesh")]
pub(crate) struct DashboardArgs {
    /// Mesh name or ticket; default: the configured mesh
    pub(crate) mesh: Option<String>,
    #[command(flatten)]
    pub(crate) page: PageArgs,
    #[command(flatten)]
    pub(crate) options: MeshOptions,
}

/// Where the web page of `dashboard` and `demo --dashboard` is served.
#[derive(Debug, Args)]
pub(crate) struct PageArgs {
    /// TCP port of the page; default: any free port
    #[arg(long, value_name = "PORT")]
    pub(crate) port: Option<u16>,
    /// TCP address of the page, which is served as plain HTTP; default: 127.0.0.1 and --port
    #[arg(long, value_name = "ADDR:PORT", value_parser = parse_address, conflicts_with = "port")]
    pub(crate) http_listen: Option<SocketAddr>,
    /// URL under which browsers reach the page through a host name or a reverse proxy; it may have a path
    #[arg(long, value_name = "URL")]
    pub(crate) public_url: Option<PublicUrl>,
}

/// Arguments of `topology`.
#[derive(Debug, Args)]
#[command(after_help = "\
Joins the mesh briefly and asks every member for its links. The output includes this node.

Examples:
  peerchannel topology kitchen --password-file kitchen.pass --dot | neato -Tsvg > kitchen.svg
  peerchannel topology kitchen --password-file kitchen.pass --json | jq .size")]
pub(crate) struct TopologyArgs {
    /// Mesh name or ticket; default: the configured mesh
    pub(crate) mesh: Option<String>,
    /// How long to wait for the first neighbor, and then for the members' reports
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    pub(crate) timeout: Duration,
    /// Print a Graphviz graph
    #[arg(long, conflicts_with = "json")]
    pub(crate) dot: bool,
    /// Print one JSON object
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) options: MeshOptions,
}
