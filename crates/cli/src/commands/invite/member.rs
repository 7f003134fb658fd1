//! `invite --name`: prints a single-use ticket or link, and enrolls its holder.

use std::net::{Ipv6Addr, SocketAddr};

use peerchannel::security::{Invitee, Rights};
use peerchannel::{MemberName, MemberStatus, Mesh};

use super::{fault, output_ticket, warn_if_unreachable};
use crate::args::{InviteArgs, Settings};
use crate::commands::status;
use crate::commands::web::page_url;
use crate::credential::member_file;
use crate::failure::Failure;
use crate::output::tell;
use crate::session::{self, hint};
use crate::signals::Stop;
use crate::watch::watch_as_first;

/// Returns the member to enroll, or `None` if the command is for another kind of ticket. In a mesh without member
/// files, `--name` is the name of the command's own node.
pub(super) fn invitee(args: &InviteArgs, settings: &Settings) -> Result<Option<Invitee>, Failure> {
    let (rights, options) = (args.rights.rights()?, settings.complete_transient(args.options.clone()));
    let mesh = args.mesh.clone().map_or_else(|| session::mesh_name(None, &options), Ok)?;
    let is_member = member_file(&mesh, &options)?.is_some();
    if rights.is_none() && args.link.is_none() && !(is_member && args.options.name.is_some()) {
        return Ok(None);
    }
    if !is_member {
        return Err(Failure::usage(
            "rights and --link are for a mesh made with `peerchannel create`: give its --member-file",
        ));
    }
    if args.admit || args.uses.is_some() || args.revoke.is_some() {
        return Err(Failure::usage("--admit, --uses and --revoke are for a mesh with a password"));
    }
    let name = args.options.name.as_deref().ok_or_else(|| Failure::usage("give the newcomer's --name"))?;
    let name = MemberName::new(name).map_err(|error| Failure::usage(format!("--name {name:?}: {error}")))?;
    let rights: Rights = rights.ok_or_else(|| {
        Failure::usage(
            "give the newcomer's rights, such as --publish PATTERN and --read PATTERN, or a --role",
        )
    })?;
    let mut invitee = Invitee::new(name, rights);
    invitee.lifetime = args.lifetime.unwrap_or(invitee.lifetime);
    Ok(Some(invitee))
}

/// Runs until the newcomer has enrolled.
pub(super) async fn run(
    args: InviteArgs,
    invitee: Invitee,
    settings: &Settings,
    mut stop: Stop,
) -> Result<(), Failure> {
    let mut options = args.options.clone();
    options.name = None;
    if args.link.is_some() {
        options.listener.ws_listen.get_or_insert(SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)));
    }
    let unused = || Failure::runtime("interrupted: the ticket is no longer valid");
    let mesh =
        session::visit(args.mesh.as_deref(), options, settings, &mut stop).await?.ok_or_else(unused)?;
    let result = tokio::select! {
        result = enroll(&mesh, invitee, &args) => result,
        () = stop.requested() => Err(unused()),
    };
    session::leave(&mesh).await;
    result
}

async fn enroll(mesh: &Mesh, invitee: Invitee, args: &InviteArgs) -> Result<(), Failure> {
    let prefix = match args.link.as_deref() {
        None => String::new(),
        Some("") => page_of_member(mesh, args).await? + "#",
        Some(page) => format!("{page}#"),
    };
    let name = invitee.name.clone();
    let invitation = mesh.invite_member(invitee).await.map_err(fault)?;
    warn_if_unreachable(mesh).await;
    output_ticket(&(prefix + invitation.ticket()), args.out.as_deref())?;
    let action = if args.link.is_some() { "open the link" } else { "run `peerchannel enroll TICKET`" };
    tell(&format!(
        "note: waiting for {:?} to {action}; it works once, and only while this command runs",
        name.as_str()
    ));
    tokio::select! {
        enrolled = invitation.enrolled() => enrolled.map_err(fault)?,
        failure = watch_as_first(mesh, mesh.events()) => return Err(failure),
    }
    tell(&format!("{:?} has enrolled", name.as_str()));
    Ok(())
}

/// Returns the page of the only other member that accepts browsers.
async fn page_of_member(mesh: &Mesh, args: &InviteArgs) -> Result<String, Failure> {
    status::found(mesh, args.timeout).await?;
    let members = mesh.members().await?;
    let others = members.iter().filter(|member| !member.own && member.status == MemberStatus::Alive);
    let pages: Vec<_> = others.filter_map(|member| member.websocket_url.as_ref().map(page_url)).collect();
    match &pages[..] {
        [page] => Ok(page.clone()),
        [] => Err(Failure::runtime(format!(
            "no member serves a page: start `{}`, or give --link=URL",
            hint::command("web", mesh.mesh_name())
        ))),
        _ => Err(Failure::runtime(format!("choose the page with --link=URL: {}", pages.join(" ")))),
    }
}
