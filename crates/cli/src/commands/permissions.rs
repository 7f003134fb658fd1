//! `create` and `enroll`, which write the member files of a mesh with rights.

use std::io::{ErrorKind, IsTerminal as _};
use std::path::Path;

use peerchannel::channel::{Channels, PatternHint};
use peerchannel::error::IssueError;
use peerchannel::security::{MemberCredential, create_sealed_mesh};
use peerchannel::{ChannelPattern, Error, MeshName, Ticket};

use crate::args::{CreateArgs, EnrollArgs, Settings, default_member_file};
use crate::credential::member_file;
use crate::failure::{Failure, with_causes};
use crate::input::{self, InputLine};
use crate::output::{say, tell};
use crate::printable::{printable, shell_word};
use crate::private_file::open_ticket;
use crate::session::{self, hint};
use crate::signals::Stop;

/// The default name of a mesh's owner.
pub(super) const OWNER: &str = "owner";

/// Maximum length of a ticket on stdin, in bytes.
const TICKET_LINE_MAX: usize = 64 * 1024;

/// Creates a mesh by writing its owner's member file.
pub(super) fn create(args: CreateArgs, settings: &Settings) -> Result<(), Failure> {
    let is_named = args.options.member_file.is_some();
    if !is_named && (args.options.has_credential() || args.options.has_certificate()) {
        return Err(Failure::usage(
            "`create` makes the mesh's credential; a mesh with a password, a CA or --open needs no `create`",
        ));
    }
    let options = settings.complete(args.options);
    let mesh = session::mesh_name(args.mesh.as_deref(), &options)?;
    let name =
        MeshName::new(&mesh).map_err(|error| Failure::usage(format!("mesh name {mesh:?}: {error}")))?;
    let path = options.member_file.map_or_else(|| default_member_file(&name), Ok)?;
    let credential = create_member_file(&mesh, options.name.as_deref().unwrap_or(OWNER), &args.seal, &path)?;
    say(&path.display().to_string())?;
    tell(&sealed_note(credential.sealed_channels().patterns()));
    let file = if is_named { format!(" --member-file {}", shell_word(&path)) } else { String::new() };
    let next =
        hint::for_others("invite", &name, &format!("{file} --name NAME --publish PATTERN --read PATTERN"));
    tell(&format!("this file controls the mesh: keep it secret, and back it up\nadd a member with: {next}"));
    Ok(())
}

/// Creates a mesh, and saves its owner's credential in a new file.
pub(super) fn create_member_file(
    mesh: &str,
    owner: &str,
    seal: &[ChannelPattern],
    path: &Path,
) -> Result<MemberCredential, Failure> {
    // A pattern in another tool's syntax would leave its channels in plain text for good.
    if let Some(hint) = seal.iter().find_map(|it| PatternHint::of(&Channels::Matching(it.clone()))) {
        return Err(Failure::usage(format!("--seal: {hint}")));
    }
    let credential = create_sealed_mesh(mesh, owner, seal.iter().cloned()).map_err(|error| match error {
        Error::Issue(error @ IssueError::TooManySealed) => Failure::usage(format!("--seal: {error}")),
        error => Failure::usage(format!("--name {owner:?}: {}", with_causes(&error))),
    })?;
    credential.save_new(path).map_err(|error| {
        Failure::runtime(match error.kind() {
            ErrorKind::AlreadyExists => {
                format!("{} exists: choose another mesh name, or another --member-file", path.display())
            }
            _ => format!("cannot write {}: {error}", path.display()),
        })
    })?;
    Ok(credential)
}

fn sealed_note(patterns: &[ChannelPattern]) -> String {
    let patterns: Vec<_> = patterns.iter().map(|pattern| format!("{:?}", pattern.as_str())).collect();
    if patterns.is_empty() {
        "no channel is sealed, so archives store plain text: only `create --seal PATTERN` changes that"
            .to_owned()
    } else {
        printable(&format!("sealed channels: {}", patterns.join(", ")))
    }
}

/// Exchanges a ticket for a member file.
pub(super) async fn enroll(args: EnrollArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    let options = settings.complete_transient(args.options.clone());
    let text = match (args.mesh.or_else(|| args.options.mesh_name.clone()), &args.options.ticket_file) {
        (Some(text), _) => text,
        (None, Some(path)) => open_ticket(path)?.0.to_string(),
        (None, None) => tokio::select! {
            line = line_of_stdin() => line?,
            () = stop.requested() => return Err(Failure::Interrupted),
        },
    };
    let advice = "give the ticket from `peerchannel invite MESH --name NAME`";
    let ticket: Ticket = text.parse().map_err(|error| Failure::usage(format!("{error}; {advice}")))?;
    if ticket.enrollment().is_none() {
        return Err(Failure::usage(format!("this ticket does not enroll: {advice}")));
    }
    let path = member_file(&ticket.to_string(), &options)?.ok_or_else(|| {
        Failure::usage("the ticket is the whole credential: remove the password, certificate or --open")
    })?;
    let Some(mesh) = session::visit(Some(&ticket.to_string()), args.options, settings, &mut stop).await?
    else {
        return Err(Failure::Interrupted);
    };
    session::leave(&mesh).await;
    say(&path.display().to_string())?;
    tell(&printable(&format!(
        "enrolled in {:?} as {:?}, with the rights: {}",
        mesh.mesh_name().as_str(),
        mesh.name().as_str(),
        mesh.rights()
    )));
    if !mesh.sealed_channels().is_empty() {
        tell(&sealed_note(mesh.sealed_channels()));
    }
    Ok(())
}

/// Reads one line, so that the ticket can be piped from an `invite` that is still running.
async fn line_of_stdin() -> Result<String, Failure> {
    if std::io::stdin().is_terminal() {
        tell("paste the ticket, and press Enter");
    }
    match input::lines(TICKET_LINE_MAX).recv().await {
        Some(InputLine::Bytes(line)) => Ok(String::from_utf8_lossy(&line).into_owned()),
        Some(InputLine::Failed(why)) => Err(Failure::runtime(why)),
        Some(InputLine::TooLong) => Err(Failure::usage("the first line of stdin is too long to be a ticket")),
        None => Err(Failure::usage("stdin has no ticket: give it as an argument")),
    }
}
