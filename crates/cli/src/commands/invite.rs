//! `invite`: creates a ticket that locates a mesh and may admit or enroll newcomers, or revokes one.

mod member;

use std::num::NonZeroU32;
use std::path::Path;
use std::time::Duration;

use peerchannel::{Events, Mesh, MeshEvent, ResolverInfo};
use tokio::time::{Instant, sleep, timeout_at};

use crate::args::{ADMIT_LIFETIME_MAX, InviteArgs, Settings};
use crate::commands::status;
use crate::failure::{Failure, with_causes};
use crate::health;
use crate::new_file::{self, Readers};
use crate::output::{say, tell};
use crate::private_file::read_ticket;
use crate::session;
use crate::signals::Stop;

/// Default lifetime of an admitting ticket.
pub(super) const ADMIT_LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);

/// How long `invite --uses` waits for the last admitted newcomer to become its neighbor before it exits. The
/// newcomer needs that link to learn of the other members.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval at which `invite` checks whether its resolvers have answered.
const POLL: Duration = Duration::from_millis(100);

/// How a directory's description in the status begins.
const DIRECTORY: &str = "directory";

/// Runs `invite`, which creates or revokes a ticket. It first joins the mesh briefly, so that a new ticket
/// can name live nodes.
pub(super) async fn run(args: InviteArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    if (args.admit || args.uses.is_some()) && args.lifetime.is_some_and(|time| time > ADMIT_LIFETIME_MAX) {
        return Err(Failure::usage("--lifetime: an admitting ticket lasts at most 30 days"));
    }
    // Never overwrite: the file may be the only copy of a valid ticket, or unrelated.
    if let Some(path) = args.out.as_ref().filter(|path| path.symlink_metadata().is_ok()) {
        return Err(Failure::runtime(format!("--out {}: it exists: choose another name", path.display())));
    }
    if let Some(invitee) = member::invitee(&args, settings)? {
        return member::run(args, invitee, settings, stop).await;
    }
    let revoked = args.revoke.as_deref().map(read_ticket).transpose()?;
    let joined = session::visit(args.mesh.as_deref(), args.options, settings, &mut stop).await;
    let joined = joined.map_err(|failure| match failure {
        Failure::Usage(text) if !settings.credential_note().is_empty() => Failure::Usage(format!(
            "{text}\n  the first argument is the mesh; `peerchannel init --invite NAME` adds a machine to the configured one"
        )),
        failure => failure,
    });
    let Some(mesh) = joined? else {
        return Ok(());
    };
    let events = mesh.events();
    let lifetime = args.lifetime;
    let out = args.out.as_deref();
    let work = async {
        if revoked.is_some() {
            status::found(&mesh, args.timeout).await?;
        } else {
            find_members(&mesh, args.timeout, args.uses.is_some()).await?;
        }
        if let Some(uses) = args.uses {
            return admit_newcomers(&mesh, events, lifetime.unwrap_or(ADMIT_LIFETIME), uses, out).await;
        }
        match revoked {
            Some(ticket) => {
                mesh.revoke_ticket(&ticket).await.map_err(fault)?;
                tell("the ticket is revoked: online members no longer accept it");
                Ok(())
            }
            None if args.admit => output_ticket(
                &mesh.admit_by_ticket(lifetime.unwrap_or(ADMIT_LIFETIME), None).await.map_err(fault)?,
                out,
            ),
            None => output_ticket(&mesh.invite(lifetime).await.map_err(fault)?, out),
        }
    };
    let result = tokio::select! {
        result = work => result,
        () = stop.requested() => Ok(()),
    };
    session::leave(&mesh).await;
    result
}

