//! Reading of the small files that hold secrets: passwords and tickets.

use std::path::Path;

use peerchannel::{ParseTicketError, Text, TextEncoding, Ticket, exposed_mode};
use zeroize::Zeroizing;

use crate::failure::Failure;
use crate::output::tell;
use crate::printable::shell_word;

/// Maximum size of a password or ticket file, in bytes. It is well above the password limit of 1024 bytes, so
/// that an overlong password is reported as such and not as an oversized file.
const FILE_BYTES_MAX: usize = 64 * 1024;

/// Reads a ticket from a file, ignoring any line breaks in it.
pub(crate) fn read_ticket(path: &Path) -> Result<String, Failure> {
    let (ticket, file) = open_ticket(path)?;
    if ticket.grant().is_some() || ticket.enrollment().is_some() {
        // An admitting ticket is as sensitive as a password.
        warn_if_readable_by_others(path, &file);
    }
    Ok(ticket.to_string())
}

/// Like [`read_ticket`], without the warning about the file's permissions.
pub(crate) fn open_ticket(path: &Path) -> Result<(Ticket, std::fs::File), Failure> {
    let fault = |why: String| Failure::runtime(format!("ticket file {}: {why}", path.display()));
    let file = std::fs::File::open(path).map_err(|error| fault(format!("cannot read it: {error}")))?;
    let text =
        Text::read(&file, FILE_BYTES_MAX).map_err(|error| fault(format!("cannot read it: {error}")))?;
    if text.as_str().trim().is_empty() {
        return Err(fault("it is empty".into()));
    }
    let ticket: Ticket = text.as_str().parse().map_err(|error: ParseTicketError| fault(error.to_string()))?;
    Ok((ticket, file))
}

/// Reads a password file and strips the line ending. `option` is the flag to name in errors.
pub(crate) fn read(option: &str, path: &Path) -> Result<Zeroizing<String>, Failure> {
    let fault = |why: String| Failure::runtime(format!("password file {}: {why}", path.display()));
    let file =
        std::fs::File::open(path).map_err(|error| fault(format!("cannot read it: {error} ({option})")))?;
    warn_if_readable_by_others(path, &file);
    let text =
        Text::read(&file, FILE_BYTES_MAX).map_err(|error| fault(format!("cannot read it: {error}")))?;
    let mut lines = text.as_str().lines().filter(|line| !line.trim().is_empty());
    // One line of spaces is a weak password, not an empty file.
    let line = lines.next().or_else(|| text.as_str().lines().next()).unwrap_or_default();
    let line = line.strip_suffix('\r').unwrap_or(line);
    if line.is_empty() {
        return Err(fault("it is empty: `peerchannel key passphrase` generates a password".into()));
    }
    if lines.next().is_some() {
        return Err(fault("it has more than one line: it must contain only the password".into()));
    }
    // Release 0.1.0 treats a byte order mark as part of the password. The library accepts both forms.
    let mark = if text.encoding() == TextEncoding::Utf8WithMark { "\u{feff}" } else { "" };
    Ok(Zeroizing::new([mark, line].concat()))
}

/// Warns if other users can read a secret file.
pub(crate) fn warn_if_readable_by_others(path: &Path, file: &std::fs::File) {
    if exposed_mode(file).is_some() {
        tell(&format!("note: {} can be read by others: chmod 600 {}", path.display(), shell_word(path)));
    }
}
