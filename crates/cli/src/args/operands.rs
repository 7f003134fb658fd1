//! The operands `[MESH] [MESSAGE]` and the option `--file` of the commands that send a payload.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use clap::Args;
use peerchannel::{MeshName, Ticket};

use super::MeshOptions;
use super::paths::path;
use crate::credential::open_ticket;
use crate::failure::Failure;

/// The operands as typed. With `--ticket-file`, a single one may be either.
#[derive(Debug, Args)]
pub(crate) struct Operands {
    /// Mesh name or ticket; optional with --ticket-file
    #[arg(value_name = "MESH", required_unless_present = "ticket_file", allow_negative_numbers = true)]
    first: Option<OsString>,
    /// The message, instead of stdin; put `--` before one that starts with a dash
    #[arg(value_name = "MESSAGE", allow_negative_numbers = true)]
    second: Option<OsString>,
    /// Send this file as one message, byte for byte; `-` is stdin
    #[arg(long, value_name = "FILE", value_parser = path())]
    file: Option<PathBuf>,
}

/// Where a payload comes from.
#[derive(Debug)]
pub(crate) enum Payload {
    /// The operand `MESSAGE`.
    Argument(Vec<u8>),
    /// `--file FILE`.
    File(PathBuf),
    /// `--file -`.
    Stdin,
}

impl Operands {
    /// The mesh and the payload, as far as they were given.
    pub(crate) fn resolve(self, options: &MeshOptions) -> Result<(Option<String>, Option<Payload>), Failure> {
        let (mesh, message) = match (self.first, self.second, &options.ticket_file) {
            (Some(only), None, Some(ticket)) if self.file.is_none() && !is_mesh_of(&only, ticket)? => {
                (None, Some(only))
            }
            (mesh, message, _) => (mesh, message),
        };
        let mesh = mesh.map(OsString::into_string).transpose();
        let mesh = mesh.map_err(|_| Failure::usage("the mesh name is not valid UTF-8"))?;
        let payload = match (message, self.file) {
            (Some(_), Some(_)) => return Err(Failure::usage("give either MESSAGE or --file, not both")),
            (Some(message), None) => Some(Payload::Argument(message.into_encoded_bytes())),
            (None, Some(file)) if file.as_os_str() == "-" => Some(Payload::Stdin),
            (None, file) => file.map(Payload::File),
        };
        Ok((mesh, payload))
    }
}

/// Whether an operand names the mesh of the ticket in a file.
fn is_mesh_of(operand: &OsStr, ticket_file: &Path) -> Result<bool, Failure> {
    // A pipe can be read only once, so joining needs MESH with it.
    if !ticket_file.is_file() {
        return Ok(true);
    }
    let Some(operand) = operand.to_str() else { return Ok(false) };
    let named = operand.parse::<Ticket>().map(|ticket| ticket.facts().mesh.clone());
    let Ok(named) = named.or_else(|_| MeshName::new(operand)) else { return Ok(false) };
    Ok(named.normalized() == open_ticket(ticket_file)?.0.facts().mesh.normalized())
}
