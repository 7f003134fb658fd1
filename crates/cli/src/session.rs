//! Shared code with which the commands join a mesh according to their options, and leave it cleanly.

pub(crate) mod hint;

use std::convert::identity;
use std::io::IsTerminal as _;
use std::time::Duration;

use peerchannel::channel::PatternHint;
use peerchannel::error::MissingRight;
use peerchannel::options::{Cache, WebSocketOptions};
use peerchannel::security::{MemberCredential, MemberRole, Right, Rights};
use peerchannel::{
    ChannelName, Channels, Config, ConfigError, Join, JoinError, MemberStatus, Mesh, MeshEvent, MeshName,
    Role, StartError, StoreOptions, Ticket,
};
use tokio::time::{sleep, timeout};

use crate::args::{Keep, MeshOptions, NO_MESH, Preset, Settings, channel_hint, tuning, with_ticket};
use crate::credential::{self, Credential, Secret};
use crate::failure::{Failure, with_causes};
use crate::output::{tell, tell_all};
use crate::password_file::PasswordFile;
use crate::signals::Stop;
use crate::{health, metrics, private_file};

/// Delay before a slow join prints a progress note. The usual cause is password key derivation, which takes
/// half a second in a release build and many times that in a debug build.
const SLOW_JOIN_NOTICE_DELAY: Duration = Duration::from_millis(1500);

const SLOW_ENROLLMENT_NOTE: &str = "note: no answer from the inviter yet; a ticket works once, while the command that \
                                    printed it is waiting, and from a machine that can reach it";

/// How long a member that lacks a right waits to learn of a change of its rights.
const NEW_RIGHTS_WAIT: Duration = Duration::from_secs(2);

/// Returns the note to print if a join is slow.
///
/// Mere progress is shown only on a terminal, because cron mails any output of a successful command. A mesh
/// name that is not normalized is a delay that the user can remove, so it is always reported.
fn slow_join_note(mesh: &str, has_store: bool, is_terminal: bool) -> Option<&'static str> {
    if MeshName::new(mesh).is_ok_and(|name| name.normalized() != name) {
        Some("note: looking for members that use the mesh name as written")
    } else if !is_terminal {
        None
    } else if has_store {
        Some("note: checking the message store and the credential, which takes a while")
    } else {
        Some("note: deriving the key from the password, which is slow by design")
    }
}

/// Validates `--channel`, and warns if it looks like a pattern. `advice` says what to do about its wildcards.
/// Call this before joining, so that a typo does not make a member join and leave.
fn channel_name_with(text: &str, advice: fn(&PatternHint) -> String) -> Result<ChannelName, Failure> {
    let name =
        ChannelName::new(text).map_err(|error| Failure::usage(format!("--channel {text:?}: {error}")))?;
    if let Some(hint) = PatternHint::of(&Channels::One(name.clone())) {
        let advice = if hint.suggestion().is_some() { advice(&hint) } else { hint.advice() };
        tell(&format!("warning: --channel {text:?} is one channel with exactly that name: {advice}"));
    }
    Ok(name)
}

/// Validates `--channel` of a command that has no `--match`; see [`channel_name_with`].
pub(crate) fn channel_name(text: &str) -> Result<ChannelName, Failure> {
    channel_name_with(text, |_| "wildcards are for `subscribe --match`".to_owned())
}

/// Validates `--channel` of a command that also has `--match`; see [`channel_name_with`].
pub(crate) fn selected_channel(text: &str) -> Result<ChannelName, Failure> {
    channel_name_with(text, |hint| format!("use --match for wildcards; {}", hint.advice()))
}

/// Joins a mesh as a long-running member; see [`join_as`].
pub(crate) async fn join(
    mesh: Option<&str>,
    options: MeshOptions,
    settings: &Settings,
    stop: &mut Stop,
) -> Result<Option<Mesh>, Failure> {
    join_as(Role::Custodian, mesh, options, settings, stop).await
}

/// The channels that a visitor receives, unless the user's tuning says otherwise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Traffic {
    Subscribed,
    /// For a command that reports on the mesh's traffic.
    All,
}

/// Joins as a short-lived member (`Role::Transient`) that receives only its subscriptions.
pub(crate) async fn visit(
    mesh: Option<&str>,
    options: MeshOptions,
    settings: &Settings,
    stop: &mut Stop,
) -> Result<Option<Mesh>, Failure> {
    visit_with(Traffic::Subscribed, mesh, options, settings, stop).await
}

