//! The operands `[MESH] [MESSAGE]` and the option `--file` of the commands that send a payload.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;

use super::paths::path;
use crate::failure::Failure;

/// The positional arguments as typed. The first is always the mesh, so that a mistyped mesh name is never
/// sent as the message.
#[derive(Debug, Args)]
pub(crate) struct Operands {
    /// Mesh name or ticket; optional with --ticket-file, unless MESSAGE follows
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
    /// Returns the mesh and the payload source, each `None` if it was not given.
    pub(crate) fn resolve(self) -> Result<(Option<String>, Option<Payload>), Failure> {
        let mesh = self.first.map(OsString::into_string).transpose();
        let mesh = mesh.map_err(|_| Failure::usage("the mesh name is not valid UTF-8"))?;
        let payload = match (self.second, self.file) {
            (Some(_), Some(_)) => return Err(Failure::usage("give either MESSAGE or --file, not both")),
            (Some(message), None) => Some(Payload::Argument(message.into_encoded_bytes())),
            (None, Some(file)) if file.as_os_str() == "-" => Some(Payload::Stdin),
            (None, file) => file.map(Payload::File),
        };
        Ok((mesh, payload))
    }
}
