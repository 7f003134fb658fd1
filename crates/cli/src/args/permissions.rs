//! The options of `create`, `enroll`, `expel`, `reinstate`, `set-rights` and `renew`, and those that grant rights.

use std::time::Duration;

use clap::Args;
use peerchannel::channel::PatternHint;
use peerchannel::security::{MemberRole, Right, Rights};
use peerchannel::{ChannelPattern, Channels};

use super::duration::parse_duration;
use super::mesh::MeshOptions;
use crate::failure::Failure;
use crate::output::tell;

/// Arguments of `create`.
#[derive(Debug, Args)]
#[command(after_help = "\
Writes the owner's member file and prints its path. Later commands find it by the mesh name. It holds the key
of the mesh's CA, so keep it secret and back it up. --name is the owner's name; default: owner.

Example:
  peerchannel create plant --seal '#'
  peerchannel invite plant --name sensor-7 --publish 'sensors/7/#' --read 'cmd/7/#'")]
pub(crate) struct CreateArgs {
    /// Mesh name; default: the configured mesh
    pub(crate) mesh: Option<String>,
    /// Encrypt these channels, so that members and archives without the right to read them see only ciphertext
    /// (repeatable). This cannot be changed later
    #[arg(long, value_name = "PATTERN", value_parser = parse_pattern)]
    pub(crate) seal: Vec<ChannelPattern>,
    #[command(flatten)]
    pub(crate) options: MeshOptions,
}

/// Arguments of `enroll`.
#[derive(Debug, Args)]
#[command(after_help = "\
Creates a key, has the inviter certify it, writes the member file and prints its path. Later commands find
it by the mesh name. Any other command that is given the ticket also enrolls first.")]
pub(crate) struct EnrollArgs {
    /// The ticket from `peerchannel invite --name NAME`; default: that of --ticket-file, or else a line of stdin
    #[arg(value_name = "TICKET")]
    pub(crate) mesh: Option<String>,
    #[command(flatten)]
    pub(crate) options: MeshOptions,
}

/// Arguments of `expel`.
#[derive(Debug, Args)]
#[command(
    allow_missing_positional = true,
    after_help = "\
Also expels every member that NAME has invited or renewed, unless you keep it. The expulsion reaches members
that are offline when they return, and cannot be undone, but the name can be invited again. Needs the right `expel`.

Examples:
  peerchannel expel plant guest
  peerchannel expel plant admin --dry-run
  peerchannel expel plant admin --keep-invitees"
)]
pub(crate) struct ExpelArgs {
    /// Mesh name or ticket; default: the configured mesh
    pub(crate) mesh: Option<String>,
    /// The member's name
    #[arg(value_name = "NAME")]
    pub(crate) member: String,
    /// Only list the members that would be expelled
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Keep all members that NAME has invited or renewed, and become their inviter
    #[arg(long, conflicts_with = "keep_invitee")]
    pub(crate) keep_invitees: bool,
    /// Keep this one of them (repeatable)
    #[arg(long, value_name = "NAME")]
    pub(crate) keep_invitee: Vec<String>,
    /// Expel NAME even if the roster is complete and does not list it
    #[arg(long)]
    pub(crate) unlisted: bool,
    /// How long to wait for the first neighbor
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    pub(crate) options: MeshOptions,
}

/// Arguments of `reinstate`.
#[derive(Debug, Args)]
#[command(after_help = "\
The members keep their names, keys and rights, and you become their inviter. Each gets its new certificate from
any other member when it starts. Needs the right `invite`, and all rights that they have.

Example:
  peerchannel reinstate plant --member sensor-7 --member sensor-8")]
pub(crate) struct ReinstateArgs {
    /// Mesh name or ticket; default: the configured mesh
    pub(crate) mesh: Option<String>,
    /// A member whose inviter was expelled (repeatable)
    #[arg(long, value_name = "NAME", required = true)]
    pub(crate) member: Vec<String>,
    /// How long to wait for the first neighbor
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    pub(crate) options: MeshOptions,
}

/// Arguments of `set-rights`.
#[derive(Debug, Args)]
#[command(
    allow_missing_positional = true,
    after_help = "\
Replaces all rights of NAME, so also list those that it keeps; `members --all` shows them. It gets its new certificate
from any other member, at once or when it next connects, and keeps running. Needs the rights `invite` and `expel`, and
all that you grant.

