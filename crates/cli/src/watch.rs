//! Monitoring of a mesh while a command waits. Connection problems are printed, and permanent ones make the
//! command fail.

use std::time::{Duration, SystemTime};

use peerchannel::{CertificateRefusal, Events, Mesh, MeshEvent, Refusal, ResolverInfo};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::args::duration_text;
use crate::failure::Failure;
use crate::held_notes::HeldNotes;
use crate::notes::Notes;
use crate::output::{is_interactive, tell};
use crate::refusals::{RefusalTracker, own_expulsion};
use crate::session::hint;

/// Delay before a command says why it may have found no member. By then, a lookup on the LAN has finished.
pub(crate) const EARLY_NOTE: Duration = Duration::from_secs(2);

/// The longest time after its start for which a command blames its own credential for a refusal (a guess). By then it
/// has met the members that were there before it, so a peer that disagrees is a newcomer.
const CREDENTIAL_TRIAL: Duration = Duration::from_secs(30);

/// Prints connection problems to stderr. Returns only if this node's credential is refused, or if no member
/// is found within `alone_timeout`; `None` waits indefinitely.
pub(crate) async fn watch(mesh: &Mesh, events: Events, alone_timeout: Option<Duration>) -> Failure {
    tokio::select! {
        failure = watch_with(mesh, events, alone_timeout, until_established(mesh), Printer(None)) => failure,
        never = explain_solitude(mesh) => match never {},
    }
}

/// Like [`watch`], for a command that is often the first member of its mesh. It reports a peer with another
/// password, CA or clock, but never gives up because of it.
pub(crate) async fn watch_as_first(mesh: &Mesh, events: Events) -> Failure {
    watch_with(mesh, events, None, std::future::ready(()), Printer(None)).await
}

/// Like [`watch`], for a command that scripts run. It prints a connection problem only if the node stays
/// offline, or is offline when the command ends.
pub(crate) async fn watch_quietly(mesh: &Mesh, events: Events, alone_timeout: Option<Duration>) -> Failure {
    let printer = Printer(Some(HeldNotes::new(Instant::now(), mesh.is_online())));
    tokio::select! {
        failure = watch_with(mesh, events, alone_timeout, until_established(mesh), printer) => failure,
        never = explain_solitude(mesh) => match never {},
    }
}

/// Resolves once any peer that appears is a newcomer: when the resolvers have found nobody, or after the trial.
async fn until_established(mesh: &Mesh) {
    let is_empty = |resolver: &ResolverInfo| resolver.found == Some(0) && resolver.error.is_none();
    let until_first = async {
        loop {
            sleep(EARLY_NOTE).await;
            if mesh.status().await.is_ok_and(|status| status.resolvers.iter().all(is_empty)) {
                return;
            }
        }
    };
    let _ = timeout(CREDENTIAL_TRIAL, until_first).await;
}

/// Returns whether a peer has refused this node's certificate as expired, and this node's clock agrees.
async fn is_expiry_confirmed(mesh: &Mesh, event: &MeshEvent) -> bool {
    let MeshEvent::Refused { reason, .. } = event else { return false };
    if !matches!(reason, Refusal::Certificate { reason: CertificateRefusal::Expired, own: true }) {
        return false;
    }
    let expiry = mesh.stats().await.ok().and_then(|stats| stats.certificate_expiry);
    expiry.is_some_and(|expiry| expiry <= SystemTime::now())
}

/// Prints the likely cause if no member is found soon after the join.
async fn explain_solitude(mesh: &Mesh) -> ! {
    tell_all(solitude_note(mesh).await);
    std::future::pending().await
}

/// Returns the likely cause if no member is found soon after the join.
pub(crate) async fn solitude_note(mesh: &Mesh) -> Option<String> {
    timeout(EARLY_NOTE, mesh.wait_online()).await.err()?;
    let mut resolvers = mesh.status().await.ok()?.resolvers;
    resolvers.retain(|resolver| !is_discovery_disabled(resolver));
    // The node waits to be dialed, or the resolver's failure has been printed.
    if resolvers.is_empty() || resolvers.iter().any(|resolver| resolver.error.is_some()) {
        return None;
    }
    let names: Vec<_> = resolvers.iter().map(|resolver| resolver.resolver.as_str()).collect();
    let (names, name) = (names.join(", "), mesh.mesh_name().as_str());
    if resolvers.iter().all(|resolver| resolver.found == Some(0)) {
        return Some(format!(
            "no other member of {name:?} is known to {names}, so this one is waiting; if one is running, check that \
             the mesh name and the kind of credential are the same, or give its --resolver HOST:PORT"
        ));
    }
    // A slow join is no cause for output in a script.
    is_interactive().then(|| format!("no member of {name:?} has answered yet: is one running, such as `peerchannel archive`? Resolvers: {names}"))
}

