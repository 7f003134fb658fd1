//! The operands `[MESH] [MESSAGE]` and the option `--file` of the commands that send a payload.
//!
//! A single operand is the message if it follows `-c CHANNEL` or if `--mesh` is given, and otherwise the
//! mesh. Released command lines have neither flag, so they keep their meaning. The rule does not depend on the
//! configuration, which differs between machines. Nor does it depend on stdin: cron supplies an empty pipe,
//! and so does `grep` without a match. These two only decide whether a likely mistake is reported.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;
use peerchannel::{MeshName, Ticket};

use super::layers::Settings;
use super::member_path::default_member_file;
use super::mesh::MeshOptions;
use super::mesh_choice::mesh_of;
use super::paths::path;
use crate::failure::Failure;
use crate::output::tell;
use crate::printable::shell_word;

/// The error message for a command that needs a mesh and has none.
pub(crate) const NO_MESH: &str = "no mesh is named: give MESH as the first argument, --mesh or --ticket-file, \
                                  or set PEERCHANNEL_MESH or `mesh` in the configuration file, as `peerchannel init` \
                                  does";

/// The positional arguments as typed.
#[derive(Debug, Args)]
pub(crate) struct Operands {
    /// Mesh name or ticket; default: the configured mesh
    #[arg(value_name = "MESH", allow_negative_numbers = true)]
    first: Option<OsString>,
    /// The message, instead of stdin; put `--` before one that starts with a dash
    #[arg(value_name = "MESSAGE", allow_negative_numbers = true)]
    second: Option<OsString>,
    /// Send this file as one message, byte for byte; `-` is stdin
    #[arg(long, value_name = "FILE", value_parser = path())]
    file: Option<PathBuf>,
    #[arg(skip)]
    pub(super) placement: Placement,
    /// Whether the mesh is given with `-m`, which is the message in `mosquitto_pub`.
    #[arg(skip)]
    pub(super) has_short_mesh_flag: bool,
}

/// Where the first operand stands on the command line.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Placement {
    /// Before the channel option.
    #[default]
    BeforeChannel,
    /// After `--channel`.
    AfterLongFlag,
    /// After `-c`.
    AfterShortFlag,
}

/// What a command does if it is given no payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WithoutPayload {
    /// It waits for lines from the terminal.
    WaitsForTyping,
    /// Its input is a device such as `/dev/null`.
    ReadsDevice,
    /// It reads redirected input, or needs none.
    Proceeds,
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

/// What a single operand may have been meant as, contrary to the rule. Stdin can confirm the mistake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Doubt {
    /// It is taken as the mesh, although another is configured. A note has been printed.
    MayBeMessage,
    /// It is taken as the message, because it follows `-c CHANNEL`.
    MayBeMesh,
    /// There is no operand, and the value of `-m` is taken as the mesh. No note has been printed.
    MeshMayBeMessage,
}

/// The meaning of the operands.
#[derive(Debug)]
pub(crate) struct Resolved {
    /// The operand `MESH`, if it was given.
    pub(crate) mesh: Option<String>,
    pub(crate) payload: Option<Payload>,
    pub(crate) doubt: Option<Doubt>,
}

impl Operands {
    /// Returns the operand `MESH`, if it is given. `options` are those of the command line.
    pub(super) fn mesh(&self, options: &MeshOptions) -> Option<&str> {
        if self.is_message(options) {
            return None;
        }
        self.first.as_ref()?.to_str()
    }

    /// Returns whether the first operand is the message.
    fn is_message(&self, options: &MeshOptions) -> bool {
        options.mesh_name.is_some() || (self.is_single() && self.placement == Placement::AfterShortFlag)
    }

