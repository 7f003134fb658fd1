//! Decides how `init` gets this machine's credential. It never replaces one, and never creates a mesh by mistake.

use std::path::{Path, PathBuf};

use peerchannel::security::{MemberCredential, create_sealed_mesh};
use peerchannel::{ChannelPattern, Mesh, MeshEvent, MeshName, Role, Ticket};
use tokio::time::timeout;

use crate::args::{
    CUT_TICKET, InitArgs, MeshOptions, Settings, default_member_file, is_start_of_ticket, mesh_of,
};
use crate::commands::files::files_of;
use crate::credential::{VARIABLE, member_file};
use crate::failure::Failure;
use crate::private_file::open_ticket;
use crate::watch::EARLY_NOTE;

pub(super) enum Credential {
    /// The machine has one already, or the options name one.
    Existing,
    /// It creates the mesh, and this member file.
    Create(PathBuf),
    Enroll(Box<Ticket>),
}

/// Returns the ticket that the command line gives, if any.
pub(super) fn ticket(args: &InitArgs) -> Result<Option<Ticket>, Failure> {
    let name = args.mesh.as_deref().or(args.options.mesh_name.as_deref());
    let ticket = match &args.options.ticket_file {
        Some(path) => open_ticket(path)?.0,
        None => match name.map(str::parse::<Ticket>) {
            Some(Ok(ticket)) => ticket,
            _ => return Ok(None),
        },
    };
    let mesh = ticket.facts().mesh.normalized();
    if name.is_some_and(|name| mesh_of(name).as_ref() != Some(&mesh)) {
        return Err(Failure::usage(format!(
            "--ticket-file is for the mesh {:?}: omit the name",
            mesh.as_str()
        )));
    }
    if files_of(&ticket).is_some() {
        return Err(Failure::usage(
            "this ticket is for files: run the whole line, which has `receive-files` in it",
        ));
    }
    if ticket.grant().is_some() {
        return Err(Failure::usage(
            "this ticket replaces a password only until it expires, so it cannot set up a machine: ask for the \
             password, and run `peerchannel init MESH --password-file FILE`",
        ));
    }
    Ok(Some(ticket))
}

/// Chooses the credential. `typed` are the options that will be saved.
pub(super) fn choose(
    mesh: &MeshName,
    ticket: Option<Ticket>,
    typed: &MeshOptions,
    args: &InitArgs,
    settings: &Settings,
) -> Result<Credential, Failure> {
    let [_, (_, variables), _] = settings.sources(MeshOptions::default());
    if !names_credential(typed) && (names_credential(&variables.mesh) || std::env::var_os(VARIABLE).is_some())
    {
        return Err(Failure::usage(
            "a PEERCHANNEL_ variable names a credential, which `init` does not save: give it as an option, such as \
             --password-file FILE, or unset the variable",
        ));
    }
    let options = settings.complete(typed.clone());
    if options.member_file.is_none() && names_credential(&options) {
        check_other_credential(mesh, ticket.as_ref(), typed, args)?;
        return Ok(Credential::Existing);
    }
    let without_tickets = MeshOptions { member_file: options.member_file.clone(), ..MeshOptions::default() };
    let path = member_file(mesh.as_str(), &without_tickets)?.map_or_else(|| default_member_file(mesh), Ok)?;
    let member = path.exists().then(|| load(&path)).transpose()?;
    let sealed = member.as_ref().map(|member| member.sealed_channels().patterns());
    let is_sealed_so = |sealed: &[ChannelPattern]| args.seal.iter().all(|pattern| sealed.contains(pattern));
    if !sealed.map_or(ticket.is_none() || args.seal.is_empty(), is_sealed_so) {
        return Err(Failure::usage("--seal is only for a new mesh"));
    }
    match (ticket.filter(|ticket| ticket.enrollment().is_some()), member) {
        (Some(ticket), Some(member)) if !member.is_from(&ticket) => Err(Failure::runtime(format!(
            "this machine is already in a mesh called {:?}, as {:?}, so the line is probably for another machine; if \
             that mesh was created here by mistake, move {} away, and paste the line again",
            mesh.as_str(),
            member.name().as_str(),
            path.display()
        ))),
        (Some(ticket), _) => Ok(Credential::Enroll(Box::new(ticket))),
        (None, Some(_)) => Ok(Credential::Existing),
        (None, None) if has_ticket(&options) || has_ticket(&variables.mesh) => Err(Failure::usage(
            "a ticket leads to an existing mesh, so `init` creates none: add that mesh's --password-file, or paste a \
             line from `peerchannel init --invite NAME`",
        )),
        (None, None) if is_start_of_ticket(mesh.as_str()) => Err(Failure::usage(CUT_TICKET)),
        (None, None) => Ok(Credential::Create(path)),
    }
}

