//! Startup of a driver. Every step of a join that can fail happens here, before the driver's task runs.

mod certificate;
mod plan;
mod secret;
mod storage;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use peerchannel_mesh::{Candidate, Me, Node, Role, Time};
use peerchannel_runtime::HAS_FILES;
use peerchannel_security::mesh_id;
use peerchannel_wire::{CredentialKind, MeshId, Right, Rights};
use tracing::Instrument as _;

use self::certificate::{Bound, Unbound};
pub(crate) use self::plan::{Plan, Secret};
use self::secret::Key;
pub(crate) use self::secret::stretch;
use self::storage::Storage;
use super::Driver;
use super::anchors::Anchors;
use super::awaited::AwaitedMember;
use super::command::{Command, ask};
use super::context::Context;
use super::credentials::Credentials;
use super::discovery::{Discovery, Local};
use super::handle::DriverHandle;
use super::inbox::Inbox;
use super::leave::Shutdown;
use super::links::Links;
use super::metrics::Recording;
use super::network::Network;
use super::notifier::Notifier;
use super::publish::Publishing;
use super::queues::Queues;
use super::reachability::Reachability;
use super::replies::PendingReplies;
use super::runs::RunRecord;
use super::subscriptions::Subscriptions;
use super::tasks::Tasks;
use crate::credentials::{CertificateSource, Delegate};
use crate::dispatch::{QueueLimits, Registry};
use crate::host::{Host, Mailbox, MeshInfo, SharedCore, Trust};
use crate::net::{Builtin, Listeners, LocalNode, MeshEntry, NodeState, Relays, Reservation, diagnostics};
use crate::platform::runs::RunFile;
use crate::platform::{Clock, addresses};
use crate::replay::Replays;
use crate::sealing::{self, Keys};
use crate::types::{JoinError, StartError};

/// Joins a mesh and spawns its driver, which starts to search for peers.
///
/// Dropping the future cancels the join, but may consume an epoch.
pub(crate) fn start(node: LocalNode, plan: Plan) -> BoxFuture<'static, Result<DriverHandle, JoinError>> {
    // Boxed, or every crate that awaits this would compile the whole driver again.
    Box::pin(assemble(node, plan))
}

async fn assemble(node: LocalNode, mut plan: Plan) -> Result<DriverHandle, JoinError> {
    let kind = plan.credential_kind();
    let reservation = Reservation::new(node.state().clone(), mesh_id(&plan.mesh, kind), &plan.mesh)?;
    let registry = Registry::new(QueueLimits::new(&plan.config), node.state().clock().clone());
    let registry = registry.with_echo(plan.config.mesh.echo).with_selective(plan.config.mesh.selective);
    let registry = Arc::new(registry);
    let opened = open(&node, &mut plan, &registry).await?;
    launch(node, plan, reservation, registry, opened).await
}

/// What a join has read from its files, and the identity that follows from it.
struct Opened {
    me: Me,
    info: Arc<MeshInfo>,
    key: Key,
    certificate: Option<Bound>,
    keys: Option<Arc<Keys>>,
    storage: Storage,
    is_short_lived: bool,
}

/// Checks the credentials, opens the store, and consumes an epoch. Adapts the plan's name, role and limits to them.
async fn open(node: &LocalNode, plan: &mut Plan, registry: &Arc<Registry>) -> Result<Opened, JoinError> {
    let kind = plan.credential_kind();
    let mesh = mesh_id(&plan.mesh, kind);
    let is_short_lived = plan.is_short_lived();
    let key = Key::derive(plan.password.take(), plan.mesh.clone(), kind).await?;
    plan.resolvers.iter().try_for_each(|choice| choice.check_names(plan.certificate.is_some()))?;
    let certificate = match &plan.certificate {
        Some(source) => Some(Unbound::load(source, mesh).await?),
        None => None,
    };
    let member = plan.certificate.as_ref().and_then(CertificateSource::member).cloned();
    let rights = match &certificate {
        Some(certificate) if plan.checks_own_rights => certificate.rights().clone(),
        _ => Rights::ALL,
    };
    if !plan.config.mesh.origin_auth && (rights.is_restricted() || member.is_some()) {
        return Err(JoinError::RightsWithoutSignatures);
    }
    if let Some(certificate) = &certificate {
        plan.name = certificate.name(&plan.name)?;
    }
    let sealed = member.as_ref().map_or_default(|it| it.credential().sealed_channels().clone());
    let max_message = plan.config.mesh.max_message;
    if !sealed.is_empty() {
        sealing::allow_for_overhead(&mut plan.config.mesh);
    }

    let store_folder = plan.store.as_ref().and_then(|store| Some(store.folder()?.to_owned()));
    let storage = Storage::open(plan.store.take(), mesh, plan.role).await?;
    if storage.archive().is_some() {
        rights.check(Right::Archive)?;
        plan.role = Role::Custodian;
    }

    let state = node.state();
    let epoch = node.next_epoch(mesh, storage.epoch_min()).await?;
    let delegate = Delegate { mesh, node: state.id(), epoch, name: plan.name.clone() };
    let certificate = certificate.map(|unbound| unbound.bind(delegate, registry.clone())).transpose()?;
    let mut keys = None;
    if let Some(certificate) = &certificate {
        if plan.checks_own_rights {
            certificate.check_standing(&plan.name)?;
        }
        certificate.prepare_for_restricted_peers(plan.config.mesh.origin_auth);
        keys = certificate.open_keys(mesh, store_folder, std::mem::take(&mut plan.keyring)).await?;
    }

    let me = Me {
        mesh,
        node: state.id(),
        epoch,
        name: plan.name.clone(),
        addresses: addresses::advertised(state.advertise(), state.local_address()),
        wall_ms: 0, // set when the core starts
    };
    let info = MeshInfo::new(plan.mesh.clone(), kind, &me, state.local_address(), max_message)
        .with_password(key.cache(), plan.weak_password)
        .with_rights(rights, plan.checks_own_rights)
        .with_member(member, sealed);
    Ok(Opened { me, info: Arc::new(info), key, certificate, keys, storage, is_short_lived })
}

