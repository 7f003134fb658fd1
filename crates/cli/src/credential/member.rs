//! The choice of the member file, which holds the credential of a mesh made with `peerchannel create`.

use std::path::PathBuf;

use peerchannel::{MeshName, Ticket};

use super::{VARIABLE, tickets};
use crate::args::{MeshOptions, default_member_file};
use crate::failure::Failure;
use crate::private_file::open_ticket;

/// Returns the member file with which a command joins: the named one, or else the default one if it exists or a
/// ticket will create it. `mesh` is a name or a ticket, and `options` are complete.
pub(crate) fn member_file(mesh: &str, options: &MeshOptions) -> Result<Option<PathBuf>, Failure> {
    if options.member_file.is_some() || options.has_credential() || options.has_certificate() {
        return Ok(options.member_file.clone());
    }
    let operand = mesh.parse::<Ticket>().ok();
    let name =
        operand.as_ref().map(|ticket| ticket.facts().mesh.clone()).or_else(|| MeshName::new(mesh).ok());
    let Some(name) = name else { return Ok(None) };
    let in_file = options.ticket_file.as_deref().and_then(|path| Some(open_ticket(path).ok()?.0));
    let tickets: Vec<_> = tickets(options).chain(operand).chain(in_file).collect();
    if tickets.iter().any(|ticket| ticket.enrollment().is_some()) {
        return default_member_file(&name).map(Some);
    }
    if std::env::var_os(VARIABLE).is_some() || tickets.iter().any(|ticket| ticket.grant().is_some()) {
        return Ok(None);
    }
    Ok(default_member_file(&name).ok().filter(|path| path.symlink_metadata().is_ok()))
}
