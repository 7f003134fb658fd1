//! Commands that messages suggest, with the options that they need to reach this process's mesh.

use std::sync::OnceLock;

use peerchannel::{MeshName, Ticket};

use crate::args::MeshOptions;
use crate::printable::shell_word;

/// The credential and resolver options of the one mesh that a command joins.
static OPTIONS: OnceLock<String> = OnceLock::new();

/// Notes the complete options with which the mesh is joined.
pub(crate) fn remember(options: &MeshOptions) {
    OPTIONS.get_or_init(|| words(options));
}

/// The command line that runs a command on the joined mesh.
pub(crate) fn command(command: &str, mesh: &MeshName) -> String {
    let (options, mesh) = (OPTIONS.get().map_or("", String::as_str), shell_word(mesh.as_str()));
    if mesh.trim_start_matches(['\'', '"']).starts_with('-') {
        format!("peerchannel {command}{options} -- {mesh}")
    } else {
        format!("peerchannel {command} {mesh}{options}")
    }
}

fn words(options: &MeshOptions) -> String {
    let files = [
        ("password-file", &options.password_file),
        ("ticket-file", &options.ticket_file),
        ("ca", &options.ca),
        ("cert", &options.cert),
        ("key", &options.key),
        ("key-password-file", &options.key_password_file),
    ];
    let files = files.into_iter().filter_map(|(flag, path)| Some((flag, path.as_ref()?)));
    let files = files
        .chain(options.crl.iter().map(|path| ("crl", path)))
        .map(|(flag, path)| (flag, shell_word(path)));
    let variable = options.password_env.iter().map(|name| ("password-env", shell_word(name)));
    let resolvers = options.resolver.iter().map(|uri| match uri.parse::<Ticket>() {
        // It is a secret, and messages end up in logs.
        Ok(ticket) if ticket.grant().is_some() => ("resolver", "TICKET".to_owned()),
        _ => ("resolver", shell_word(uri)),
    });
    let switches = [
        (" --open", options.open),
        (" --ask-password", options.ask_password),
        (" --allow-weak-password", options.allow_weak_password == Some(true)),
        (" --no-origin-auth", options.no_origin_auth == Some(true)),
        (" --literal-name", options.literal_name == Some(true)),
    ];
    let switches = switches.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag.to_owned());
    switches
        .chain(files.chain(variable).chain(resolvers).map(|(flag, value)| format!(" --{flag} {value}")))
        .collect()
}
