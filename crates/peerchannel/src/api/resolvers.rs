//! Validation of the resolver options of a join.

use peerchannel_wire::MeshName;

use crate::driver::{CheckedChoice, ResolverChoice};
use crate::types::JoinError;

/// How a join treats a ticket with another spelling of the mesh's name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Spelling {
    Literal,
    OfTicket,
}

/// Parses the resolvers, or chooses the default, and adds the directories that tickets name.
pub(super) fn check(
    mut choices: Vec<ResolverChoice>,
    (mesh, spelling): (&MeshName, Spelling),
    has_authorities: bool,
) -> Result<Vec<CheckedChoice>, JoinError> {
    if choices.is_empty() {
        choices.push(ResolverChoice::Uri("lan".to_owned()));
    }
    let mut resolvers =
        choices.into_iter().map(|choice| choice.check(mesh)).collect::<Result<Vec<_>, _>>()?;
    let other_spelling = resolvers.iter().filter_map(CheckedChoice::mesh_name).find(|name| *name != mesh);
    if let Some(ticket) = other_spelling
        && spelling == Spelling::Literal
    {
        return Err(JoinError::TicketOfOtherMesh { ticket: ticket.to_string(), mesh: mesh.to_string() });
    }
    CheckedChoice::add_resolvers_of_tickets(&mut resolvers, has_authorities)?;
    Ok(resolvers)
}