/// Joins as a short-lived member. Ignores any configured message store, which belongs to another command.
pub(crate) async fn visit_with(
    traffic: Traffic,
    mesh: Option<&str>,
    options: MeshOptions,
    settings: &Settings,
    stop: &mut Stop,
) -> Result<Option<Mesh>, Failure> {
    if options.store.is_some() {
        return Err(Failure::usage(
            "--store is for `archive`, `publish`, `subscribe`, `consume`, `node`, `chat`, `web`, `mqtt` and `receive-files`; \
             to reach that store, run `archive` with it meanwhile",
        ));
    }
    if options.outbox.is_some() {
        return Err(Failure::usage(
            "--outbox is for commands that publish, such as `publish`, `node` and `chat`",
        ));
    }
    let mut options = without_store(settings.complete_transient(options));
    if traffic == Traffic::Subscribed {
        select_channels(&mut options);
    }
    Box::pin(join_with(Role::Transient, mesh, options, settings, stop, identity)).await
}

/// Joins a mesh. Returns `Ok(None)` if a signal interrupts.
///
/// The join succeeds even if no member answers: discovery continues in the background.
pub(crate) async fn join_as(
    role: Role,
    mesh: Option<&str>,
    options: MeshOptions,
    settings: &Settings,
    stop: &mut Stop,
) -> Result<Option<Mesh>, Failure> {
    let options = match role {
        Role::Transient => settings.complete_transient(options),
        _ => settings.complete(options),
    };
    Box::pin(join_with(role, mesh, options, settings, stop, identity)).await
}

/// Joins as a long-running member, with complete `options`. `serve` amends the WebSocket listener.
pub(crate) async fn join_serving(
    mesh: Option<&str>,
    options: MeshOptions,
    settings: &Settings,
    stop: &mut Stop,
    serve: impl FnOnce(WebSocketOptions) -> WebSocketOptions,
) -> Result<Option<Mesh>, Failure> {
    Box::pin(join_with(Role::Custodian, mesh, options, settings, stop, serve)).await
}

/// Joins a mesh with `options` that have already been merged with the environment variables and the
/// configuration file.
async fn join_with(
    role: Role,
    mesh: Option<&str>,
    mut options: MeshOptions,
    settings: &Settings,
    stop: &mut Stop,
    serve: impl FnOnce(WebSocketOptions) -> WebSocketOptions,
) -> Result<Option<Mesh>, Failure> {
    // Install the recorder first: the mesh registers its metrics when it is joined.
    metrics::begin(settings)?;
    let configured = options.mesh_name.take();
    let mesh = with_ticket(mesh, configured.as_deref());
    let ticket = mesh.filter(|text| text.parse::<Ticket>().is_ok());
    options.resolver.extend(ticket.map(|ticket| format!("ticket:{ticket}")));
    let mesh = &mesh_name(mesh, &options)?;
    if options.literal_name != Some(true)
        && let Some(hint) = channel_hint(mesh)
    {
        tell(&hint);
    }
    options.member_file = credential::member_file(mesh, &options)?;
    hint::remember(&options);
    if let Some(path) = &options.ticket_file {
        options.resolver.push(format!("ticket:{}", private_file::read_ticket(path)?));
    }
    // Record the file's state before reading it, so that a concurrent write is detected.
    let password_file = PasswordFile::of(&options);
    let slow_note = slow_join_note(mesh, options.has_store(), std::io::stderr().is_terminal());
    let slow_note = match &options.member_file {
        Some(path) if path.exists() => None,
        Some(_) => Some(SLOW_ENROLLMENT_NOTE),
        None => slow_note,
    };
    let has_outbox = options.outbox.is_some();
    let listener = std::mem::take(&mut options.listener).build()?.map(serve);
    if role != Role::Transient && options.store.is_some() {
        Box::pin(await_right_to_archive(mesh, &options, settings, stop)).await?;
    }
    let join = prepare(mesh, options, settings, stop).await?.role(role);
    let join = listener.into_iter().fold(join, Join::websocket);
    let slow = async {
        sleep(SLOW_JOIN_NOTICE_DELAY).await;
        if let Some(note) = slow_note {
            tell(note);
        }
        std::future::pending::<()>().await;
    };
    let mesh = tokio::select! {
        joined = join.into_future() => joined.map_err(|error| match error {
            JoinError::Store(_) if has_outbox => Failure::runtime(format!("--outbox: {}", with_causes(&error))),
            JoinError::Forbidden(missing) => Failure::runtime(format!("--store needs `--role archive`: {missing}")),
            JoinError::Start(StartError::WebSocket { ref source, .. }) => {
                let options = if source.raw_os_error().is_some() { "--ws-listen" } else { "--ws-cert and --ws-key" };
                Failure::runtime(format!("{}; check {options}", with_causes(&error)))
            }
            error => error.into(),
        })?,
        () = stop.requested() => return Ok(None),
        () = slow => return Ok(None),
    };
    if settings.general.metrics.is_some() || health::has_watchdog() {
        health::observe(&mesh);
    }
    if let Some(file) = password_file {
        // Ends with the mesh, or with the process.
        tokio::spawn(file.follow(mesh.clone()));
    }
    Ok(Some(mesh))
}

