//! The rules that apply only to the default configuration file.
//!
//! Commands read this file without being told to. It must therefore not put a command into another mesh than
//! the user meant, and no other user may control it.

use std::fs::File;
use std::path::Path;

use peerchannel::{MeshName, Ticket};

use super::mesh::{MeshOptions, named_mesh};
use super::mesh_choice::{admits, mesh_of, with_ticket};
use crate::private_file::warn_if_readable_by_others;

/// Removes the options of the default file that do not apply to a command. `operand` is the command's argument
/// `MESH`.
///
/// Returns the file's mesh if the command names another.
pub(super) fn restrict(
    file: &mut MeshOptions,
    operand: Option<&str>,
    options: &MeshOptions,
    variables: &MeshOptions,
) -> Option<String> {
    let given = options.clone().over(variables.clone());
    if let Some(own) = mesh_of_file(file)
        && named_mesh(operand, &given).is_some_and(|named| named != own)
    {
        // The name is overridden, but notes about a likely mistake mention it.
        *file = MeshOptions { mesh_name: Some(own.to_string()), ..of_machine(std::mem::take(file)) };
        return Some(own.to_string());
    }
    // These credentials are not options that override `open = true`, which would select an open mesh.
    let mesh = with_ticket(operand, given.mesh_name.as_deref());
    if std::env::var_os("PEERCHANNEL_PASSWORD").is_some()
        || given.ticket_file.is_some()
        || options.resolver.iter().chain(&variables.resolver).map(String::as_str).chain(mesh).any(admits)
    {
        // A ticket that enrolls creates the member file.
        let member_file = file.member_file.take();
        *file = MeshOptions { member_file, ..std::mem::take(file).without_credential() };
    }
    None
}

/// Returns the mesh that a file names, by name or ticket.
pub(super) fn mesh_of_file(file: &MeshOptions) -> Option<MeshName> {
    let by_resolver = || file.resolver.iter().find(|uri| uri.parse::<Ticket>().is_ok());
    named_mesh(None, file).or_else(|| mesh_of(by_resolver()?))
}

/// Returns the options that describe the user and the machine's network, and so apply to every mesh.
pub(super) fn of_machine(file: MeshOptions) -> MeshOptions {
    MeshOptions {
        name: file.name,
        listen: file.listen,
        advertise: file.advertise,
        port_mapping: file.port_mapping,
        no_relay: file.no_relay,
        no_diagnostics: file.no_diagnostics,
        no_cache: file.no_cache,
        cache_dir: file.cache_dir,
        congestion_control: file.congestion_control,
        ..MeshOptions::default()
    }
}

/// Warns if the file holds an admitting ticket that other users can read.
pub(super) fn warn_if_exposed(path: &Path, file: &File, options: &MeshOptions) {
    if options.resolver.iter().chain(&options.mesh_name).any(|text| admits(text)) {
        warn_if_readable_by_others(path, file);
    }
}

/// Fails if the file is world-writable, or belongs to neither this user nor root.
#[cfg(unix)]
pub(super) fn check_owner(file: &File) -> Result<(), String> {
    use std::os::unix::fs::MetadataExt as _;

    let facts = file.metadata().map_err(|error| format!("cannot check its owner: {error}"))?;
    if ![0, rustix::process::geteuid().as_raw()].contains(&facts.uid()) {
        return Err(format!("it belongs to another user (uid {}): name it with --config", facts.uid()));
    }
    // A link to /dev/null is a common way to turn a file off.
    if facts.is_file() && facts.mode() & 0o002 != 0 {
        return Err("every user can write to it: check its content, and run `chmod o-w` on it".into());
    }
    Ok(())
}