/// Once `established` has resolved, a refusal that either side may have caused is only printed.
async fn watch_with(
    mesh: &Mesh,
    mut events: Events,
    alone_timeout: Option<Duration>,
    established: impl Future<Output = ()>,
    mut printer: Printer,
) -> Failure {
    let mut notes = Notes::default();
    let mut refusals = RefusalTracker::default();
    let mut is_newcomer = true;
    let alone = async {
        let Some(alone_timeout) = alone_timeout else { return std::future::pending().await };
        if timeout(alone_timeout, mesh.wait_online()).await.is_ok() {
            std::future::pending::<()>().await;
        }
        alone_timeout
    };
    tokio::pin!(alone, established);
    loop {
        let deadline = printer.0.as_ref().and_then(HeldNotes::deadline);
        tokio::select! {
            biased;
            () = &mut established, if is_newcomer => {
                is_newcomer = false;
                refusals.trust_credential();
            }
            event = events.next() => match event {
                None => std::future::pending().await,
                Some(event) => {
                    if let Some(failure) = own_expulsion(mesh, &event) {
                        return failure;
                    }
                    if is_expiry_confirmed(mesh, &event).await {
                        refusals.distrust_credential();
                    }
                    if !refusals.note(&event) {
                        printer.print(&event, notes.of(&event));
                    }
                }
            },
            () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => printer.release(),
            why = refusals.final_refusal(), if !mesh.is_online() => return Failure::runtime(why),
            waited = &mut alone => return no_member_failure(mesh, waited, refusals.why()).await,
        }
    }
}

/// Prints notes, at once or through [`HeldNotes`]. Dropping it prints the held ones.
struct Printer(Option<HeldNotes>);

impl Printer {
    fn print(&mut self, event: &MeshEvent, note: Option<String>) {
        match &mut self.0 {
            Some(held) => tell_all(held.on_event(Instant::now(), event, note)),
            None => tell_all(note),
        }
    }

    fn release(&mut self) {
        tell_all(self.0.iter_mut().flat_map(HeldNotes::release));
    }
}

impl Drop for Printer {
    fn drop(&mut self) {
        self.release();
    }
}

fn tell_all(notes: impl IntoIterator<Item = String>) {
    notes.into_iter().for_each(|note| tell(&format!("note: {note}")));
}

/// Delay before a command prints a notice that it has found no member. By then, multicast and directory
/// lookups have finished. Most meshes are found within a second.
pub(crate) const ALONE_TIME: Duration = Duration::from_secs(10);

/// Resolves if no member is found within [`ALONE_TIME`], and otherwise never.
pub(crate) async fn still_alone(mesh: &Mesh) {
    if timeout(ALONE_TIME, mesh.wait_online()).await.is_ok() {
        std::future::pending::<()>().await;
    }
}

/// Builds the failure for a command that found no member, including any known cause.
pub(crate) async fn no_member_failure(mesh: &Mesh, waited: Duration, why: Option<&str>) -> Failure {
    let doctor = hint::command("doctor", mesh.mesh_name());
    let resolvers = mesh.status().await.map_or_default(|status| status.resolvers);
    let why = match why {
        Some(why) => format!("{why}."),
        None if resolvers.iter().any(|resolver| resolver.proxy_failed) => {
            "Check the directory's name and that it is running. If UDP is blocked here, also check the proxy, \
             and that the directory has --relay-listen."
                .to_owned()
        }
        None if mesh.credential().is_some() => {
            "Check that another member, such as the service of `init`, is running where --resolver looks.".to_owned()
        }
        None => {
            "Check that a node with the same credential is running where --resolver looks. (--open finds no \
             mesh that uses a password or certificates, and a ticket from --uses stops working once it is \
             used up.)"
                .to_owned()
        }
    };
    let is_local = mesh.local_address().ip().is_loopback() && !resolvers.iter().all(is_discovery_disabled);
    let why =
        if is_local { format!("{why} With this --listen, the node reaches only this machine.") } else { why };
    Failure::runtime(format!("{}. {why} Run `{doctor}` to diagnose", no_member_text(mesh, waited).await))
}

/// Returns a message saying that no member was found, with the resolvers that were asked.
pub(crate) async fn no_member_text(mesh: &Mesh, waited: Duration) -> String {
    let resolvers = mesh.status().await.map_or_default(|status| status.resolvers);
    let (name, waited) = (mesh.mesh_name().as_str(), duration_text(waited));
    if resolvers.iter().all(is_discovery_disabled) {
        return format!(
            "no member of the mesh {name:?} connected within {waited}; --resolver none disables discovery"
        );
    }
    let asked: Vec<String> = resolvers
        .into_iter()
        .map(|ResolverInfo { resolver, error, .. }| match error {
            Some(error) if error.starts_with(&resolver) => error,
            Some(error) => format!("{resolver} ({error})"),
            None => resolver,
        })
        .collect();
    format!("no member of the mesh {name:?} was found within {waited}; resolvers: {}", asked.join(", "))
}

/// Returns whether a resolver is `none`, which disables discovery.
pub(crate) fn is_discovery_disabled(resolver: &ResolverInfo) -> bool {
    resolver.resolver == "none"
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn is_established_within(resolver: &str, limit: Duration) -> bool {
        let join = Mesh::join("m").open().listen(([127, 0, 0, 1], 0).into()).resolver(resolver);
        timeout(limit, until_established(&join.await.unwrap())).await.is_ok()
    }

    #[tokio::test]
    async fn node_is_established_early_only_if_its_resolvers_find_nobody() {
        let (first, newcomer) = tokio::join!(
            is_established_within("none", CREDENTIAL_TRIAL / 2),
            is_established_within("static:127.0.0.1:9", EARLY_NOTE * 3 / 2),
        );
        assert!(first && !newcomer);
    }
}
