//! `resolver`: how a directory is run.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use peerchannel::MeshName;

use super::duration::{parse_duration, parse_lease, parse_size};
use super::mesh::parse_address;

/// `resolver`.
#[derive(Debug, Subcommand)]
pub(crate) enum ResolverCommand {
    /// Run a directory: nodes that know its address find each other
    Serve(ServeArgs),
}

/// `resolver serve`.
#[derive(Debug, Args)]
#[command(after_help = "\
Prints `service:NODEKEY@ADDR` when it is ready: that is the --resolver of the nodes.
It also introduces nodes behind NATs to each other, and relays where hole punching fails.
Registrations survive a restart, and a crash, where they are in a file or a database.

Examples:
  peerchannel resolver serve --listen 0.0.0.0:4400 --identity directory.key --store directory.db
  peerchannel chat kitchen --resolver service:NODEKEY@192.0.2.7:4400 --password-file kitchen.pass

Several instances are one directory if they have the same database (PostgreSQL) and the same key;
nodes are given all addresses, and ask another one within 2 s when one is gone:
  peerchannel resolver serve --identity directory.key --store postgres://peer@db.example.org/peer \\
      --store-password-file db.pass --store-ca db-ca.pem
  peerchannel chat kitchen --resolver service:NODEKEY@192.0.2.7:4400,192.0.2.8:4400 --ask-password

The URL can also be in the variable PEERCHANNEL_STORE, with the password in it. Without --identity
the key of a directory with a database is in peerchannel-directory.key.")]
pub(crate) struct ServeArgs {
    /// Where to listen; port 0 is any
    #[arg(long, value_name = "ADDR:PORT", default_value = "[::]:4400", value_parser = parse_address)]
    pub(crate) listen: SocketAddr,
    /// Where registrations are kept: `memory`, a file, or a database that several instances share,
    /// as postgres://USER@HOST:PORT/DATABASE?sslmode=verify-full or 'host=HOST user=USER ...'
    #[arg(
        long,
        value_name = "memory|FILE|URL",
        default_value = "peerchannel-directory.db",
        env = "PEERCHANNEL_STORE",
        hide_env = true
    )]
    pub(crate) store: String,
    /// The password of the database's user is in this file
    #[arg(long, value_name = "FILE")]
    pub(crate) store_password_file: Option<PathBuf>,
    /// Require TLS to the database, and verify it with the CA or self-signed certificate in this file
    #[arg(long, value_name = "FILE")]
    pub(crate) store_ca: Option<PathBuf>,
    /// How long a registration lives without being refreshed: 1s to 24h, by default 10m
    #[arg(long, value_name = "TIME", value_parser = parse_lease)]
    pub(crate) refresh: Option<Duration>,
    /// Serve this mesh and no others (repeatable)
    #[arg(long, value_name = "NAME", value_parser = parse_mesh)]
    pub(crate) mesh: Vec<MeshName>,
    /// The directory alone decides who links to whom, by this shape: nodes found here tell each
    /// other of no third ones
    #[arg(long, value_name = "SHAPE", num_args = 0..=1, default_missing_value = "random")]
    pub(crate) control_shape: Option<Shape>,
    /// Print how many registrations and requests there are this often
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) report: Option<Duration>,
    /// The directory's key, created if missing; default: FILE.key beside the store, a new one
    /// each time with --store memory, peerchannel-directory.key with a database, whose instances
    /// all need the same
    #[arg(long, value_name = "FILE")]
    pub(crate) identity: Option<PathBuf>,
    /// The certificate of this directory, by an authority of the meshes: their members can know the
    /// directory by the name in it, as service:NAME@ADDR, and not by its key
    #[arg(long, value_name = "FILE")]
    pub(crate) cert: Option<PathBuf>,
    /// The private key of --cert, unless that file holds it
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub(crate) key: Option<PathBuf>,
    /// The passphrase of encrypted keys and PKCS#12 files is the first line of this file
    #[arg(long, value_name = "FILE")]
    pub(crate) key_password_file: Option<PathBuf>,
    /// Also serve nodes whose network blocks UDP, by TLS and WebSocket on this TCP address (repeatable).
    /// They try port 443 and the port of --listen
    #[arg(long, value_name = "ADDR:PORT", value_parser = parse_address)]
    pub(crate) relay_listen: Vec<SocketAddr>,
    /// The TLS certificate for --relay-listen, for proxies that check it; default: a self-signed one
    #[arg(long, value_name = "FILE", requires = "relay_listen")]
    pub(crate) relay_cert: Option<PathBuf>,
    /// The private key of --relay-cert, unless that file holds it
    #[arg(long, value_name = "FILE", requires = "relay_cert")]
    pub(crate) relay_key: Option<PathBuf>,
    /// Bytes per second that one node may send through the relay; default: 12500kB
    #[arg(long, value_name = "SIZE", value_parser = parse_rate, conflicts_with = "no_relay")]
    pub(crate) relay_rate: Option<u64>,
    /// Do not introduce nodes behind NATs to each other or relay for them
    #[arg(long)]
    pub(crate) no_relay: bool,
    /// JSON lines instead of text
    #[arg(long)]
    pub(crate) json: bool,
}

/// The lowest relay rate, in bytes per second: below it handshakes time out.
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

/// Whom a directory tells a node of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Shape {
    /// Anybody
    Random,
    /// Mostly nodes whose addresses resemble its own
    NearFirst,
    /// The one that came before it, and the one after it
    Line,
}
