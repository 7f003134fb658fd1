//! The options of every command that joins a mesh.

use std::ffi::OsStr;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::TypedValueParser;
use clap::error::ErrorKind;
use clap::{Arg, Args, Command, ValueEnum};
use peerchannel::{Config, CongestionControl, Features, MeshName};
use serde::{Serialize, Serializer};

use super::duration::{duration_value, parse_bool};
use super::listener::{ListenerOptions, parse_address};
use super::mesh_choice::{mesh_of, with_ticket};
use super::paths::path;
use super::store::{ArchiveId, Archived, Keep};
use crate::args::tuning::Tuned;
use crate::private_file::open_ticket;

/// Default period after a password change in which the previous password is still accepted. It leaves time to
/// distribute the new password file to all machines.
pub(crate) const PASSWORD_OVERLAP: Duration = Duration::from_secs(60 * 60);

const MESH: &str = "Mesh options";
const CREDENTIAL: &str = "Credential (a password, a member file, certificates, or --open)";

/// The options for joining a mesh. A field is set only if the user set it; defaults are applied later.
/// Serializes to the configuration file format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args, Serialize)]
#[group(id = "mesh-options")]
#[serde(rename_all = "kebab-case")]
pub(crate) struct MeshOptions {
    /// Mesh name or ticket, for a command without the argument MESH
    #[arg(long = "mesh", value_name = "MESH", help_heading = MESH)]
    #[serde(rename = "mesh")]
    pub(crate) mesh_name: Option<String>,
    /// Display name of this node
    #[arg(long, value_name = "NAME", help_heading = MESH)]
    pub(crate) name: Option<String>,
    /// The name of a command's node if neither `name` nor a certificate gives one.
    #[arg(skip)]
    #[serde(skip)]
    pub(crate) default_name: Option<&'static str>,
    /// The command's side of a temporary mesh, which determines its credential.
    #[arg(skip)]
    #[serde(skip)]
    pub(crate) temporary: Option<Temporary>,
    /// How long the command waits for a store that another process is using.
    #[arg(skip)]
    #[serde(skip)]
    pub(crate) lock_timeout: Duration,
    /// UDP address to listen on, such as :4555 or localhost:4555; default: a random port on all interfaces
    #[arg(long, value_name = "ADDR:PORT", help_heading = MESH, value_parser = parse_address)]
    pub(crate) listen: Option<SocketAddr>,
    /// Address to advertise instead of the interface addresses (repeatable)
    #[arg(long, value_name = "ADDR:PORT", help_heading = MESH, value_parser = parse_advertised)]
    pub(crate) advertise: Vec<SocketAddr>,
    /// How to discover the mesh (repeatable): lan (default), [static:]HOST:PORT[,...], ticket:TICKET,
    /// dns:NAME[:PORT][@SERVER], dht (the BitTorrent DHT), service:[NODEKEY@|NAME@]ADDR[,...], a member's
    /// ws:// or wss:// URL, none (no discovery: other nodes must dial this one)
    #[arg(long, value_name = "URI", help_heading = MESH)]
    pub(crate) resolver: Vec<String>,
    /// Request a port mapping from the NAT gateway (PCP, NAT-PMP or UPnP)
    #[arg(long, help_heading = MESH, value_name = "BOOL", value_parser = parse_switch, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) port_mapping: Option<bool>,
    /// Do not relay for members behind NATs; reachable nodes do by default
    #[arg(long, help_heading = MESH, value_name = "BOOL", value_parser = parse_switch, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) no_relay: Option<bool>,
    /// Do not report this node's links and counters to other members' dashboards
    #[arg(long, help_heading = MESH, value_name = "BOOL", value_parser = parse_switch, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) no_diagnostics: Option<bool>,
    /// Congestion control algorithm: loss-tolerant (default), cubic or bbr
    #[arg(long, value_name = "ALGORITHM", help_heading = MESH, hide_possible_values = true)]
    pub(crate) congestion_control: Option<Congestion>,
    /// Read a ticket from this file: it locates the mesh, and an admitting ticket replaces the password
    #[arg(long, value_name = "FILE", value_parser = path(), help_heading = CREDENTIAL)]
    pub(crate) ticket_file: Option<PathBuf>,
    /// This member's key and certificate, from `peerchannel create` or `enroll`; default: members/MESH.member
    /// beside the default configuration file
    #[arg(long, value_name = "FILE", value_parser = path(), help_heading = CREDENTIAL, group = "credential", conflicts_with_all = ["ca", "cert", "key", "crl", "trust_history"])]
    pub(crate) member_file: Option<PathBuf>,
    /// Always rejected, without echoing the value: other users of the machine can see the command line.
    #[arg(long, hide = true, num_args = 0..=1, default_missing_value = "", value_parser = Quiet(refuse_password))]
    #[serde(skip)]
    pub(crate) password: Option<String>,
    /// Read the mesh password from this file
    #[arg(long, value_name = "FILE", value_parser = path(), help_heading = CREDENTIAL, group = "credential")]
    pub(crate) password_file: Option<PathBuf>,
    /// How long the previous password is still accepted after the password file changes; default: 1h
    #[arg(long, value_name = "TIME", help_heading = CREDENTIAL, value_parser = super::parse_duration)]
    #[serde(serialize_with = "overlap_text")]
    pub(crate) password_overlap: Option<Duration>,
    /// Read the mesh password from this environment variable
    #[arg(long, value_name = "VAR", help_heading = CREDENTIAL, group = "credential")]
    pub(crate) password_env: Option<String>,
    /// Prompt for the mesh password
    #[arg(long, help_heading = CREDENTIAL, group = "credential")]
    pub(crate) ask_password: bool,
    /// Use no credential: anyone who knows the mesh name can join
    #[arg(long, help_heading = CREDENTIAL, group = "credential")]
    pub(crate) open: bool,
    /// Accept a password that is easy to guess
    #[arg(long, help_heading = CREDENTIAL, value_name = "BOOL", value_parser = parse_switch, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) allow_weak_password: Option<bool>,
    /// Private key file of this node, created if missing; default: a new identity for each run
    #[arg(long, value_name = "FILE", value_parser = path(), help_heading = MESH)]
    pub(crate) identity: Option<PathBuf>,
    /// Folder for what a node remembers between runs; default: beside the identity, and ~/.local/state/peerchannel for the order of calls
    #[arg(long, value_name = "DIR", value_parser = path(), help_heading = MESH)]
    pub(crate) state_dir: Option<PathBuf>,
    /// Do not cache the key of a --password-file, which speeds up repeated calls
    #[arg(long, help_heading = MESH, value_name = "BOOL", value_parser = parse_switch, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) no_cache: Option<bool>,
    /// Private folder for that cache; default: peerchannel-UID in $XDG_RUNTIME_DIR, else in /dev/shm (Linux)
    /// or the temporary folder
    #[arg(long, value_name = "DIR", value_parser = path(), help_heading = MESH)]
    pub(crate) cache_dir: Option<PathBuf>,
    /// Use the mesh name verbatim, as release 0.1.0 does: no Unicode normalization, and net.p2p:// is kept
    #[arg(long, help_heading = MESH, value_name = "BOOL", value_parser = parse_switch, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) literal_name: Option<bool>,
    /// Store messages in this folder: an archive for a long-running member, an outbox for `publish`
    #[arg(long, value_name = "DIR", value_parser = path(), help_heading = MESH)]
    pub(crate) store: Option<PathBuf>,
    /// Keep this node's unsent messages in this folder, without becoming an archive
    #[arg(long, value_name = "DIR", value_parser = path(), conflicts_with_all = ["store", "keep"], help_heading = MESH)]
    pub(crate) outbox: Option<PathBuf>,
    /// With --store: archive only these channels (repeatable; the first match applies), such as
    /// 'sensors/#,bytes=1GB,age=30d'; default: all channels, 10 GiB
    #[arg(long, value_name = "PATTERN[,bytes=SIZE][,age=TIME]", help_heading = MESH)]
    pub(crate) keep: Vec<Keep>,
    /// The outbox stops waiting for this retired archive (repeatable); the message that reports the waiting
    /// gives the ID
    #[arg(long, value_name = "ID", help_heading = MESH)]
    pub(crate) forget_archive: Vec<ArchiveId>,
    /// The outbox keeps the messages of these channels until an archive has them, even if it has never seen
    /// one (repeatable)
    #[arg(long, value_name = "PATTERN", help_heading = MESH)]
    pub(crate) require_archive: Vec<Archived>,
    /// Do not sign messages or verify their publisher (all members must agree)
    #[arg(long, help_heading = MESH, value_name = "BOOL", value_parser = parse_switch, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) no_origin_auth: Option<bool>,
    /// Look for more neighbors immediately below this number
    #[arg(long, value_name = "N", help_heading = MESH)]
    pub(crate) min_neighbors: Option<usize>,
    /// Target number of neighbors
    #[arg(long, value_name = "N", help_heading = MESH)]
    pub(crate) ideal_neighbors: Option<usize>,
    /// Refuse new neighbors above this number
    #[arg(long, value_name = "N", help_heading = MESH)]
    pub(crate) max_neighbors: Option<usize>,
    /// A set of defaults: default, low-power (only subscribed channels, less idle traffic, slower failure
    /// detection), or peer-channel (2/3/7 links, 64 KiB messages, echo)
    #[arg(long, value_name = "PRESET", help_heading = MESH, value_parser = parse_preset)]
    pub(crate) preset: Option<Preset>,
    /// Also deliver this node's messages to its own subscriptions
    #[arg(long, help_heading = MESH, value_name = "BOOL", value_parser = parse_switch, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) echo: Option<bool>,
    /// Protocol features to offer, for rolling upgrades and rollbacks: all (default), none (as the first
    /// release), or a list of neighborhood, membership, trees, history, receipts, byte-streams,
    /// request-sessions, large-messages, interest, grants, introductions, custody, epoch-recovery, expulsions,
    /// selection, swarm, clients, many-streams
    #[arg(long, value_name = "LIST", help_heading = MESH, value_parser = parse_features)]
    #[serde(serialize_with = "features_text")]
    pub(crate) features: Option<Features>,
    /// Trusted CA certificates; every member needs a certificate from one of them (see `peerchannel cert`)
    #[arg(long, value_name = "FILE", value_parser = path(), help_heading = CREDENTIAL, conflicts_with = "open")]
    pub(crate) ca: Option<PathBuf>,
    /// Certificate of this member; the name in it is the member's name
    #[arg(long, value_name = "FILE", value_parser = path(), help_heading = CREDENTIAL, conflicts_with = "open")]
    pub(crate) cert: Option<PathBuf>,
    /// Private key for --cert, unless that file contains it
    #[arg(long, value_name = "FILE", value_parser = path(), help_heading = CREDENTIAL, conflicts_with = "open")]
    pub(crate) key: Option<PathBuf>,
    /// Read the passphrase of an encrypted --key or a PKCS#12 --cert from this file
    #[arg(long, value_name = "FILE", value_parser = path(), help_heading = CREDENTIAL, conflicts_with = "open")]
    pub(crate) key_password_file: Option<PathBuf>,
    /// Certificate revocation list (repeatable); checked for changes every 2 s, like --ca, --cert and --key
    #[arg(long, value_name = "FILE", value_parser = path(), help_heading = CREDENTIAL, conflicts_with = "open")]
    pub(crate) crl: Vec<PathBuf>,
    /// A replaced CA or a revoked member's certificate (repeatable) whose stored messages stay readable
    #[arg(long, value_name = "FILE", value_parser = path(), help_heading = CREDENTIAL, conflicts_with = "open")]
    pub(crate) trust_history: Vec<PathBuf>,
    /// Set an advanced parameter (repeatable), such as max_message=65536; `peerchannel config default` lists
    /// them
    #[arg(long, value_name = "KEY=VALUE", help_heading = MESH)]
    #[serde(skip)] // Printed separately as `[tuning]`.
    pub(crate) tuning: Vec<Tuned>,
    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) listener: ListenerOptions,
}

