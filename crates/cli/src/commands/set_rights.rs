//! `set-rights`: change what a member may do.

use std::time::Duration;

use peerchannel::Mesh;
use peerchannel::error::{SetRightsError, SetRightsFault};
use peerchannel::security::{Right, Rights};
use tokio::time::{sleep, timeout};

use super::{expel, renew, status};
use crate::args::{SetRightsArgs, Settings};
use crate::failure::Failure;
use crate::output::tell;
use crate::printable::printable;
use crate::session::{self, hint};
use crate::signals::Stop;

/// How long a running member may take to reconnect with its new certificate, without a warning.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn run(args: SetRightsArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    let given = if args.no_rights { Rights::only([]).ok() } else { args.rights.rights()? };
    let Some(rights) = given else {
        return Err(Failure::usage(
            "give all rights that the member is to have, such as --publish PATTERN and --read PATTERN, a --role, \
             or --no-rights",
        ));
    };
    let Some(mesh) = session::visit(args.mesh.as_deref(), args.options, settings, &mut stop).await? else {
        return Err(Failure::Interrupted);
    };
    let result = tokio::select! {
        result = set_rights(&mesh, &args.member, &rights, args.timeout) => result,
        () = stop.requested() => Err(Failure::Interrupted),
    };
    session::leave(&mesh).await;
    result
}

async fn set_rights(mesh: &Mesh, name: &str, rights: &Rights, time_limit: Duration) -> Result<(), Failure> {
    if mesh.credential().is_none() {
        return Err(Failure::usage(SetRightsError::NoCredential.to_string()));
    }
    status::found(mesh, time_limit).await?;
    let roster = mesh.roster().await;
    let before = roster.iter().find(|entry| entry.name.matches(name) && entry.standing.is_active());
    let has_changed = mesh.set_rights(name, rights).await.map_err(|error| explain(mesh, name, &error))?;
    if !has_changed {
        tell(&format!("{name:?} has these rights already"));
        return Ok(());
    }

    // The member may have been the only neighbor.
    expel::find_enforcing_neighbor(mesh, time_limit).await.map_err(|failure| {
        Failure::runtime(format!(
            "the old certificate of {name:?} may be expelled only on this machine so far; any command of this member \
             passes that on when another member is online: {failure}"
        ))
    })?;
    if before.is_some_and(|entry| entry.is_online)
        && timeout(time_limit.min(RECONNECT_TIMEOUT), online(mesh, name)).await.is_err()
    {
        tell(&format!(
            "warning: {name:?} was online, and has not reconnected yet: it may have stopped for lack of a right, or run \
             release 0.3.0, which is locked out until you upgrade it"
        ));
    }
    renew::serve_inviters(mesh).await;
    if let Some(before) = before {
        tell(&format!("{name:?} had: {}", printable(&before.rights.to_string())));
    }
    tell(&format!("{name:?} now has: {}", printable(&rights.to_string())));
    let is_owner = roster.iter().any(|entry| entry.is_owner && entry.name == *mesh.name());
    if !is_owner && before.is_some_and(|entry| !entry.inviters.contains(mesh.name())) {
        tell("note: this member is now one of its inviters, so expelling this one would expel it too");
    }
    if rights.holds(&Right::Invite) && !before.is_some_and(|entry| entry.is_online) {
        let command = hint::for_others("renew", mesh.mesh_name(), "");
        tell(&format!("note: it can invite after its next renewal; run `{command}` while it is online"));
    }
    Ok(())
}

/// Waits until a node of the member is online.
async fn online(mesh: &Mesh, name: &str) {
    while !mesh.roster().await.iter().any(|entry| entry.name.matches(name) && entry.is_online) {
        sleep(POLL_INTERVAL).await;
    }
}

fn explain(mesh: &Mesh, name: &str, error: &SetRightsError) -> Failure {
    Failure::runtime(match error {
        SetRightsError::Refused(SetRightsFault::Unknown) => {
            let command = hint::for_others("members", mesh.mesh_name(), " --all");
            format!("the roster has no member {name:?}: check the spelling with `{command}`")
        }
        SetRightsError::Refused(fault) => format!("the rights of {name:?} are unchanged: {fault}"),
        error => error.to_string(),
    })
}