/// Connects once without the store if the member file lacks the right to have one, so that the file gets any new rights.
async fn await_right_to_archive(
    mesh: &str,
    options: &MeshOptions,
    settings: &Settings,
    stop: &mut Stop,
) -> Result<(), Failure> {
    let may_archive = |rights: &Rights| rights.holds(&Right::Archive);
    let credential = options.member_file.as_deref().and_then(|path| MemberCredential::load(path).ok());
    if credential.is_none_or(|credential| may_archive(credential.rights())) {
        return Ok(());
    }
    let options = without_store(options.clone());
    // The join that follows reports any error.
    if let Ok(visitor) = prepare(mesh, options, settings, stop).await?.role(Role::Transient).await {
        await_rights(&visitor, may_archive).await;
        visitor.leave().await;
    }
    Ok(())
}

fn without_store(options: MeshOptions) -> MeshOptions {
    MeshOptions {
        store: None,
        outbox: None,
        keep: Vec::new(),
        forget_archive: Vec::new(),
        require_archive: Vec::new(),
        ..options
    }
}

/// Returns the mesh name from a name or ticket operand, or else from `--mesh` or `--ticket-file`.
pub(crate) fn mesh_name(given: Option<&str>, options: &MeshOptions) -> Result<String, Failure> {
    let ticket = match (given.or(options.mesh_name.as_deref()), &options.ticket_file) {
        (Some(text), _) => match text.parse::<Ticket>() {
            Ok(ticket) => ticket,
            // Invalid as a name and contains the ticket prefix, so report a malformed ticket.
            Err(error) if MeshName::new(text).is_err() && text.to_ascii_lowercase().contains("pc1") => {
                return Err(Failure::usage(error.to_string()));
            }
            Err(_) => return Ok(text.to_owned()),
        },
        (None, Some(path)) => private_file::open_ticket(path)?.0,
        (None, None) => return Err(Failure::usage(NO_MESH)),
    };
    Ok(ticket.facts().mesh.to_string())
}

