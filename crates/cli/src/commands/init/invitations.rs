//! The last step of `init`: it waits for the new service, and enrolls other machines.

use std::collections::BTreeSet;
use std::time::Duration;

use peerchannel::security::{Invitee, Rights};
use peerchannel::{MemberName, MemberStatus, Mesh};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::systemd;
use crate::args::{MeshOptions, Settings};
use crate::commands::invite::{fault, warn_if_unreachable};
use crate::failure::Failure;
use crate::output::{say, tell};
use crate::session;
use crate::signals::Stop;

/// How long a new service may take to answer (a guess).
const SERVICE_TIMEOUT: Duration = Duration::from_secs(20);

/// Interval at which the service is dialed until it answers.
const POLL: Duration = Duration::from_millis(250);

/// Validates the values of `--invite`.
pub(super) fn names(texts: &[String]) -> Result<Vec<MemberName>, Failure> {
    let mut seen = BTreeSet::new();
    let mut names = Vec::new();
    for text in texts {
        let invalid = |why: &dyn std::fmt::Display| Failure::usage(format!("--invite {text:?}: {why}"));
        if text.is_empty() || !seen.insert(text) {
            return Err(invalid(&"each machine needs a name of its own"));
        }
        names.push(MemberName::new(text).map_err(|error| invalid(&error))?);
    }
    Ok(names)
}

/// Joins the mesh if a service has been started or a machine is invited, and waits for them.
pub(super) async fn run(
    mesh: &str,
    options: MeshOptions,
    invitees: Vec<MemberName>,
    is_serving: bool,
    settings: &Settings,
    stop: &mut Stop,
) -> Result<(), Failure> {
    if invitees.is_empty() && !settings.complete(options.clone()).has_credential() {
        tell("to add a machine, run `peerchannel init --invite NAME`");
    }
    if invitees.is_empty() && !is_serving {
        return Ok(());
    }
    let mesh = session::visit(Some(mesh), options, settings, stop).await?.ok_or(Failure::Interrupted)?;
    let work = async {
        // A newcomer remembers the members that its inviter knows.
        if is_serving {
            await_service(&mesh, settings).await?;
        }
        enroll(&mesh, invitees).await
    };
    let result = tokio::select! {
        result = work => result,
        () = stop.requested() => Err(Failure::runtime(
            "interrupted: this machine is set up, but unused lines no longer work; `peerchannel init --invite NAME` \
             prints a new one",
        )),
    };
    session::leave(&mesh).await;
    result
}

async fn await_service(mesh: &Mesh, settings: &Settings) -> Result<(), Failure> {
    let key = settings.service.mesh.identity.as_deref();
    let answered = async {
        loop {
            let node =
                key.and_then(|key| peerchannel::Identity::load(key).ok()).map(|identity| identity.node_id());
            let members = mesh.members().await?;
            if members.iter().any(|member| Some(member.node) == node && member.status == MemberStatus::Alive)
            {
                return Ok(());
            }
            mesh.refresh().await?;
            sleep(POLL).await;
        }
    };
    timeout(SERVICE_TIMEOUT, answered).await.unwrap_or_else(|_| {
        Err(Failure::runtime(format!("the service does not answer: `{}` says why", systemd::log_command())))
    })
}

async fn enroll(mesh: &Mesh, names: Vec<MemberName>) -> Result<(), Failure> {
    let mut waiting = JoinSet::new();
    for name in names {
        let invitation = mesh.invite_member(Invitee::new(name.clone(), Rights::ALL)).await.map_err(fault)?;
        if waiting.is_empty() {
            warn_if_unreachable(mesh).await;
        }
        tell(&format!("\nOn {:?}, run:", name.as_str()));
        say(&format!("peerchannel init {}", invitation.ticket()))?;
        waiting.spawn(async move { invitation.enrolled().await.map(|()| name) });
    }
    if !waiting.is_empty() {
        tell("\nEach line works once, and only while this command runs. Waiting; Ctrl-C stops.");
    }
    while let Some(enrolled) = waiting.join_next().await {
        tell(&format!("{:?} has joined", enrolled.map_err(fault)?.map_err(fault)?.as_str()));
    }
    Ok(())
}