    /// Decides what each operand is. `options` are those of the command line.
    pub(crate) fn resolve(
        self,
        options: &MeshOptions,
        settings: &Settings,
        without_payload: WithoutPayload,
    ) -> Result<Resolved, Failure> {
        let complete = settings.complete(options.clone());
        let is_message = self.is_message(options);
        let doubt = match (&options.mesh_name, &self.second) {
            (Some(_), Some(_)) => {
                return Err(Failure::usage("with --mesh, give only MESSAGE; quote one of several words"));
            }
            (Some(mesh), None) if self.has_short_mesh_flag => {
                self.note_short_mesh_flag(mesh, options, settings, without_payload)
            }
            (Some(_), None) => None,
            (None, _) => {
                let configured = complete.mesh_name.as_deref().and_then(mesh_of);
                match self.check(configured.as_ref(), without_payload)? {
                    Some(note) => {
                        tell(&note);
                        self.is_single().then_some(Doubt::MayBeMessage)
                    }
                    None => is_message.then_some(Doubt::MayBeMesh),
                }
            }
        };
        let (mesh, message) = if is_message { (None, self.first) } else { (self.first, self.second) };
        let mesh = mesh.map(OsString::into_string).transpose();
        let mesh = mesh.map_err(|_| Failure::usage("the mesh name is not valid UTF-8"))?;
        if mesh.is_none() && complete.mesh_name.is_none() && complete.ticket_file.is_none() {
            return Err(Failure::usage(NO_MESH));
        }
        let payload = match (message, self.file) {
            (Some(_), Some(_)) => return Err(Failure::usage("give either MESSAGE or --file, not both")),
            (Some(message), None) => Some(Payload::Argument(message.into_encoded_bytes())),
            (None, Some(file)) if file.as_os_str() == "-" => Some(Payload::Stdin),
            (None, file) => file.map(Payload::File),
        };
        Ok(Resolved { mesh, payload, doubt })
    }

    /// Returns whether nothing but the first operand could be the payload.
    const fn is_single(&self) -> bool {
        self.second.is_none() && self.file.is_none()
    }

    /// Prints a note if the value of `-m` was probably meant as the message. Scripts rely on it being the mesh.
    fn note_short_mesh_flag(
        &self,
        mesh: &str,
        options: &MeshOptions,
        settings: &Settings,
        without_payload: WithoutPayload,
    ) -> Option<Doubt> {
        let configured = settings.complete(MeshOptions::default()).mesh_name.as_deref().and_then(mesh_of);
        let is_configured = |word: &str| configured.as_ref().is_some_and(|mesh| names(word, mesh));
        if is_configured(mesh) || mesh.parse::<Ticket>().is_ok() || self.file.is_some() {
            return None;
        }
        // A script that publishes to a second mesh has that mesh's credential.
        let is_member =
            mesh_of(mesh).is_some_and(|name| default_member_file(&name).is_ok_and(|path| path.exists()));
        let has_credential = is_member || options.has_credential() || options.has_certificate();
        let is_unlikely =
            !has_credential && (configured.is_some() || without_payload == WithoutPayload::ReadsDevice);
        let is_doubtful = match &self.first {
            Some(operand) => is_configured(&operand.to_string_lossy()),
            None => is_unlikely || without_payload == WithoutPayload::WaitsForTyping,
        };
        if !is_doubtful {
            return self.first.is_none().then_some(Doubt::MeshMayBeMessage);
        }
        tell(&format!(
            "note: -m names the mesh, not the message: to send {mesh:?}, write -c CHANNEL {0}; if it is the mesh, \
             write --mesh {0}",
            shell_word(mesh)
        ));
        None
    }

    /// Checks whether the user may have meant the first operand otherwise than the rule reads it. Returns a
    /// note if a script may rely on the rule, and fails if none can.
    fn check(
        &self,
        configured: Option<&MeshName>,
        without_payload: WithoutPayload,
    ) -> Result<Option<String>, Failure> {
        let Some(word) = self.first.as_ref().and_then(|word| word.to_str()) else { return Ok(None) };
        let is_mesh = word.parse::<Ticket>().is_ok() || configured.is_some_and(|mesh| names(word, mesh));
        if self.is_single() && self.placement == Placement::AfterShortFlag {
            // The text omits the operand, because a ticket may be a secret.
            let text = "the argument after -c CHANNEL is the message, but it names a mesh: put the mesh \
                        before -c, or give both MESH and MESSAGE";
            return if is_mesh { Err(Failure::usage(text)) } else { Ok(None) };
        }
        if is_mesh || self.file.is_some() {
            return Ok(None);
        }
        let Some(configured) = configured else {
            return Ok(None);
        };
        let message = if self.is_single() { "-c CHANNEL MESSAGE" } else { "-c CHANNEL 'THE WHOLE MESSAGE'" };
        let advice = format!(
            "write {message} to send it to {:?}, or --mesh {} if it is the mesh",
            configured.as_str(),
            shell_word(word)
        );
        let is_refused = match (self.is_single(), self.placement) {
            (true, _) => without_payload == WithoutPayload::WaitsForTyping,
            (false, Placement::BeforeChannel) => return Ok(None),
            (false, placement) => placement == Placement::AfterShortFlag,
        };
        if is_refused {
            return Err(Failure::usage(format!("{word:?} could be the mesh or the message: {advice}")));
        }
        Ok(Some(format!("note: {word:?} is taken as the mesh, not as the message: {advice}")))
    }
}

fn names(word: &str, mesh: &MeshName) -> bool {
    mesh_of(word).as_ref() == Some(mesh)
}