/// Fits the core to the node's endpoint: its WebSocket listener, its ticks and its power mode.
fn fit_to_endpoint(core: &mut Node, state: &NodeState, clock: &Clock, now: Time) {
    if let Some(url) = state.websocket_url() {
        core.set_websocket_url(now, url);
    }
    let ticks = state.endpoint().ticks();
    core.align_timers(clock.time(ticks.after(clock.instant(now))), ticks.period());
    if state.endpoint().is_low_power() {
        core.confirm_links_after_every_pause();
    }
}

/// Opens the record of a short-lived node's earlier runs, if it has a state folder.
async fn open_runs(state: &NodeState, mesh: MeshId) -> Result<Option<Arc<RunRecord>>, StartError> {
    match state.state_folder() {
        Some(folder) if HAS_FILES => {
            Ok(Some(RunRecord::open(RunFile::new(folder, &mesh), state.owns_port()).await?))
        }
        _ => Ok(None),
    }
}

/// Builds the core and the layers around it, admits peers, and spawns the driver.
async fn launch(
    node: LocalNode,
    plan: Plan,
    reservation: Reservation,
    registry: Arc<Registry>,
    opened: Opened,
) -> Result<DriverHandle, JoinError> {
    let Opened { me, info, key, mut certificate, keys, mut storage, is_short_lived } = opened;
    let (mesh, epoch, addresses) = (me.mesh, me.epoch, me.addresses.clone());
    let state = node.state().clone();
    let certification = certificate.as_ref().map(|certificate| certificate.certification().clone());
    let local = Local { node: &state, certification: certification.as_ref() };
    let (mut discovery, rendezvous) =
        Discovery::open(&mesh, plan.resolvers, &local, key.password(), registry.clone())?;
    let mut admission = key.into_admission(&plan.mesh, certification.clone());
    if let Some(rule) = plan.rule.clone() {
        admission = admission.with_rule(rule);
    }

    let clock = Clock::new();
    let now = clock.now();
    // The core adds the time since `now` to this, so any work between the two readings would shift all publish times.
    let me = Me { wall_ms: state.clock().now_ms(), ..me };
    let leave_timeout = plan.config.mesh.leave_timeout;
    let mut core = Node::new(plan.config.mesh.clone(), me, rand::random(), now)?;
    core.defer_verification(peerchannel_security::verify);
    core.set_role(now, plan.role);
    if is_short_lived && state.websocket_url().is_none() {
        core.join_as_client(now);
    }
    if keys.is_some() && !info.sealed().is_empty() {
        // Keys come from the members that may read the channel.
        core.request_members(now);
    }
    fit_to_endpoint(&mut core, &state, &clock, now);
    if plan.config.mesh.standalone {
        // Such a node serves clients that wait while it waits for a crashed neighbor.
        state.endpoint().heed_refusals();
    }
    let certificates =
        certificate.as_ref().map(|certificate| certificate.watch(&info, state.endpoint().ticks()));
    if let Some(certificate) = &certificate {
        certificate.configure(&mut core, now, info.rights().clone());
    }
    storage.configure(&mut core, now, &admission);
    let anchors = if node.has_file() {
        let anchors = node.anchors(mesh).await;
        core.add_anchors(now, anchors.clone());
        Some(Anchors::new(anchors))
    } else {
        None
    };
    let runs = if is_short_lived { open_runs(&state, mesh).await? } else { None };
    let earlier = runs.as_ref().map_or_default(|runs| runs.earlier().clone());
    // Any other resolver decides which nodes belong to the mesh.
    let former_member = if discovery.uses_lan() { earlier.member } else { None };
    if let Some(address) = former_member {
        core.add_resolved(now, vec![Candidate { node: None, addresses: vec![address] }]);
    }
    let notifier = Notifier::default();
    core.resolve_in_parts(discovery.answers_in_parts());
    core.allow_referrals(discovery.can_share_referrals());
    core.set_filter(plan.filter.map(|filter| notifier.guard_filter(filter)));

    // The span has the highest level, so that every log line names its mesh under any filter.
    let span = tracing::error_span!("mesh", mesh = %plan.mesh, node = %state.id().short());

    let listeners = Arc::new(Listeners::new(registry.clone()));
    let (inbox, commands, arrivals) = Inbox::new();
    let (relays, suggested) =
        Relays::new(rendezvous.mesh, !rendezvous.services.is_empty(), rendezvous.websockets.clone());
    let mut entry = MeshEntry::new(admission, arrivals, registry.clone(), listeners.clone(), relays);
    if info.kind() == CredentialKind::Open && !plan.has_secret_name {
        entry = entry.public();
    }
    if let Some(keys) = keys.clone() {
        entry = entry.with_reinstatements(move |shown| keys.reinstatement(shown));
    }
    let history_trust = certificate.as_mut().map_or_default(Bound::take_history_trust);
    let mut trust = Trust::new(certification, history_trust, plan.rule);
    if let Some(keys) = keys.clone() {
        trust = trust.with_current_rights(Box::new(move |shown| keys.current_rights(shown)));
    }
    let entry = Arc::new(entry);
    let report = plan.config.diagnostics.then(|| commands.downgrade()).map(|driver| {
        move || {
            let driver = driver.clone();
            async move { ask(&driver, Command::Diagnostics).await }
        }
    });
    let diagnostics = diagnostics::serve(listeners.accept_builtin(Builtin::Diagnostics), report);
    let reachability = Reachability::start((&state, &entry), rendezvous, suggested, &span);
    let core = Arc::new(SharedCore::new(core, clock, storage.journal(), &plan.config.mesh));
    core.follow(earlier.tails);
    if plan.config.mesh.standalone {
        storage.follow_earlier_runs(&core, state.clock().now_ms()).instrument(span.clone()).await;
    }
    let mailbox = Mailbox::new(commands.downgrade(), Command::Host);
    let host =
        Host::new(info.clone(), &core, mailbox, registry.clone(), notifier.watches(), plan.config.mesh)
            .with_trust(trust)
            .with_archive(storage.archive());
    let host = Arc::new(host);
    let parts = Arc::new(storage.into_parts(host.clone(), keys));
    // The built-in listeners must exist before the first peer is admitted.
    let background = parts.tasks(&listeners);
    if former_member.is_some() {
        discovery.await_former_member(&host);
    }
    if !plan.dials_only {
        discovery.register(&host, &addresses, plan.role, &span);
        reservation.open(entry.clone());
    }
    let handle = DriverHandle::new(commands, listeners.clone(), parts.clone());
    let network_changes = state.network().subscribe();
    let mut driver = Driver {
        recording: Recording::new(&info),
        awaited: AwaitedMember::default(),
        cx: Context {
            core,
            node,
            reservation,
            entry,
            info,
            registry,
            listeners,
            replays: Replays::new(host.clone()),
            host,
            parts,
        },
        inbox,
        tasks: Tasks::default(),
        links: Links::default(),
        queues: Queues::default(),
        publishing: Publishing::default(),
        subscriptions: Subscriptions::new(plan.role),
        replies: PendingReplies::default(),
        notifier,
        network: Network::new(addresses, reachability),
        discovery,
        anchors,
        runs: runs.clone(),
        credentials: Credentials::new(certificates),
        shutdown: Shutdown::new(leave_timeout, plan.private),
    };
    span.in_scope(|| {
        if let Some((certificate, certificates)) = certificate.zip(driver.credentials.certificates()) {
            certificate.spawn_tasks(&driver.cx, certificates, &mut driver.tasks);
        }
        for task in background {
            driver.tasks.spawn_background(task);
        }
        driver.tasks.spawn_background(diagnostics);
        if let Some(runs) = runs {
            driver.tasks.spawn_background(runs.keep_saved());
        }
        // A custodian is in no hurry, and picks its neighbors from all answers.
        if plan.role != Role::Custodian {
            driver.await_early_answers(1);
        }
    });
    tracing::info!(parent: &span, event = "joined", epoch = epoch.get(), "joined");
    // The task ends after a leave or when the last handle is dropped, and first stops everything it owns.
    tokio::spawn(driver.run(network_changes).instrument(span));
    Ok(handle)
}