Example:
  peerchannel set-rights plant sensor-7 --publish 'sensors/7/#' --read 'cmd/#'"
)]
pub(crate) struct SetRightsArgs {
    /// Mesh name or ticket; default: the configured mesh
    pub(crate) mesh: Option<String>,
    /// The member's name
    #[arg(value_name = "NAME")]
    pub(crate) member: String,
    #[command(flatten)]
    pub(crate) rights: RightsArgs,
    /// Take all its rights, so that it only forwards messages
    #[arg(long, conflicts_with = "RightsArgs")]
    pub(crate) no_rights: bool,
    /// How long to wait for the first neighbor
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    pub(crate) options: MeshOptions,
}

/// Arguments of `renew`.
#[derive(Debug, Args)]
#[command(after_help = "\
Stays online until the members that are past half their lifetime have asked for a new certificate, and lists those
that have not. Exits 1 if one of them is about to expire. Run it as the owner; another inviter renews only its own
invitees.

Examples:
  peerchannel renew plant
  peerchannel renew plant --wait 1h")]
pub(crate) struct RenewArgs {
    /// Mesh name or ticket; default: the configured mesh
    pub(crate) mesh: Option<String>,
    /// Also wait this long for members that are offline, such as a sensor that runs once an hour
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = parse_duration)]
    pub(crate) wait: Duration,
    /// How long to wait for the first neighbor
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    pub(crate) options: MeshOptions,
}

/// The rights that a new certificate grants.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "one flag for each right")]
pub(crate) struct RightsArgs {
    /// Grant what this kind of member needs besides --publish and --read: archive, worker, mqtt or browser (repeatable)
    #[arg(long, value_name = "ROLE")]
    role: Vec<MemberRole>,
    /// Grant the right to publish and send requests in these channels (repeatable)
    #[arg(long, value_name = "PATTERN", value_parser = parse_pattern)]
    publish: Vec<ChannelPattern>,
    /// Grant the right to read these channels (repeatable)
    #[arg(long, value_name = "PATTERN", value_parser = parse_pattern)]
    read: Vec<ChannelPattern>,
    /// Grant the right to be an archive, which stores and serves every channel
    #[arg(long)]
    archive: bool,
    /// Grant the right to query the links and counters of other members
    #[arg(long)]
    diagnostics: bool,
    /// Grant the right to invite members, with at most its own rights
    #[arg(long)]
    invite: bool,
    /// Grant the right to expel members
    #[arg(long)]
    expel: bool,
    /// Grant all rights
    #[arg(long, conflicts_with_all = ["role", "publish", "read", "archive", "diagnostics", "invite", "expel"])]
    all_rights: bool,
}

impl RightsArgs {
    /// Returns the rights, or `None` if no option grants any.
    pub(crate) fn rights(&self) -> Result<Option<Rights>, Failure> {
        let flags = [
            (self.archive, Right::Archive),
            (self.diagnostics, Right::Diagnostics),
            (self.invite, Right::Invite),
            (self.expel, Right::Expel),
        ];
        let mut rights: Vec<_> =
            flags.into_iter().filter_map(|(is_set, right)| is_set.then_some(right)).collect();
        rights.extend(self.publish.iter().map(selected_pattern).map(Right::Publish));
        rights.extend(self.read.iter().map(selected_pattern).map(Right::Read));
        if rights.is_empty() && self.role.is_empty() {
            return Ok(self.all_rights.then_some(Rights::ALL));
        }
        if self.role.contains(&MemberRole::Worker)
            && self.read.is_empty()
            && !self.role.contains(&MemberRole::Mqtt)
        {
            return Err(Failure::usage("--role worker needs --read PATTERN for the channels of its jobs"));
        }
        if self.role.contains(&MemberRole::Mqtt) && self.read.is_empty() && self.publish.is_empty() {
            return Err(Failure::usage(
                "--role mqtt needs --publish PATTERN or --read PATTERN for its topics",
            ));
        }
        let with_roles = |given| self.role.iter().try_fold(given, |rights, role| role.add_to(&rights));
        Rights::only(rights).and_then(with_roles).map(Some).map_err(|error| Failure::usage(error.to_string()))
    }
}

fn parse_pattern(text: &str) -> Result<ChannelPattern, String> {
    ChannelPattern::new(text).map_err(|error| error.to_string())
}

/// Returns the pattern of `--match`, and warns if it is written in the syntax of another tool.
pub(crate) fn selected_pattern(pattern: &ChannelPattern) -> ChannelPattern {
    if let Some(hint) = PatternHint::of(&Channels::Matching(pattern.clone())) {
        tell(&format!("warning: {hint}"));
    }
    pattern.clone()
}