/// A side of a temporary mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Temporary {
    /// It makes up the password.
    Host,
    /// It joins by ticket.
    Guest,
}

/// A set of defaults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Preset {
    /// The library's defaults.
    Default,
    /// The defaults of the original Peer Channel.
    PeerChannel,
    /// Less idle traffic, at the cost of slower failure detection.
    LowPower,
}

/// A congestion control algorithm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Congestion {
    LossTolerant,
    Cubic,
    Bbr,
}

impl From<Congestion> for CongestionControl {
    fn from(algorithm: Congestion) -> Self {
        match algorithm {
            Congestion::LossTolerant => Self::LossTolerant,
            Congestion::Cubic => Self::Cubic,
            Congestion::Bbr => Self::Bbr,
        }
    }
}

/// Parses the explicit value of a boolean flag. Flags take a value so that, for example, the command line can
/// turn off a flag that the configuration file turned on.
fn parse_switch(text: &str) -> Result<bool, String> {
    parse_bool(text).ok_or_else(|| "expected true or false".to_owned())
}

fn parse_preset(text: &str) -> Result<Preset, String> {
    match text {
        "default" => Ok(Preset::Default),
        "peer-channel" => Ok(Preset::PeerChannel),
        "low-power" => Ok(Preset::LowPower),
        "lan" | "internet" => {
            Err("not available in this version: use default, low-power or peer-channel".into())
        }
        _ => Err("use default, low-power or peer-channel".into()),
    }
}

