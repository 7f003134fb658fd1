//! The options of `resolver`, which runs a directory.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use peerchannel::MeshName;
use peerchannel_resolver_service::TrustedProxy;

use super::duration::{parse_duration, parse_lease, parse_size};
use super::listener::parse_address;

/// Subcommands of `resolver`.
#[derive(Debug, Subcommand)]
pub(crate) enum ResolverCommand {
    /// Run a directory, through which nodes discover each other
    Serve(ServeArgs),
}

/// Arguments of `resolver serve`.
#[derive(Debug, Args)]
#[command(after_help = "\
Prints `service:NODEKEY@ADDR` when it is ready: pass that to the nodes as --resolver.
It also introduces nodes behind NATs to each other, and relays where hole punching fails.
Registrations in a file or a database survive restarts and crashes.

Examples:
  peerchannel resolver serve --listen 0.0.0.0:4400 --identity directory.key --store directory.db
  peerchannel chat kitchen --resolver service:NODEKEY@192.0.2.7:4400 --password-file kitchen.pass

For high availability, run several instances with the same PostgreSQL database and the same key.
Give the nodes all addresses; they fail over within 2 s:
  peerchannel resolver serve --identity directory.key --store postgres://peer@db.example.org/peer \\
      --store-password-file db.pass --store-ca db-ca.pem
  peerchannel chat kitchen --resolver service:NODEKEY@192.0.2.7:4400,192.0.2.8:4400 --ask-password

The URL, which may include the password, can also be set in PEERCHANNEL_STORE. With a database,
--identity defaults to peerchannel-directory.key.")]
pub(crate) struct ServeArgs {
    /// UDP address to listen on; port 0 picks a free port
    #[arg(long, value_name = "ADDR:PORT", default_value = "[::]:4400", value_parser = parse_address)]
    pub(crate) listen: SocketAddr,
    /// Where to store registrations: `memory`, a file, or a database shared by several instances, such as
    /// postgres://USER@HOST:PORT/DATABASE?sslmode=verify-full or 'host=HOST user=USER ...'
    #[arg(
        long,
        value_name = "memory|FILE|URL",
        default_value = "peerchannel-directory.db",
        env = "PEERCHANNEL_STORE",
        hide_env = true
    )]
    pub(crate) store: String,
    /// Read the database password from this file
    #[arg(long, value_name = "FILE")]
    pub(crate) store_password_file: Option<PathBuf>,
    /// Require TLS to the database, and verify it with the CA or self-signed certificate in this file
    #[arg(long, value_name = "FILE")]
    pub(crate) store_ca: Option<PathBuf>,
    /// Lifetime of a registration that is not refreshed, 1s to 24h; default: 10m
    #[arg(long, value_name = "TIME", value_parser = parse_lease)]
    pub(crate) refresh: Option<Duration>,
    /// Serve only this mesh (repeatable)
    #[arg(long, value_name = "NAME", value_parser = parse_mesh)]
    pub(crate) mesh: Vec<MeshName>,
    /// Let the directory control the topology: nodes that use it do not exchange referrals
    #[arg(long, value_name = "SHAPE", num_args = 0..=1, default_missing_value = "random")]
    pub(crate) control_shape: Option<Shape>,
    /// Print registration and request counts at this interval
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) report: Option<Duration>,
    /// Private key file of the directory, created if missing; all instances need the same key. Default:
    /// FILE.key beside a file store, peerchannel-directory.key with a database, a new key for each run with
    /// --store memory
    #[arg(long, value_name = "FILE")]
    pub(crate) identity: Option<PathBuf>,
    /// Certificate of the directory, from a CA that the members trust; they can then identify it by name, as
    /// service:NAME@ADDR, instead of by key
    #[arg(long, value_name = "FILE")]
    pub(crate) cert: Option<PathBuf>,
    /// Private key for --cert, unless that file contains it
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub(crate) key: Option<PathBuf>,
    /// Read the passphrase of encrypted keys and PKCS#12 files from the first line of this file
    #[arg(long, value_name = "FILE")]
    pub(crate) key_password_file: Option<PathBuf>,
    /// Also serve browsers and nodes whose network blocks UDP, by WebSocket on this TCP address (repeatable).
    /// They try port 443 and the port of --listen
    #[arg(long, value_name = "ADDR:PORT", value_parser = parse_address)]
    pub(crate) relay_listen: Vec<SocketAddr>,
    /// The TLS certificate for --relay-listen, which is read again when it changes; default: a self-signed
    /// one, which browsers refuse
    #[arg(long, value_name = "FILE", requires = "relay_listen")]
    pub(crate) relay_cert: Option<PathBuf>,
    /// Private key for --relay-cert, unless that file contains it
    #[arg(long, value_name = "FILE", requires = "relay_cert")]
    pub(crate) relay_key: Option<PathBuf>,
    /// Take a node's address from the X-Forwarded-For header of this reverse proxy in front of --relay-listen
    /// (repeatable). Without it, all nodes behind the proxy share its limits and its password throttle
    #[arg(long, value_name = "ADDR[/PREFIX]", requires = "relay_listen", value_delimiter = ',')]
    pub(crate) trusted_proxy: Vec<TrustedProxy>,
    /// Bytes per second that one node may send through the relay; default: 12500kB
    #[arg(long, value_name = "SIZE", value_parser = parse_rate, conflicts_with = "no_relay")]
    pub(crate) relay_rate: Option<u64>,
    /// Do not introduce nodes behind NATs to each other or relay for them
    #[arg(long)]
    pub(crate) no_relay: bool,
    /// Print JSON lines instead of text
    #[arg(long)]
    pub(crate) json: bool,
}

/// Minimum relay rate, in bytes per second. Handshakes time out at lower rates.
const RATE_MIN: u64 = 10_000;

fn parse_rate(text: &str) -> Result<u64, String> {
    let rate = parse_size(text)?;
    if rate < RATE_MIN {
        Err("must be at least 10kB; --no-relay turns the relay off".into())
    } else {
        Ok(rate)
    }
}

fn parse_mesh(text: &str) -> Result<MeshName, String> {
    MeshName::new(text).map_err(|error| error.to_string())
}

/// How a directory selects the nodes that it returns to a requester.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Shape {
    /// Random nodes
    Random,
    /// Mostly nodes whose addresses are close to the requester's
    NearFirst,
    /// The nodes that registered just before and after the requester
    Line,
}
