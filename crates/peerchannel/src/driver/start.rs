//! Startup of a driver. Every step of a join that can fail happens here, before the driver's task runs.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use peerchannel_mesh::{Candidate, Filter, Me, Role};
use peerchannel_runtime::HAS_FILES;
use peerchannel_security::{
    Admission, AdmissionRule, CertificateFault, Certification, ExpulsionFault, Password, StretchError,
    StretchedPassword, mesh_id,
};
use peerchannel_wire::{ArchiveScope, CredentialKind, GrantTerms, MemberName, MeshName, Right, Rights};
use tracing::Instrument as _;
use zeroize::Zeroizing;

use super::Driver;
use super::anchors::Anchors;
use super::awaited::AwaitedMember;
use super::command::{Command, ask};
use super::context::Context;
use super::credentials::Credentials;
use super::discovery::{CheckedChoice, Discovery, Local};
use super::handle::DriverHandle;
use super::inbox::Inbox;
use super::leave::Shutdown;
use super::links::Links;
use super::metrics::Recording;
use super::network::Network;
use super::notifier::Notifier;
use super::parts::Parts;
use super::publish::Publishing;
use super::queues::Queues;
use super::reachability::Reachability;
use super::replies::PendingReplies;
use super::runs::RunRecord;
use super::subscriptions::Subscriptions;
use super::tasks::Tasks;
use crate::archive::LocalStore;
use crate::credentials::{
    CertificateSource, Certificates, Delegate, Loaded, accept_reinstatement, renew, serve_renewals,
};
use crate::dispatch::{QueueLimits, Registry};
use crate::host::{Host, Journal, Mailbox, MemberSource, MeshInfo, SharedCore, Trust};
use crate::net::{Builtin, Listeners, LocalNode, MeshEntry, Relays, Reservation, diagnostics};
use crate::outbox::Outbox;
use crate::platform::runs::RunFile;
use crate::platform::{Clock, KeyCache, addresses, blocking, unix_time, wall_ms};
use crate::replay::Replays;
use crate::sealing::{self, Keys};
use crate::types::{Config, JoinError, StartError, StoreOptions, log_target};

/// The validated options of a join.
pub(crate) struct Plan {
    pub(crate) mesh: MeshName,
    pub(crate) name: MemberName,
    /// The password or admitting ticket, if the mesh has a password.
    pub(crate) password: Option<Secret>,
    /// Whether passwords that are easy to guess are accepted in a later password change.
    pub(crate) weak_password: bool,
    /// This member's certificate, if the mesh requires certificates. A mesh with neither that nor a
    /// password is open.
    pub(crate) certificate: Option<CertificateSource>,
    /// False only in tests of what other members enforce.
    pub(crate) checks_own_rights: bool,
    /// The entries of the keyring that a newcomer has received from its inviter.
    pub(crate) keyring: Vec<Bytes>,
    /// The application's rule for admitting peers that have a valid credential.
    pub(crate) rule: Option<AdmissionRule>,
    pub(crate) resolvers: Vec<CheckedChoice>,
    pub(crate) filter: Option<Box<dyn Filter>>,
    pub(crate) config: Config,
    pub(crate) role: Role,
    pub(crate) store: Option<StoreOptions>,
    /// Whether the node only dials: it registers with no resolver and admits no incoming peer.
    pub(crate) dials_only: bool,
    /// Whether the mesh's name takes the place of a credential.
    pub(crate) has_secret_name: bool,
    /// Whether the node was created for this mesh alone, and so closes when the mesh is left.
    pub(crate) private: bool,
}

impl Plan {
    /// Returns whether the node is expected to leave soon, as a script's does. A browser tab is transient too, but stays.
    fn is_short_lived(&self) -> bool {
        let stays = self.config.mesh.intermittent || self.config.mesh.standalone;
        self.role == Role::Transient && !stays && !self.dials_only && !self.has_secret_name
    }

    pub(crate) const fn credential_kind(&self) -> CredentialKind {
        match (&self.password, &self.certificate) {
            (None, None) => CredentialKind::Open,
            (Some(_), None) => CredentialKind::Password,
            (None, Some(_)) => CredentialKind::Certificate,
            (Some(_), Some(_)) => CredentialKind::PasswordAndCertificate,
        }
    }
}

/// The credential for a mesh with a password.
#[derive(Clone)]
pub(crate) enum Secret {
    /// The password, and the cache of its keys if it is from a file.
    Password(Password, Option<KeyCache>),
    /// The grant of a ticket, which replaces the password.
    Ticket(GrantTerms, Zeroizing<[u8; 32]>),
}