/// The protocol features and their names in `--features`.
const FEATURES: [(&str, Features); 19] = [
    ("neighborhood", Features::NEIGHBORHOOD),
    ("membership", Features::MEMBERSHIP),
    ("trees", Features::TREES),
    ("history", Features::HISTORY),
    ("receipts", Features::RECEIPTS),
    ("byte-streams", Features::BYTE_STREAMS),
    ("request-sessions", Features::REQUEST_SESSIONS),
    ("large-messages", Features::LARGE_MESSAGES),
    ("interest", Features::INTEREST),
    ("grants", Features::GRANTS),
    ("introductions", Features::INTRODUCTIONS),
    ("custody", Features::CUSTODY),
    // It is accepted for the settings of earlier releases, and has no effect.
    ("stripes", Features::STRIPES),
    ("epoch-recovery", Features::EPOCH_RECOVERY),
    ("expulsions", Features::EXPULSIONS),
    ("selection", Features::SELECTION),
    ("swarm", Features::SWARM),
    ("clients", Features::CLIENTS),
    ("many-streams", Features::MANY_STREAMS),
];

fn parse_features(text: &str) -> Result<Features, String> {
    match text.trim() {
        "all" => return Ok(Features::SUPPORTED),
        "none" => return Ok(Features::NONE),
        _ => {}
    }
    text.split(',').try_fold(Features::NONE, |features, name| {
        let known = FEATURES.iter().find(|(known, _)| *known == name.trim());
        let (_, feature) = known.ok_or_else(|| {
            let all = FEATURES.map(|(name, _)| name).join(",");
            format!("{:?} is not a feature: use all, none, or {all}", name.trim())
        })?;
        Ok(features | *feature)
    })
}