/// Waits for other members, so that the ticket names them. Without any, it must lead to a directory, or this process
/// must stay to admit its holders.
async fn find_members(mesh: &Mesh, time_limit: Duration, stays: bool) -> Result<(), Failure> {
    let can_be_first =
        async || stays || directories(mesh).await.iter().any(|it| it.error.is_none() && it.found.is_some());
    let is_first = async {
        loop {
            sleep(POLL).await;
            let resolvers = mesh.status().await.map_or_default(|status| status.resolvers);
            if resolvers.iter().all(|resolver| resolver.found == Some(0)) && can_be_first().await {
                return;
            }
        }
    };
    let began = Instant::now();
    let found = tokio::select! {
        found = status::found(mesh, time_limit) => found,
        () = is_first, if !mesh.is_online() => Ok(()),
    };
    match found {
        // A refusal fails before the time limit. A directory may list members that have crashed.
        Err(failure) if began.elapsed() < time_limit => return Err(failure),
        Err(failure) if !can_be_first().await => {
            return Err(Failure::runtime(format!(
                "{failure}\n  a ticket must lead to a member that stays or to a directory: start a member first, such \
                 as `chat` or `archive`, or give --resolver service:..., or --uses 1"
            )));
        }
        _ => {}
    }
    if !mesh.is_online() {
        tell("note: no other member is running, so the ticket's holder will be the first");
    }
    Ok(())
}

async fn directories(mesh: &Mesh) -> Vec<ResolverInfo> {
    let mut resolvers = mesh.status().await.map_or_default(|status| status.resolvers);
    resolvers.retain(|resolver| resolver.resolver.starts_with(DIRECTORY));
    resolvers
}

/// Warns if a new ticket that names only this node lacks the relay through which it could be reached behind a NAT.
pub(super) async fn warn_if_unreachable(mesh: &Mesh) {
    let Ok(status) = mesh.status().await else { return };
    if status.relays.iter().any(|relay| !relay.is_member) {
        return;
    }
    if let Some(error) = directories(mesh).await.into_iter().find_map(|directory| directory.error) {
        tell(&format!("warning: behind a NAT, the ticket works only on this machine's network: {error}"));
    }
}

/// Issues a limited-use ticket whose holders only this process can admit, and runs until the ticket is used
/// up.
async fn admit_newcomers(
    mesh: &Mesh,
    mut events: Events,
    lifetime: Duration,
    uses: NonZeroU32,
    out: Option<&Path>,
) -> Result<(), Failure> {
    // The ticket names this node alone, and a member's relay would not admit its holder.
    let relays = mesh.status().await?.relays;
    if !relays.is_empty() && relays.iter().all(|relay| relay.is_member) {
        tell(
            "warning: this machine may be behind a NAT, and then only guests on its own network can use the \
             ticket: use --admit, a directory service, or a publicly reachable machine",
        );
    }
    let ticket = mesh.admit_by_ticket(lifetime, Some(uses)).await.map_err(fault)?;
    warn_if_unreachable(mesh).await;
    output_ticket(&ticket, out)?;
    tell(&format!(
        "note: waiting for {uses} to join; the ticket is valid only while this command runs (Ctrl-C ends it)"
    ));
    let mut until = Instant::now() + lifetime;
    let mut last = None;
    while let Ok(Some(event)) = timeout_at(until, events.next()).await {
        match event {
            MeshEvent::AdmittedByTicket { node, left: Some(0) } => {
                last = Some(node);
                until = until.min(Instant::now() + ARRIVAL_TIMEOUT);
            }
            MeshEvent::NeighborUp { node, .. } if last == Some(node) => return Ok(()),
            MeshEvent::TicketRevoked if last.is_none() => {
                return Err(Failure::runtime("the ticket was revoked before it was used up"));
            }
            _ => {}
        }
    }
    if last.is_some() {
        return Ok(());
    }
    Err(Failure::runtime("the ticket expired before it was used up"))
}

/// Prints a ticket, or writes it to a file.
fn output_ticket(ticket: &str, out: Option<&Path>) -> Result<(), Failure> {
    let written = match out {
        // An admitting ticket is as sensitive as a password.
        Some(path) => new_file::replace(path, format!("{ticket}\n").as_bytes(), Readers::Owner),
        None => say(ticket),
    };
    written.inspect(|()| health::set_ready())
}

pub(super) fn fault(error: impl std::error::Error) -> Failure {
    Failure::runtime(with_causes(&error))
}