/// Returns a note about `--channel` if a mesh name is a WCF address with a path, as `net.p2p://kitchen/c`.
pub(crate) fn channel_hint(text: &str) -> Option<String> {
    let (_, address) = text.split_once("://").filter(|(scheme, _)| scheme.eq_ignore_ascii_case("net.p2p"))?;
    let address = address.trim_end_matches('/');
    let (mesh, channel) = address.split_once('/').filter(|(mesh, _)| !mesh.is_empty())?;
    Some(format!(
        "note: all of {address:?} is the mesh name; for a channel of {mesh:?}, write {} --channel {}",
        shell_word(mesh),
        shell_word(channel)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Cli, Command};

    /// Returns how `publish LINE` is read with the `configured` mesh: `MESH|MESSAGE`, with `!` for a note,
    /// or the error.
    fn read(configured: Option<&str>, line: &str, without_payload: WithoutPayload) -> String {
        let words: Vec<OsString> = format!("peerchannel pub {line}").split(' ').map(Into::into).collect();
        let Command::Publish(args) = Cli::from_words(&words).unwrap().command else { panic!("{line}") };
        let note = args.operands.check(configured.and_then(mesh_of).as_ref(), without_payload);
        let mark = if args.options.mesh_name.is_none() && matches!(note, Ok(Some(_))) { "!" } else { "" };
        match args.operands.resolve(&args.options, &Settings::with_mesh(configured), without_payload) {
            Ok(Resolved { mesh, payload: Some(Payload::Argument(message)), .. }) => {
                format!("{}|{}{mark}", mesh.unwrap_or_default(), String::from_utf8(message).unwrap())
            }
            Ok(Resolved { mesh, .. }) => format!("{}|{mark}", mesh.unwrap_or_default()),
            Err(failure) => failure.to_string(),
        }
    }

    #[test]
    fn released_command_lines_keep_their_meaning_with_a_configured_mesh() {
        for (line, meaning, note) in [
            ("ops hello --channel c", "ops|hello", ""),
            ("--channel c ops hello", "ops|hello", "!"),
            ("ops --channel c", "ops|", "!"),
            ("--channel=c ops", "ops|", "!"),
            ("--channel c -- -c", "-c|", "!"),
            ("--channel c --file f ops", "ops|", ""),
            ("--channel c Home", "Home|", ""),
            ("--channel c --ticket-file t", "|", ""),
        ] {
            assert_eq!(read(None, line, WithoutPayload::Proceeds), meaning, "{line}");
            assert_eq!(
                read(Some("home"), line, WithoutPayload::Proceeds),
                [meaning, note].concat(),
                "{line}"
            );
        }
    }

    #[test]
    fn single_operand_after_short_flag_is_the_message() {
        for (line, meaning) in [
            ("-c c hello", "|hello"),
            ("-cc -t 5s -3.5", "|-3.5"),
            ("-c c -- --channel", "|--channel"),
            ("-c c", "|"),
            ("home -c c", "home|"),
            ("ops -c c hello", "ops|hello"),
            ("-c c home hello", "home|hello"),
            ("-c c -f f ops", "ops|"),
            ("home --mesh ops --channel c", "|home"),
        ] {
            for without_payload in [WithoutPayload::Proceeds, WithoutPayload::WaitsForTyping] {
                assert_eq!(read(Some("home"), line, without_payload), meaning, "{line}");
            }
        }
    }

    #[test]
    fn likely_mistake_is_refused_instead_of_waiting_for_typing() {
        for (configured, line, part) in [
            (None, "-c c hello", "no mesh is named"),
            (Some("home"), "hello -c c", "could be the mesh or the message"),
            (Some("home"), "--channel c hello", "write -c CHANNEL MESSAGE to send it to \"home\""),
            (Some("home"), "-c c hello world", "'THE WHOLE MESSAGE'"),
            (Some("home"), "-c c home", "it names a mesh"),
            (None, "-m ops -c c hello world", "give only MESSAGE"),
        ] {
            let error = read(configured, line, WithoutPayload::WaitsForTyping);
            assert!(error.contains(part), "{line}: {error}");
        }
    }

    #[test]
    fn only_a_wcf_address_with_a_path_gets_the_channel_hint() {
        assert!(channel_hint("NET.P2P://kitchen/a/b/").unwrap().ends_with("write kitchen --channel a/b"));
        for name in ["net.p2p://kitchen/", "net.p2p:///c", "kitchen/c", "http://kitchen/c"] {
            assert_eq!(channel_hint(name), None, "{name}");
        }
    }
}