fn features_text<S: Serializer>(features: &Option<Features>, to: S) -> Result<S::Ok, S::Error> {
    let text = features.map(|features| match features {
        Features::SUPPORTED => "all".to_owned(),
        Features::NONE => "none".to_owned(),
        some => {
            let offered = FEATURES.iter().filter(|(_, feature)| some & *feature == *feature);
            offered.map(|(name, _)| *name).collect::<Vec<_>>().join(",")
        }
    });
    text.serialize(to)
}

fn overlap_text<S: Serializer>(overlap: &Option<Duration>, to: S) -> Result<S::Ok, S::Error> {
    overlap.map(duration_value).serialize(to)
}

fn parse_advertised(text: &str) -> Result<SocketAddr, String> {
    if text.trim().starts_with(':') {
        return Err("expected the host at which other nodes reach this one, such as 192.0.2.7:4555".into());
    }
    parse_address(text)
}

/// A value parser whose error does not echo the value, which may be secret or very long.
#[derive(Debug, Clone, Copy)]
struct Quiet(fn(&str) -> Result<(), &'static str>);

impl TypedValueParser for Quiet {
    type Value = String;

    fn parse_ref(&self, command: &Command, _: Option<&Arg>, value: &OsStr) -> Result<String, clap::Error> {
        let fault = |why| clap::Error::raw(ErrorKind::ValueValidation, why).with_cmd(command);
        let Some(text) = value.to_str() else { return Err(fault("a value is not UTF-8\n")) };
        (self.0)(text).map_err(fault)?;
        Ok(text.to_owned())
    }
}

fn refuse_password(_: &str) -> Result<(), &'static str> {
    Err(
        "passwords are not accepted on the command line: use --ask-password, --password-file or --password-env\n",
    )
}

