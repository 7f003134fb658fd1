//! Which mesh a name, a ticket or a set of options stands for.

use peerchannel::{MeshName, Ticket};

/// Returns the normalized name of the mesh that a name or ticket stands for.
pub(crate) fn mesh_of(text: &str) -> Option<MeshName> {
    match text.parse::<Ticket>() {
        Ok(ticket) => Some(ticket.facts().mesh.normalized()),
        Err(_) => MeshName::new(text).ok().map(|name| name.normalized()),
    }
}

/// Returns `given`, or else `configured`. A mesh's bare name does not override a ticket for the same mesh.
pub(crate) fn with_ticket<'a>(given: Option<&'a str>, configured: Option<&'a str>) -> Option<&'a str> {
    let is_ticket = |text: &str| text.parse::<Ticket>().is_ok();
    match (given, configured) {
        (Some(name), Some(ticket))
            if is_ticket(ticket) && !is_ticket(name) && mesh_of(name) == mesh_of(ticket) =>
        {
            configured
        }
        _ => given.or(configured),
    }
}

/// The error message for a text that [`is_start_of_ticket`].
pub(crate) const CUT_TICKET: &str =
    "this looks like the start of a ticket: copy the whole line, which may have wrapped";

/// Returns whether a valid mesh name is probably a ticket that was cut short. Every ticket begins with `pc1b`.
pub(crate) fn is_start_of_ticket(name: &str) -> bool {
    name.len() >= 12 && name.starts_with("pc1b") && name.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

/// Returns whether `text` is a ticket that admits or enrolls, and so is a secret.
pub(crate) fn admits(text: &str) -> bool {
    text.parse::<Ticket>().is_ok_and(|ticket| ticket.grant().is_some() || ticket.enrollment().is_some())
}