async fn prepare(
    mesh: &str,
    options: MeshOptions,
    settings: &Settings,
    stop: &mut Stop,
) -> Result<Join, Failure> {
    MeshName::new(mesh).map_err(|error| Failure::usage(format!("mesh name {mesh:?}: {error}")))?;
    if options.store.as_ref().is_some_and(|folder| folder.to_string_lossy().contains("://")) {
        return Err(Failure::usage(
            "--store (-s) takes a folder, not a URL; there is no server, and --resolver HOST:PORT names a member",
        ));
    }
    let mut join = Mesh::join(mesh).config(checked_config(&options)?);
    let resolvers = resolvers(&options, settings);
    // A configured name is for the user's other meshes too, so it does not contradict a member file.
    let has_member_file = options.member_file.is_some();
    let configured = if has_member_file { settings.complete(MeshOptions::default()).name } else { None };
    let default_name = if has_member_file || options.cert.is_some() { None } else { options.default_name };
    let name = options.name.clone().filter(|name| configured.as_ref() != Some(name));
    join = match Credential::find(mesh, &options, settings, stop).await? {
        Credential::Open => join.open(),
        Credential::Member(path) => join.member_file(path),
        Credential::Ticket => join,
        Credential::Password(Secret(mut password)) => join.password(std::mem::take(&mut *password)),
        Credential::Certificate(files) => join.certificate(files),
        Credential::Both(Secret(mut password), files) => {
            join.password(std::mem::take(&mut *password)).certificate(files)
        }
    };
    if options.no_cache != Some(true) {
        let cache = options.cache_dir.into_iter().fold(Cache::new(), Cache::folder);
        join = join.cache(options.password_file.into_iter().fold(cache, Cache::password_file));
    }
    if options.allow_weak_password == Some(true) {
        join = join.allow_weak_password();
    }
    if let Some(name) = name.or(default_name.map(str::to_owned)) {
        if name.is_empty() {
            return Err(Failure::usage("--name \"\" is empty: give a name, or omit the option"));
        }
        peerchannel::MemberName::new(&name)
            .map_err(|error| Failure::usage(format!("--name {name:?}: {error}")))?;
        join = join.name(name);
    }
    if let Some(address) = options.listen {
        join = join.listen(address);
    }
    if let Some(path) = options.identity {
        join = join.identity(path);
    }
    if let Some(folder) = options.state_dir {
        join = join.state_folder(folder);
    }
    if options.literal_name == Some(true) {
        join = join.literal_name();
    }
    let outbox = if options.keep.is_empty() { options.outbox } else { None };
    let outbox = outbox.map(|folder| StoreOptions::new(folder).outbox_only());
    match options.store.map(StoreOptions::new).or(outbox) {
        Some(store) => {
            let store = store.lock_timeout(options.lock_timeout);
            let forgotten = options.forget_archive.into_iter();
            let store = forgotten.fold(store, |store, id| store.forget_archive(id.0));
            let store =
                options.require_archive.into_iter().fold(store, |store, it| store.require_archive(it.0));
            tell_all(options.keep.iter().filter_map(Keep::note));
            tell_all(options.keep.iter().filter_map(Keep::warning));
            let rules = options.keep.into_iter();
            join = join.store_with(rules.fold(store, |store, rule| store.keep(rule.pattern, rule.limits)));
        }
        None if !options.keep.is_empty() => return Err(Failure::usage("--keep needs --store DIR")),
        // A configured requirement is meant for those commands that have an outbox.
        None if !options.require_archive.is_empty()
            && options.require_archive != settings.complete(MeshOptions::default()).require_archive =>
        {
            return Err(Failure::usage("--require-archive needs --store DIR or --outbox DIR"));
        }
        None if !options.forget_archive.is_empty() => {
            return Err(Failure::usage("--forget-archive needs --store DIR or --outbox DIR"));
        }
        None => {}
    }
    if let Some(features) = options.features {
        join = join.offer(features);
    }
    if let Some(algorithm) = options.congestion_control {
        join = join.congestion_control(algorithm.into());
    }
    if let Some(no_relay) = options.no_relay {
        join = join.relay_for_others(!no_relay);
    }
    join = join.port_mapping(options.port_mapping == Some(true));
    for address in options.advertise {
        join = join.advertise(address);
    }
    for uri in resolvers {
        join = join.resolver(uri);
    }
    Ok(join)
}

/// Returns the resolvers of the options, and the address of this machine's service.
fn resolvers(options: &MeshOptions, settings: &Settings) -> Vec<String> {
    let mut resolvers = options.resolver.clone();
    let Some(service) = settings.service_address() else { return resolvers };
    // Any resolver replaces the library's defaults.
    if resolvers.is_empty() {
        resolvers.push("lan".to_owned());
        resolvers.extend(contacts(options).map(|ticket| format!("ticket:{ticket}")));
    }
    resolvers.push(format!("static:{service}"));
    resolvers
}

/// Returns the ticket in the member file, which lists the members and directories that were known at enrollment.
pub(crate) fn contacts(options: &MeshOptions) -> Option<Ticket> {
    MemberCredential::load(options.member_file.as_deref()?).ok()?.contacts()?.parse().ok()
}

/// Makes a command that ends by itself receive only the channels that it reads, unless the user's tuning says otherwise.
/// `options` must be complete.
pub(crate) fn select_channels(options: &mut MeshOptions) {
    options.tuning.splice(0..0, "selective=true".parse());
}

/// Builds the library's configuration from the options, without validating it.
pub(crate) fn config(options: &MeshOptions) -> Config {
    let mut config = match options.preset {
        None | Some(Preset::Default) => Config::default(),
        Some(Preset::PeerChannel) => Config::peer_channel(),
        Some(Preset::LowPower) => Config::low_power(),
    };
    let mesh = &mut config.mesh;
    if let Some(min) = options.min_neighbors {
        mesh.neighbors_low = min;
    }
    if let Some(ideal) = options.ideal_neighbors {
        mesh.neighbors_target = ideal;
    }
    if let Some(max) = options.max_neighbors {
        mesh.neighbors_high = max;
        mesh.dialable_high = max;
    }
    mesh.echo = options.echo.unwrap_or(mesh.echo);
    mesh.origin_auth = options.no_origin_auth.map_or(mesh.origin_auth, |no| !no);
    config.diagnostics = options.no_diagnostics != Some(true);
    tuning::apply(&options.tuning, &mut config);
    config
}