impl MeshOptions {
    /// Fills the unset options from the lower-precedence layer `lower`. A credential in `self` overrides any
    /// credential in `lower`. Lists are replaced, not merged.
    pub(crate) fn over(mut self, lower: Self) -> Self {
        fn list<T>(upper: Vec<T>, lower: Vec<T>) -> Vec<T> {
            if upper.is_empty() { lower } else { upper }
        }
        let inherits_certificate = self.has_certificate() || !self.has_credential();
        if !self.has_credential() && !self.has_certificate() {
            self.member_file = lower.member_file;
            self.password_file = lower.password_file;
            self.password_env = lower.password_env;
            self.ask_password = lower.ask_password;
            self.open = lower.open;
        }
        if inherits_certificate {
            // The certificate files may come from different layers.
            self.ca = self.ca.or(lower.ca);
            self.cert = self.cert.or(lower.cert);
            self.key = self.key.or(lower.key);
            self.key_password_file = self.key_password_file.or(lower.key_password_file);
            self.crl = list(self.crl, lower.crl);
            self.trust_history = list(self.trust_history, lower.trust_history);
        }
        // A node has one folder, so --store and --outbox override each other.
        if self.outbox.is_none() {
            self.keep = list(self.keep, lower.keep);
            if self.store.is_none() {
                self.store = lower.store;
                self.outbox = lower.outbox;
            }
        }
        // A ticket names its mesh too.
        let inherited_mesh = if self.ticket_file.is_some() { None } else { lower.mesh_name };
        Self {
            mesh_name: with_ticket(self.mesh_name.as_deref(), inherited_mesh.as_deref()).map(str::to_owned),
            name: self.name.or(lower.name),
            listen: self.listen.or(lower.listen),
            advertise: list(self.advertise, lower.advertise),
            resolver: list(self.resolver, lower.resolver),
            listener: self.listener.over(lower.listener),
            port_mapping: self.port_mapping.or(lower.port_mapping),
            no_relay: self.no_relay.or(lower.no_relay),
            no_diagnostics: self.no_diagnostics.or(lower.no_diagnostics),
            congestion_control: self.congestion_control.or(lower.congestion_control),
            password_overlap: self.password_overlap.or(lower.password_overlap),
            allow_weak_password: self.allow_weak_password.or(lower.allow_weak_password),
            ticket_file: self.ticket_file.or(lower.ticket_file),
            identity: self.identity.or(lower.identity),
            state_dir: self.state_dir.or(lower.state_dir),
            no_cache: self.no_cache.or(lower.no_cache),
            cache_dir: self.cache_dir.or(lower.cache_dir),
            literal_name: self.literal_name.or(lower.literal_name),
            forget_archive: list(self.forget_archive, lower.forget_archive),
            require_archive: list(self.require_archive, lower.require_archive),
            no_origin_auth: self.no_origin_auth.or(lower.no_origin_auth),
            min_neighbors: self.min_neighbors.or(lower.min_neighbors),
            ideal_neighbors: self.ideal_neighbors.or(lower.ideal_neighbors),
            max_neighbors: self.max_neighbors.or(lower.max_neighbors),
            preset: self.preset.or(lower.preset),
            echo: self.echo.or(lower.echo),
            features: self.features.or(lower.features),
            // For a repeated key, the later value wins.
            tuning: lower.tuning.into_iter().chain(self.tuning).collect(),
            ..self
        }
    }

    /// Fills the unset options with their defaults.
    pub(crate) fn with_defaults(self, config: &Config) -> Self {
        let defaults = Self {
            resolver: vec!["lan".to_owned()],
            port_mapping: Some(false),
            no_relay: Some(config.low_power_connections),
            no_diagnostics: Some(!config.diagnostics),
            no_cache: Some(false),
            literal_name: Some(false),
            congestion_control: Some(Congestion::LossTolerant),
            password_overlap: Some(PASSWORD_OVERLAP),
            min_neighbors: Some(config.mesh.neighbors_low),
            ideal_neighbors: Some(config.mesh.neighbors_target),
            max_neighbors: Some(config.mesh.neighbors_high),
            preset: Some(Preset::Default),
            allow_weak_password: Some(false),
            no_origin_auth: Some(!config.mesh.origin_auth),
            echo: Some(config.mesh.echo),
            features: Some(Features::SUPPORTED),
            ..Self::default()
        };
        self.over(defaults)
    }

