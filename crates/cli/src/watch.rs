//! Monitoring of a mesh while a command waits. Connection problems are printed, and permanent ones make the
//! command fail.

use std::time::Duration;

use peerchannel::{Events, Mesh, ResolverInfo};
use tokio::time::timeout;

use crate::args::duration_text;
use crate::failure::Failure;
use crate::notes::Notes;
use crate::refusals::RefusalTracker;
use crate::session::hint;

/// Prints connection problems to stderr. Returns only if this node's credential is refused, or if no member
/// is found within `alone_timeout`; `None` waits indefinitely.
pub(crate) async fn watch(mesh: &Mesh, mut events: Events, alone_timeout: Option<Duration>) -> Failure {
    let (mut notes, mut refusals) = (Notes::default(), RefusalTracker::default());
    let alone = async {
        let Some(alone_timeout) = alone_timeout else { return std::future::pending().await };
        if timeout(alone_timeout, mesh.wait_online()).await.is_ok() {
            std::future::pending::<()>().await;
        }
        alone_timeout
    };
    tokio::pin!(alone);
    loop {
        tokio::select! {
            biased;
            event = events.next() => match event {
                None => std::future::pending().await,
                Some(event) => {
                    if !refusals.note(&event) {
                        notes.tell(&event);
                    }
                }
            },
            why = refusals.final_refusal(), if !mesh.is_online() => return Failure::runtime(why),
            waited = &mut alone => return no_member_failure(mesh, waited, refusals.why()).await,
        }
    }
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
    let resolvers = mesh.status().await.map(|status| status.resolvers).unwrap_or_default();
    let why = match why {
        Some(why) => format!("{why}."),
        None if resolvers.iter().any(|resolver| resolver.proxy_failed) => {
            "Check the directory's name and that it is running. If UDP is blocked here, also check the proxy, \
             and that the directory has --relay-listen."
                .to_owned()
        }
        None => {
            "Check that a node with the same credential is running where --resolver looks. (--open finds no \
             mesh that uses a password or certificates, and a ticket from --uses stops working once it is \
             used up.)"
                .to_owned()
        }
    };
    Failure::runtime(format!("{}. {why} Run `{doctor}` to diagnose", no_member_text(mesh, waited).await))
}

/// Returns a message saying that no member was found, with the resolvers that were asked.
pub(crate) async fn no_member_text(mesh: &Mesh, waited: Duration) -> String {
    let resolvers = mesh.status().await.map(|status| status.resolvers).unwrap_or_default();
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
