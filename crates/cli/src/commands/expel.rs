//! `expel` and `reinstate`: remove a member, and keep or restore those that it has invited.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use peerchannel::error::ExpelError;
use peerchannel::security::{Invitee, Right, RosterEntry, Standing};
use peerchannel::{Features, Mesh, NodeId};
use tokio::time::{Instant, timeout_at};

use super::{roster, status};
use crate::args::{ExpelArgs, ReinstateArgs, Settings};
use crate::failure::{Failure, with_causes};
use crate::output::{say, tell};
use crate::session::{self, hint};
use crate::signals::Stop;

/// Expels a name, and passes the expulsion to another member.
pub(super) async fn run(args: ExpelArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    let Some(mesh) = session::visit(args.mesh.as_deref(), args.options.clone(), settings, &mut stop).await?
    else {
        return Err(Failure::Interrupted);
    };
    let result = tokio::select! {
        result = expel(&mesh, &args) => result,
        () = stop.requested() => Err(Failure::Interrupted),
    };
    session::leave(&mesh).await;
    result
}

async fn expel(mesh: &Mesh, args: &ExpelArgs) -> Result<(), Failure> {
    let name = args.member.as_str();
    mesh.rights().check(Right::Expel)?;
    let found = status::found(mesh, args.timeout).await;
    let affected = preview(mesh, args).await?;
    let was_expelled = mesh.expelled().await?.iter().any(|known| known.matches(name));
    let enrolled = mesh.roster().await;
    let mut invitees: Vec<_> = affected.iter().filter(|entry| !entry.name.matches(name)).cloned().collect();
    // An earlier run may have expelled them already.
    let is_out = |entry: &&RosterEntry| {
        entry.standing == Standing::InviterExpelled && entry.inviters.iter().any(|it| it.matches(name))
    };
    invitees.extend(enrolled.iter().filter(is_out).cloned());
    let kept = choose_kept(mesh, &enrolled, &invitees, was_expelled, args)?;
    let (staying, leaving): (Vec<_>, Vec<_>) =
        invitees.into_iter().partition(|entry| kept.contains(&entry.name.to_string()));
    if args.dry_run {
        if found.is_err() {
            tell("warning: no other member is online, so the roster may be out of date");
        }
        return describe(name, &affected, &staying);
    }
    let named: Vec<_> = affected.iter().filter(|entry| entry.name.matches(name)).cloned().collect();
    if named.len() > 1 {
        tell(&format!("all members of this name are expelled:\n{}", roster::table(&named)));
    }
    if !leaving.is_empty() {
        tell(&format!("these members were invited or renewed by {name:?}, and are expelled with it:"));
        tell(&roster::table(&leaving));
    }
    let nodes = expel_and_keep(mesh, name, &kept).await?;
    // The expelled member may have been the only neighbor.
    let passed = if found.is_ok() { find_enforcing_neighbor(mesh, args.timeout).await } else { found };
    passed.map_err(|failure| {
        Failure::runtime(format!(
            "{name:?} is expelled only on this machine so far; run this command again when another member \
             is online: {failure}"
        ))
    })?;
    tell(&format!("{name:?} is expelled"));
    if !kept.is_empty() {
        tell(&format!("kept, with this member as their inviter: {kept:?}"));
    }
    if !leaving.is_empty() {
        let command = hint::for_others("reinstate", mesh.mesh_name(), " --member NAME");
        tell(&format!("let one of its invitees back in with: {command}"));
    }
    if mesh.credential().is_none() && nodes.is_empty() && !was_expelled {
        tell("warning: no member of that name is online, and this mesh has no roster: check the spelling");
    }
    Ok(())
}

/// Returns the members that the expulsion would remove, as far as they are known.
async fn preview(mesh: &Mesh, args: &ExpelArgs) -> Result<Vec<RosterEntry>, Failure> {
    let needs_roster = args.dry_run || args.keep_invitees || !args.keep_invitee.is_empty();
    match mesh.preview_expulsion(&args.member).await {
        Ok(affected) => Ok(affected),
        Err(ExpelError::NoRoster) if !needs_roster => Ok(Vec::new()),
        Err(ExpelError::Unknown) if args.unlisted => Ok(Vec::new()),
        Err(ExpelError::Unknown) => {
            let list = hint::for_others("members", mesh.mesh_name(), " --all");
            let problem =
                format!("the roster has no member {:?}: check the spelling with `{list}`", args.member);
            if needs_roster || mesh.is_roster_complete().await {
                return Err(Failure::runtime(format!(
                    "{problem}; to expel that name anyway, add --unlisted"
                )));
            }
            tell(&format!(
                "warning: {problem}; the roster may be incomplete, so that name is expelled anyway"
            ));
            Ok(Vec::new())
        }
        Err(error) => Err(Failure::runtime(with_causes(&error))),
    }
}

