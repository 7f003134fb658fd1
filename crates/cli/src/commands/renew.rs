//! `renew`: stays online until the members that are due have renewed their certificates.

use std::time::{Duration, SystemTime};

use peerchannel::Mesh;
use peerchannel::security::{Right, RosterEntry, Standing};
use tokio::time::{Instant, sleep};

use super::{roster, status};
use crate::args::{RenewArgs, Settings};
use crate::failure::Failure;
use crate::output::{say, tell};
use crate::session;
use crate::signals::Stop;

/// How long a member that is online may take to ask. Release 0.3.0 looks for an inviter once a minute.
const ONLINE_TIMEOUT: Duration = Duration::from_secs(70);

/// How long an inviter that lacks its certificate for inviting takes to connect and to ask for it.
const INVITER_WAIT: Duration = Duration::from_secs(3);

const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn run(args: RenewArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    let Some(mesh) = session::visit(args.mesh.as_deref(), args.options, settings, &mut stop).await? else {
        return Err(Failure::Interrupted);
    };
    let result = tokio::select! {
        result = renew(&mesh, args.timeout, args.wait) => result,
        () = stop.requested() => Err(Failure::Interrupted),
    };
    session::leave(&mesh).await;
    result
}

async fn renew(mesh: &Mesh, time_limit: Duration, wait: Duration) -> Result<(), Failure> {
    let Some(credential) = mesh.credential() else {
        return Err(Failure::usage(
            "only a mesh made with `peerchannel create` renews certificates; with a CA, use `peerchannel cert issue DIR NAME`",
        ));
    };
    mesh.rights().check(Right::Invite)?;
    let began = Instant::now();
    status::found(mesh, time_limit.max(wait)).await?;
    let connected = Instant::now();
    let is_owner = credential.lifetime().is_none();
    let is_mine = |entry: &RosterEntry| is_owner || entry.inviters.contains(mesh.name());
    let due = loop {
        let mut due = mesh.roster().await;
        due.retain(|entry| is_due(entry) && is_mine(entry));
        let awaits_online = due.iter().any(|entry| entry.is_online) && connected.elapsed() < ONLINE_TIMEOUT;
        if due.is_empty() || !(awaits_online || began.elapsed() < wait) {
            break due;
        }
        sleep(POLL_INTERVAL).await;
    };
    serve_inviters(mesh).await;
    if due.is_empty() {
        return say("no renewal is due any more");
    }
    say(&format!("not renewed:\n{}", roster::table(&due)))?;
    let advice = if is_owner {
        "a member is renewed only while it is online: start it, or wait for it with --wait"
    } else {
        "a member is renewed only while it is online, and not beyond this member's own expiry: run this as the owner"
    };
    if due.iter().any(|entry| entry.standing == Standing::Expiring) {
        return Err(Failure::runtime(format!("some certificates are about to expire; {advice}")));
    }
    tell(&format!("note: {advice}"));
    Ok(())
}

/// Stays for a moment if another inviter is online. One that was reinstated or has new rights asks for a renewal at once,
/// and the roster does not show that.
pub(super) async fn serve_inviters(mesh: &Mesh) {
    let roster = mesh.roster().await;
    let mut others = roster.iter().filter(|entry| !entry.is_owner && entry.name != *mesh.name());
    if others.any(|entry| entry.is_online && entry.rights.holds(&Right::Invite)) {
        sleep(INVITER_WAIT).await;
    }
}

fn is_due(entry: &RosterEntry) -> bool {
    let left = entry.expires.duration_since(SystemTime::now()).unwrap_or_default();
    entry.standing.is_active() && entry.lifetime.is_some_and(|lifetime| left <= lifetime / 2)
}
