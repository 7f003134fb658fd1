//! Construction of the command lines that error messages suggest. Each includes the options needed to reach
//! the mesh that this process joined.

use std::sync::OnceLock;

use peerchannel::{MeshName, Ticket};

use crate::args::{MeshOptions, admits};
use crate::printable::shell_word;

/// The credential and resolver options of the joined mesh, as command-line text. The first string is for this
/// machine. The second is for other members, and omits local files, variables and tickets.
static OPTIONS: OnceLock<(String, String)> = OnceLock::new();

/// Records the merged options with which the mesh is joined.
pub(crate) fn remember(options: &MeshOptions) {
    OPTIONS.get_or_init(|| (words(options), words(&without_local_details(options))));
}

/// Returns the command line that runs `command` on the joined mesh.
pub(crate) fn command(command: &str, mesh: &MeshName) -> String {
    line(command, mesh, OPTIONS.get().map_or("", |(own, _)| own))
}

/// Returns a command line for another member to run on the joined mesh, with `more` options added.
pub(crate) fn for_others(command: &str, mesh: &MeshName, more: &str) -> String {
    line(command, mesh, &[more, OPTIONS.get().map_or("", |(_, others)| others)].concat())
}

fn line(command: &str, mesh: &MeshName, options: &str) -> String {
    let word = shell_word(mesh.as_str());
    if mesh.as_str().starts_with('-') {
        format!("peerchannel {command}{options} -- {word}")
    } else {
        format!("peerchannel {command} {word}{options}")
    }
}

/// Returns the options without this machine's files, variables and tickets.
fn without_local_details(options: &MeshOptions) -> MeshOptions {
    let file = |placeholder: &str| options.has_certificate().then(|| placeholder.into());
    let is_shared = |uri: &&String| uri.parse::<Ticket>().is_err() && *uri != "none";
    MeshOptions {
        open: options.open,
        ask_password: !options.open
            && options.member_file.is_none()
            && (options.has_credential() || !options.has_certificate()),
        ca: file("CA"),
        cert: file("CERT"),
        key: file("KEY"),
        resolver: options.resolver.iter().filter(is_shared).cloned().collect(),
        allow_weak_password: options.allow_weak_password,
        no_origin_auth: options.no_origin_auth,
        literal_name: options.literal_name,
        ..MeshOptions::default()
    }
}

fn words(options: &MeshOptions) -> String {
    let files = [
        ("member-file", &options.member_file),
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
    // Messages end up in logs.
    let redacted = |uri: &String| if admits(uri) { "TICKET".to_owned() } else { shell_word(uri) };
    let resolvers = options.resolver.iter().map(|uri| ("resolver", redacted(uri)));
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

#[cfg(test)]
mod tests {
    use std::path::Path;

    use clap::Parser as _;
    use clap::error::ErrorKind;

    use super::*;
    use crate::args::Cli;

    fn assert_parses(line: &str) {
        let error = Cli::try_parse_from(shlex::split(line).unwrap()).err();
        assert!(
            error.as_ref().is_none_or(|error| error.kind() == ErrorKind::DisplayHelp),
            "{line}: {error:?}"
        );
    }

    #[test]
    fn command_suggested_to_other_members_omits_local_details() {
        let options = MeshOptions {
            password_file: Some("secret".into()),
            resolver: vec!["none".into(), "dns:mesh.example".into()],
            ..MeshOptions::default()
        };
        let others = words(&without_local_details(&options));
        assert_eq!(others, " --ask-password --resolver dns:mesh.example");
        for mesh in ["ann's $HOME", "--open"] {
            assert_parses(&line("members", &MeshName::new(mesh).unwrap(), &others));
        }
    }

    /// Checks that every command suggested in the sources under `path` parses. Returns how many were checked.
    fn check_sources(path: &Path) -> usize {
        if path.is_dir() {
            return path.read_dir().unwrap().map(|entry| check_sources(&entry.unwrap().path())).sum();
        }
        let text = std::fs::read_to_string(path).unwrap();
        let code = text
            .lines()
            .take_while(|line| *line != "mod tests {")
            .filter(|line| !line.trim().starts_with("//"));
        let quoted = code.flat_map(|line| line.split('`').skip(1).step_by(2));
        quoted.filter(|quoted| quoted.starts_with("peerchannel ")).map(assert_parses).count()
    }

    #[test]
    fn every_suggested_command_parses() {
        assert!(check_sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src")) > 10);
    }
}