    /// Unsets the password source, `--open` and the certificate options.
    pub(super) fn without_credential(self) -> Self {
        Self { open: false, ..Self { open: true, ..Self::default() }.over(self) }
    }

    /// Returns every path option that is set.
    pub(crate) fn paths_mut(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        let credentials =
            [&mut self.ticket_file, &mut self.password_file, &mut self.ca, &mut self.cert, &mut self.key];
        let others = [&mut self.key_password_file, &mut self.identity, &mut self.state_dir, &mut self.store];
        credentials
            .into_iter()
            .chain(others)
            .chain([
                &mut self.member_file,
                &mut self.outbox,
                &mut self.cache_dir,
                &mut self.listener.ws_cert,
                &mut self.listener.ws_key,
            ])
            .flatten()
            .chain(&mut self.crl)
            .chain(&mut self.trust_history)
    }

    /// Returns whether the node has a message store, which may be only an outbox.
    pub(crate) const fn has_store(&self) -> bool {
        self.store.is_some() || self.outbox.is_some()
    }

    /// Returns whether any certificate option is set.
    pub(crate) const fn has_certificate(&self) -> bool {
        self.ca.is_some()
            || self.cert.is_some()
            || self.key.is_some()
            || !self.crl.is_empty()
            || !self.trust_history.is_empty()
    }

    /// Returns whether a password source, a member file or `--open` is set.
    pub(crate) const fn has_credential(&self) -> bool {
        self.member_file.is_some()
            || self.password_file.is_some()
            || self.password_env.is_some()
            || self.ask_password
            || self.temporary.is_some()
            || self.open
    }
}

/// Returns the normalized name of the mesh that the argument `MESH` or else `options` name. An invalid name or
/// ticket file yields `None`, and is reported by the join.
pub(super) fn named_mesh(operand: Option<&str>, options: &MeshOptions) -> Option<MeshName> {
    match operand.or(options.mesh_name.as_deref()) {
        Some(text) => mesh_of(text),
        None => Some(open_ticket(options.ticket_file.as_ref()?).ok()?.0.facts().mesh.normalized()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credential_is_taken_from_the_source_with_higher_precedence() {
        let upper = MeshOptions { open: true, ..MeshOptions::default() };
        let lower =
            MeshOptions { password_env: Some("V".into()), echo: Some(true), ..MeshOptions::default() };
        let both = upper.over(lower);
        assert!(both.open && both.password_env.is_none() && both.echo == Some(true));
    }

    #[test]
    fn certificate_options_merge_across_config_sources() {
        let upper = MeshOptions { cert: Some("ann.pem".into()), ..MeshOptions::default() };
        let lower = MeshOptions {
            ca: Some("ca.pem".into()),
            password_env: Some("V".into()),
            ..MeshOptions::default()
        };
        let both = upper.over(lower.clone());
        assert!(both.ca.is_some() && both.cert.is_some() && both.password_env.is_none());
        let open = MeshOptions { open: true, ..MeshOptions::default() }.over(lower);
        assert!(!open.has_certificate());
    }

    #[test]
    fn password_and_certificate_from_one_source_both_apply() {
        let file = MeshOptions {
            ca: Some("ca.pem".into()),
            password_env: Some("V".into()),
            ..MeshOptions::default()
        };
        let effective = MeshOptions::default().over(file);
        assert!(effective.ca.is_some() && effective.password_env.is_some());
    }

    #[test]
    fn features_option_accepts_only_known_feature_names() {
        assert_eq!(parse_features("all"), Ok(Features::SUPPORTED));
        assert_eq!(parse_features("none"), Ok(Features::NONE));
        let listed = "trees, membership, neighborhood,byte-streams,history,receipts,large-messages,interest,\
                      grants,introductions,custody,swarm,epoch-recovery,request-sessions,expulsions,\
                      selection,clients,many-streams";
        assert_eq!(parse_features(listed), Ok(Features::SUPPORTED));
        assert!(parse_features("flight").unwrap_err().contains("\"flight\" is not a feature"));
    }

    #[test]
    fn list_from_higher_precedence_source_replaces_whole_list() {
        let one = |uri: &str| MeshOptions { resolver: vec![uri.into()], ..MeshOptions::default() };
        assert_eq!(one("lan").over(one("static:h:1")).resolver, ["lan"]);
        assert_eq!(MeshOptions::default().over(one("lan")).resolver, ["lan"]);
    }
}