async fn expel_and_keep(mesh: &Mesh, name: &str, kept: &[String]) -> Result<Vec<NodeId>, Failure> {
    let expelled = mesh.expel(name).await;
    let is_in_force = matches!(expelled, Ok(_) | Err(ExpelError::NotStored { .. }));
    let reinstated = if is_in_force && !kept.is_empty() { mesh.reinstate(kept).await } else { Ok(()) };
    let nodes = expelled.map_err(|error| Failure::runtime(with_causes(&error)))?;
    reinstated.map_err(|error| {
        Failure::runtime(format!("{name:?} is expelled, but keeping its invitees has failed: {error}"))
    })?;
    Ok(nodes)
}

fn may_be_kept(entry: &RosterEntry) -> bool {
    entry.standing.is_active()
        || (entry.standing == Standing::InviterExpelled && entry.expires > SystemTime::now())
}

/// Returns the names to keep. Fails if one cannot be kept, so that nobody is expelled by mistake.
fn choose_kept(
    mesh: &Mesh,
    enrolled: &[RosterEntry],
    invitees: &[RosterEntry],
    was_expelled: bool,
    args: &ExpelArgs,
) -> Result<Vec<String>, Failure> {
    let mut wanted = args.keep_invitee.clone();
    if args.keep_invitees {
        wanted.extend(invitees.iter().filter(|entry| may_be_kept(entry)).map(|entry| entry.name.to_string()));
    }
    let mut kept = BTreeSet::new();
    for name in wanted {
        let named: Vec<_> =
            enrolled.iter().filter(|entry| entry.name.matches(&name) && may_be_kept(entry)).collect();
        let checked = match named[..] {
            [entry] if invitees.iter().any(|it| it.name == entry.name && may_be_kept(it)) => {
                check_keeping(mesh, entry).map(|()| entry)
            }
            // An earlier run has kept it.
            [entry] if was_expelled && entry.standing.is_active() => continue,
            [] | [_] => Err("it is not among the members that would be expelled; see --dry-run".to_owned()),
            _ => Err("several members have that name, and one may be an impostor; name the others with \
                      --keep-invitee, and invite this one again"
                .to_owned()),
        };
        let entry = checked.map_err(|why| {
            Failure::runtime(format!("nobody is expelled, because {name:?} cannot be kept: {why}"))
        })?;
        kept.insert(entry.name.to_string());
    }
    Ok(kept.into_iter().collect())
}

/// Checks that this member could issue a member's certificate.
fn check_keeping(mesh: &Mesh, entry: &RosterEntry) -> Result<(), String> {
    let credential = mesh.credential().ok_or("this member has no member file")?;
    let mut invitee = Invitee::new(entry.name.clone(), entry.rights.clone());
    invitee.lifetime = entry.lifetime.ok_or("no inviter has issued its certificate")?;
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    credential.check_invitee(&invitee, now).map_err(|error| error.to_string())
}

fn describe(name: &str, affected: &[RosterEntry], staying: &[RosterEntry]) -> Result<(), Failure> {
    let leaving: Vec<_> = affected.iter().filter(|entry| !staying.contains(entry)).cloned().collect();
    if leaving.is_empty() {
        say(&format!("would expel {name:?}, and no member that the roster lists"))?;
    } else {
        say(&format!("would expel:\n{}", roster::table(&leaving)))?;
    }
    if staying.is_empty() { Ok(()) } else { say(&format!("\nwould keep:\n{}", roster::table(staying))) }
}

/// Waits for a neighbor that enforces and spreads expulsions.
pub(super) async fn find_enforcing_neighbor(mesh: &Mesh, time_limit: Duration) -> Result<(), Failure> {
    let mut events = mesh.events();
    status::found(mesh, time_limit).await?;
    let deadline = Instant::now() + time_limit;
    while !mesh.status().await?.neighbors.iter().any(|it| it.features.contains(Features::EXPULSIONS)) {
        if !matches!(timeout_at(deadline, events.next()).await, Ok(Some(_))) {
            return Err(Failure::runtime(
                "no neighbor enforces expulsions: upgrade the members, and check their --features",
            ));
        }
    }
    Ok(())
}

/// Gives new certificates to members whose inviter was expelled, and passes them to another member.
pub(super) async fn reinstate(
    args: ReinstateArgs,
    settings: &Settings,
    mut stop: Stop,
) -> Result<(), Failure> {
    let Some(mesh) = session::visit(args.mesh.as_deref(), args.options, settings, &mut stop).await? else {
        return Err(Failure::Interrupted);
    };
    let work = async {
        mesh.rights().check(Right::Invite)?;
        let found = status::found(&mesh, args.timeout).await;
        mesh.reinstate(&args.member).await.map_err(|error| Failure::runtime(error.to_string()))?;
        found.map_err(|failure| {
            Failure::runtime(format!(
                "they are reinstated only on this machine so far; any command of this member passes that on when \
                 another member is online: {failure}"
            ))
        })?;
        tell(&format!("reinstated: {:?}; start those again that have stopped", args.member));
        Ok(())
    };
    let result = tokio::select! {
        result = work => result,
        () = stop.requested() => Err(Failure::Interrupted),
    };
    session::leave(&mesh).await;
    result
}
