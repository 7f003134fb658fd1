//! Reading of password and ticket files, by the same rules as in the `peerchannel` command.

use std::fs::File;
use std::path::Path;

use peerchannel::{Text, TextEncoding, Ticket, exposed_mode};

use crate::failure::Failure;

/// Maximum file size, in bytes: far more than a password or a ticket needs.
const FILE_BYTES_MAX: usize = 64 * 1024;

/// Reads a password file, which must have one line, and strips the line ending. Blocks.
pub(crate) fn password(path: &Path) -> Result<String, Failure> {
    let fault = |why: &str| Failure::new("JoinError", format!("password file {}: {why}", path.display()));
    let (text, file) = read(path).map_err(|why| fault(&why))?;
    warn_if_exposed(path, &file);
    let mut lines = text.as_str().lines().filter(|line| !line.trim().is_empty());
    // A line of spaces is a weak password, not an empty file.
    let line = lines.next().or_else(|| text.as_str().lines().next()).unwrap_or_default();
    if line.is_empty() {
        return Err(fault("it is empty"));
    }
    if lines.next().is_some() {
        return Err(fault("it has more than one line, and must hold only the password"));
    }
    // Release 0.1.0 takes a byte order mark as part of the password. The library accepts both forms.
    let mark = if text.encoding() == TextEncoding::Utf8WithMark { "\u{feff}" } else { "" };
    Ok([mark, line].concat())
}

/// Reads a ticket file. Blocks.
pub(crate) fn ticket(path: &Path) -> Result<String, Failure> {
    let fault = |why: String| Failure::new("JoinError", format!("ticket file {}: {why}", path.display()));
    let (text, file) = read(path).map_err(fault)?;
    let ticket = text.as_str().parse::<Ticket>().map_err(|error| fault(error.to_string()))?;
    if ticket.grant().is_some() || ticket.enrollment().is_some() {
        warn_if_exposed(path, &file);
    }
    Ok(ticket.to_string())
}

fn read(path: &Path) -> Result<(Text, File), String> {
    let read = File::open(path).and_then(|file| Ok((Text::read(&file, FILE_BYTES_MAX)?, file)));
    read.map_err(|error| format!("cannot read it: {error}"))
}

fn warn_if_exposed(path: &Path, file: &File) {
    if exposed_mode(file).is_some() {
        tracing::warn!("{} can be read by other users: restrict it with chmod 600", path.display());
    }
}