/// Joins a mesh and spawns its driver, which starts to search for peers.
///
/// Dropping the future cancels the join, but may consume an epoch.
pub(crate) fn start(node: LocalNode, plan: Plan) -> BoxFuture<'static, Result<DriverHandle, JoinError>> {
    // Boxed, or every crate that awaits this would compile the whole driver again.
    Box::pin(assemble(node, plan))
}

async fn assemble(node: LocalNode, mut plan: Plan) -> Result<DriverHandle, JoinError> {
    let kind = plan.credential_kind();
    let mesh = mesh_id(&plan.mesh, kind);
    let reservation = Reservation::new(node.state().clone(), mesh, &plan.mesh)?;
    let registry = Registry::new(QueueLimits::new(&plan.config), node.state().clock().clone());
    let registry =
        Arc::new(registry.with_echo(plan.config.mesh.echo).with_selective(plan.config.mesh.selective));
    let listeners = Arc::new(Listeners::new(registry.clone()));
    let is_short_lived = plan.is_short_lived();
    let mut key_cache = None;
    let (password, ticket) = match plan.password {
        Some(Secret::Password(password, keys)) => {
            key_cache.clone_from(&keys);
            let stretched = stretch(password, plan.mesh.clone(), kind, keys).await;
            (Some(stretched.map_err(StartError::from)??), None)
        }
        Some(Secret::Ticket(terms, secret)) => (None, Some((terms, secret))),
        None => (None, None),
    };
    plan.resolvers.iter().try_for_each(|choice| choice.check_names(plan.certificate.is_some()))?;
    // The certificate files are validated before an epoch is consumed.
    let (mut loaded, expulsions) = match &plan.certificate {
        Some(source) => Some((source.load().await?, source.open_expulsions(mesh).await?)),
        None => None,
    }
    .unzip();
    let (expulsion_store, mut expulsions) = expulsions.unwrap_or_default();
    let member = plan.certificate.as_ref().and_then(CertificateSource::member).cloned();
    let rights = match &loaded {
        Some(loaded) if plan.checks_own_rights => loaded.holder.rights().clone(),
        _ => Rights::ALL,
    };
    if !plan.config.mesh.origin_auth && (rights.is_restricted() || member.is_some()) {
        return Err(JoinError::RightsWithoutSignatures);
    }
    if let Some(Loaded { holder, .. }) = &loaded {
        let asked = std::mem::replace(&mut plan.name, holder.name().clone());
        if !asked.as_str().is_empty() && !plan.name.matches(asked.as_str()) {
            let certified = plan.name.as_str().to_owned();
            let asked = asked.as_str().to_owned();
            return Err(JoinError::NameOfCertificate { certified, asked });
        }
    }
    let sealed = member.as_ref().map_or_default(|it| it.credential().sealed_channels().clone());
    let max_message = plan.config.mesh.max_message;
    if !sealed.is_empty() {
        sealing::allow_for_overhead(&mut plan.config.mesh);
    }
    // Stored messages are kept together with their keys, also if the member file is read-only.
    let key_folders = [
        member.as_ref().and_then(|member| Some(member.path()?.with_added_extension("keys"))),
        plan.store.as_ref().and_then(|store| Some(store.folder()?.join("keys"))),
    ];
    let mut store = None;
    let mut outbox = None;
    let mut revocations = Vec::new();
    if let Some(options) = plan.store {
        let options = if plan.role == Role::Transient { options.outbox_only() } else { options };
        let (opened, revoked) = LocalStore::open(&options, mesh).await?;
        outbox = Some(Arc::new(Outbox::load(opened.writer().clone(), options).await?));
        store = Some(opened);
        revocations = revoked;
    }
    let archive = store.as_ref().and_then(LocalStore::archive);
    if archive.is_some() {
        rights.check(Right::Archive)?;
        plan.role = Role::Custodian;
    }
    let epoch = node.next_epoch(mesh, outbox.as_deref().map_or(0, Outbox::epoch_min)).await?;
    let delegate = Delegate { mesh, node: node.state().id(), epoch, name: plan.name.clone() };
    let history_trust = loaded.as_mut().map_or_default(|loaded| std::mem::take(&mut loaded.history));
    let reloader = loaded.map(|loaded| loaded.delegate(delegate, registry.clone())).transpose()?;
    let certification = reloader.as_ref().map(|reloader| reloader.certification().clone());
    if let Some(certification) = &certification {
        if member.is_some() {
            // The folder may be left from an earlier mesh of this name, which had another CA.
            let foreign = Err(ExpulsionFault::Signer(CertificateFault::UnknownIssuer));
            let mut signers = std::collections::BTreeMap::new();
            expulsions.retain(|expulsion| {
                let is_own = || certification.check_expulsion(&mesh, expulsion, unix_time()) != foreign;
                *signers.entry(expulsion.certificate.own().clone()).or_insert_with(is_own)
            });
        }
        // Stored expulsions must apply before any peer can be admitted.
        for expulsion in &expulsions {
            certification.expel(expulsion);
        }
        if plan.checks_own_rights {
            check_standing(certification, &plan.name, member.as_ref())?;
        }
        if member.is_some() {
            certification.expect_restricted();
        } else if !plan.config.mesh.origin_auth {
            certification.refuse_restricted();
        }
    }
    let mut keys = None;
    if let Some((member, certification)) = member.as_ref().zip(certification.clone()) {
        let folders = key_folders.into_iter().flatten().collect();
        keys = Some(Keys::open((mesh, &member.credential()), certification, folders, plan.keyring).await?);
    }
    let local = Local { node: node.state(), certification: certification.as_ref() };
    let (mut discovery, rendezvous) =
        Discovery::open(&mesh, plan.resolvers, &local, password.as_ref(), registry.clone())?;
    let mut admission = match (password, certification.clone()) {
        (None, None) => match ticket {
            Some((terms, secret)) => Admission::ticket(&plan.mesh, terms, *secret),
            None => Admission::open(&plan.mesh),
        },
        (None, Some(certification)) => Admission::certificate(&plan.mesh, certification),
        (Some(password), None) => Admission::password(password),
        (Some(password), Some(certification)) => Admission::password_and_certificate(password, certification),
    };
    if let Some(rule) = plan.rule.clone() {
        admission = admission.with_rule(rule);
    }

    let state = node.state().clone();
    let addresses = addresses::advertised(state.advertise(), state.local_address());
    let me = Me {
        mesh,
        node: state.id(),
        epoch,
        name: plan.name.clone(),
        addresses: addresses.clone(),
        wall_ms: state.clock().now_ms(),
    };
    let info = MeshInfo::new(plan.mesh.clone(), kind, &me, state.local_address(), max_message)
        .with_password(key_cache, plan.weak_password)
        .with_rights(rights.clone(), plan.checks_own_rights)
        .with_member(member, sealed);
    let info = Arc::new(info);
    let clock = Clock::new();
    let now = clock.now();
    let leave_timeout = plan.config.mesh.leave_timeout;
    let mut core = peerchannel_mesh::Node::new(plan.config.mesh.clone(), me, rand::random(), now)?;
    core.defer_verification(peerchannel_security::verify);
    core.set_role(now, plan.role);
    if is_short_lived && state.websocket_url().is_none() {
        core.join_as_client(now);
    }
    if keys.is_some() && !info.sealed().is_empty() {
        // Keys come from the members that may read the channel.
        core.request_members(now);
    }
    if let Some(url) = state.websocket_url() {
        core.set_websocket_url(now, url);
    }
    let ticks = state.endpoint().ticks();
    core.align_timers(clock.time(ticks.after(clock.instant(now))), ticks.period());
    if plan.config.mesh.standalone {
        // Such a node serves clients that wait while it waits for a crashed neighbor.
        state.endpoint().heed_refusals();
    }
    if state.endpoint().is_low_power() {
        core.confirm_links_after_every_pause();
    }
    let certificates =
        reloader.clone().map(|reloader| Certificates::new(&info, reloader, expulsion_store.clone(), ticks));
    if let Some(certification) = &certification {
        core.set_certificate(now, certification.own());
        core.set_rights(rights.clone());
        if certification.has_restricted() {
            core.require_publisher_records();
        }
        // The folder holds no more than the table of an earlier run.
        for expulsion in &expulsions {
            let _ = core.add_expulsion(now, expulsion);
        }
    }
    if let Some(store) = &archive {
        let scope = ArchiveScope::new(store.id(), store.rules().channels().cloned().collect());
        let scope = scope.with_age_limits(store.rules().limits().map(peerchannel_store::Limits::age_max));
        core.confirm_when_synced(scope.channels.clone());
        core.set_archive_with(now, Some(scope));
    }
    for revocation in revocations {
        // Stored revocations must apply before any peer can be admitted.
        admission.revoke_grant(&revocation, wall_ms());
        core.revoke(now, revocation);
    }
    let anchors = if node.has_file() {
        let anchors = node.anchors(mesh).await;
        core.add_anchors(now, anchors.clone());
        Some(Anchors::new(anchors))
    } else {
        None
    };
    let runs = match state.state_folder() {
        Some(folder) if HAS_FILES && is_short_lived => Some(
            RunRecord::open(RunFile::new(folder, &mesh), state.owns_port())
                .await
                .map_err(StartError::from)?,
        ),
        _ => None,
    };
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

    let (inbox, commands, arrivals) = Inbox::new();
    let (relays, suggested) =
        Relays::new(rendezvous.mesh, !rendezvous.services.is_empty(), rendezvous.websockets.clone());
    let mut entry = MeshEntry::new(admission, arrivals, registry.clone(), listeners.clone(), relays);
    if kind == CredentialKind::Open && !plan.has_secret_name {
        entry = entry.public();
    }
    if let Some(keys) = keys.clone() {
        entry = entry.with_reinstatements(move |shown| keys.reinstatement(shown));
    }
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
    let journal = outbox.clone().map(|outbox| outbox as Arc<dyn Journal>);
    let core = Arc::new(SharedCore::new(core, clock, journal, &plan.config.mesh));
    core.follow(earlier.tails);
    // A standalone node bypasses its outbox, which would name its earlier runs.
    if let Some(store) = store.as_ref().filter(|_| plan.config.mesh.standalone) {
        match store.tails_after(state.clock().now_ms()).await {
            Ok(tails) => core.follow(tails),
            // A store that fails stops no live message.
            Err(error) => tracing::warn!(parent: &span, %error, "earlier runs are ordered only by the clock"),
        }
    }
    let mailbox = Mailbox::new(commands.downgrade(), Command::Host);
    let host =
        Host::new(info.clone(), &core, mailbox, registry.clone(), notifier.watches(), plan.config.mesh)
            .with_trust(trust)
            .with_archive(archive);
    let host = Arc::new(host);
    let parts = Arc::new(Parts::new(host.clone(), store, outbox, keys));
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
        let Context { info, listeners, registry, host, parts, .. } = &driver.cx;
        if let Some((reloader, certificates)) = reloader.zip(driver.credentials.certificates()) {
            driver.tasks.spawn_background(expulsion_store.run(registry.clone()));
            if let Some((member, roster)) = info.member().zip(parts.roster()) {
                let requests = listeners.accept_builtin(Builtin::Renewal);
                driver.tasks.spawn_background(serve_renewals(member.clone(), requests));
                driver.tasks.spawn_background(renew(
                    host.clone(),
                    member.clone(),
                    reloader.clone(),
                    roster.clone(),
                ));
                let keys = roster.keys().clone();
                let offers = certificates.offers();
                driver.tasks.spawn_background(accept_reinstatement(
                    host.clone(),
                    member.clone(),
                    reloader,
                    keys,
                    offers,
                ));
            }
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

/// Fails if no member will accept this node's certificate, or give it a new one.
fn check_standing(
    certification: &Certification,
    name: &MemberName,
    member: Option<&MemberSource>,
) -> Result<(), JoinError> {
    let may_be_reinstated = member.is_some() && certification.awaits_replacement();
    if certification.is_expelled(&certification.own()) && !may_be_reinstated {
        return Err(JoinError::Expelled { name: name.to_string() });
    }
    if member.is_some() && certification.own_expiry().is_some_and(|expiry| expiry.has_passed(unix_time())) {
        return Err(JoinError::Expired { name: name.to_string() });
    }
    Ok(())
}

/// Stretches a password on a blocking thread. Takes about 0.2 s and 64 MiB, unless `cache` has the key.
pub(crate) async fn stretch(
    password: Password,
    name: MeshName,
    kind: CredentialKind,
    cache: Option<KeyCache>,
) -> std::io::Result<Result<StretchedPassword, StretchError>> {
    if let Some(character) = password.invisible_character() {
        tracing::warn!(
            "the password has {character}, which is part of it: remove it unless every member has it"
        );
    }
    let stretched = blocking(move || {
        if let Some(key) = cache.as_ref().and_then(|cache| cache.load(&mesh_id(&name, kind), &password)) {
            tracing::debug!(target: log_target::CACHE, event = "key_recalled", "using the cached key");
            return Ok(key);
        }
        let key = match kind {
            CredentialKind::PasswordAndCertificate => {
                StretchedPassword::stretch_beside_certificate(&password, &name)?
            }
            _ => StretchedPassword::stretch(&password, &name)?,
        };
        if let Some(cache) = cache {
            cache.store(&key, &password);
        }
        Ok(key)
    });
    stretched.await
}