/// Builds and validates the library's configuration. The error names the offending option.
pub(crate) fn checked_config(options: &MeshOptions) -> Result<Config, Failure> {
    let config = config(options);
    match config.validate() {
        Ok(()) => Ok(config),
        Err(ConfigError::Neighbors { low, target, high }) => {
            Err(neighbors_failure(options, [low, target, high]))
        }
        Err(error) => Err(Failure::usage(format!("--tuning: invalid configuration: {error}"))),
    }
}

/// Builds the usage error for invalid neighbor limits. The error suggests the nearest valid limits: it keeps
/// the user's `max`, lowers `ideal` to fit, and then lowers `min`.
fn neighbors_failure(options: &MeshOptions, [min, ideal, max]: [usize; 3]) -> Failure {
    const MOST: usize = 64;
    let flags =
        |min, ideal, max| format!("--min-neighbors {min} --ideal-neighbors {ideal} --max-neighbors {max}");
    let new_max = options.max_neighbors.unwrap_or(max.max(ideal).max(min)).clamp(1, MOST);
    let new_ideal = options.ideal_neighbors.unwrap_or(ideal.max(min)).clamp(1, new_max);
    Failure::usage(format!(
        "{} is invalid: each limit must be 1 to {MOST}, and min <= ideal <= max; use `{}`",
        flags(min, ideal, max),
        flags(min.clamp(1, new_ideal), new_ideal, new_max)
    ))
}

/// Waits briefly for a neighbor if an enrolled member lacks a right, which it may have been given while it was offline.
pub(crate) async fn await_rights(mesh: &Mesh, suffice: impl Fn(&Rights) -> bool) {
    if !suffice(mesh.rights()) && mesh.credential().is_some() {
        let _ = timeout(NEW_RIGHTS_WAIT, mesh.wait_online()).await;
    }
}

pub(crate) fn has_role(rights: &Rights, role: MemberRole) -> bool {
    role.add_to(rights).is_ok_and(|needed| rights.covers(&needed))
}

/// Leaves and fails if `check` finds a missing right.
pub(crate) async fn require(
    mesh: &Mesh,
    check: impl Fn(&Rights) -> Result<(), MissingRight>,
) -> Result<(), Failure> {
    await_rights(mesh, |rights| check(rights).is_ok()).await;
    let permission = check(mesh.rights());
    if permission.is_err() {
        leave(mesh).await;
    }
    Ok(permission?)
}

/// Leaves, and warns of messages that this node had in custody and could not hand off.
pub(crate) async fn leave(mesh: &Mesh) {
    leave_and_warn(mesh, |_| true).await;
}

/// Leaves the mesh like [`leave`], but omits the warning about messages that could not be handed off, for the
/// channels where `consumed` returns true. This process has read those messages, and the last subscriber of a
/// mesh has no reason to hand them off.
///
/// The warning is still printed if a member is suspended or has failed, because that member may lack the
/// messages.
pub(crate) async fn leave_as_consumer(mesh: &Mesh, consumed: impl Fn(&ChannelName) -> bool) {
    let members = mesh.members().await.unwrap_or_default();
    let absent = members
        .iter()
        .any(|member| !member.own && (member.suspended || member.status == MemberStatus::Failed));
    leave_and_warn(mesh, |channel| absent || !consumed(channel)).await;
}

/// Leaves, and warns of the messages that could not be handed off in the channels for which `matters` returns true.
async fn leave_and_warn(mesh: &Mesh, matters: impl Fn(&ChannelName) -> bool) {
    let mut events = mesh.events();
    mesh.leave().await;
    let mut unplaced = 0_u64;
    while let Some(event) = events.try_next() {
        if let MeshEvent::HandoffFailed { channel, first, last, .. } = event
            && matters(&channel)
        {
            unplaced = unplaced.saturating_add(last.get() - first.get() + 1);
        }
    }
    if unplaced > 0 {
        tell(&format!(
            "warning: no other member took over the messages that this node kept ({unplaced}); members that are offline may miss them"
        ));
    }
}

/// Fails if the node has left with a store that could not write. A command whose job is to store messages
/// calls it last.
pub(crate) fn check_store(mesh: &Mesh) -> Result<(), Failure> {
    match mesh.store_status().and_then(|status| status.failure) {
        Some(error) => Err(Failure::runtime(error.to_string())),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_of_a_slow_join_is_shown_only_on_a_terminal() {
        for has_store in [false, true] {
            assert!(slow_join_note("mesh", has_store, true).is_some());
            assert_eq!(slow_join_note("mesh", has_store, false), None);
            assert!(slow_join_note("cafe\u{301}", has_store, false).unwrap().contains("as written"));
        }
    }
}