/// Fails if a mesh of this name answers on the LAN, which the user probably means to join.
pub(super) async fn check_name_is_unused(mesh: &MeshName, options: &MeshOptions) -> Result<(), Failure> {
    let uses_lan = options.resolver.is_empty() || options.resolver.iter().any(|uri| uri == "lan");
    if uses_lan && is_on_lan(mesh).await == Some(true) {
        return Err(Failure::runtime(format!(
            "a mesh called {:?} is already running on this network, and `init NAME` would create a separate one: to \
             join it, run `peerchannel init --invite NAME` on one of its machines, and paste the line here; otherwise \
             choose another name",
            mesh.as_str()
        )));
    }
    Ok(())
}

/// Joins with a throwaway credential, which any member of an existing mesh refuses. Returns `None` if that fails.
async fn is_on_lan(mesh: &MeshName) -> Option<bool> {
    let credential = create_sealed_mesh(mesh.as_str(), "init", []).ok()?;
    let probe =
        Mesh::join(mesh.as_str()).member(credential).role(Role::Transient).resolver("lan").await.ok()?;
    let mut events = probe.events();
    let refused = async {
        while let Some(event) = events.next().await {
            if matches!(event, MeshEvent::Refused { .. }) {
                return true;
            }
        }
        false
    };
    let is_refused = timeout(EARLY_NOTE, refused).await;
    probe.leave().await;
    is_refused.ok()
}

/// Checks the command line of a machine with a password, certificates or `--open`.
fn check_other_credential(
    mesh: &MeshName,
    ticket: Option<&Ticket>,
    typed: &MeshOptions,
    args: &InitArgs,
) -> Result<(), Failure> {
    if ticket.is_some_and(|ticket| ticket.enrollment().is_some()) {
        return Err(Failure::usage(
            "the ticket is the whole credential: remove the password, certificate or --open",
        ));
    }
    if !args.invite.is_empty() || !args.seal.is_empty() {
        return Err(Failure::usage(
            "--invite and --seal are for a mesh that `init` has created; with a password, certificates or --open, run \
             the same `init` on the other machines",
        ));
    }
    if names_credential(typed)
        && let Ok(path) = default_member_file(mesh)
        && path.exists()
    {
        return Err(Failure::runtime(format!(
            "{} is this machine's credential for {:?}, and another would lead to a different mesh: omit the option, \
             or move that file away",
            path.display(),
            mesh.as_str()
        )));
    }
    Ok(())
}

fn load(path: &Path) -> Result<MemberCredential, Failure> {
    MemberCredential::load(path)
        .map_err(|error| Failure::runtime(format!("member file {}: {error}", path.display())))
}

const fn names_credential(options: &MeshOptions) -> bool {
    options.has_credential() || options.has_certificate()
}

fn has_ticket(options: &MeshOptions) -> bool {
    let mut texts = options.resolver.iter().chain(&options.mesh_name);
    options.ticket_file.is_some() || texts.any(|text| text.parse::<Ticket>().is_ok())
}
