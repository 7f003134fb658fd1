//! The options of `send-file` and `receive-files`.

use std::ffi::OsString;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use clap::Args;

use super::duration::{parse_duration, parse_size};
use super::mesh::MeshOptions;
use crate::failure::Failure;

/// Arguments of `send-file`.
#[derive(Debug, Args)]
#[command(after_help = "\
Members that run `receive-files` fetch from this node and from each other. Exits when --count members
have everything and no download is in progress. Members whose --max-size is smaller do not answer.

Modification times are kept, and permissions within the receiver's umask. A symbolic link named as FILE
is followed. Inside a folder, relative links that stay inside it are kept; other links and special files
are skipped with a warning.

The first argument is the MESH. To send to the configured mesh, begin it with ./, ../ or /.
With --mesh, --ticket-file or --invite, no MESH is needed.

With --invite, the two sides share a temporary mesh. The printed command works for --count receivers, while
this one runs and for at most a day. Between different networks, it needs a directory in --resolver or in the
configuration.

Examples:
  peerchannel send-file --invite photos
  peerchannel send-file ./*.jpg          (with a configured mesh and credential)
  peerchannel send-file kitchen film.mp4 --password-file kitchen.pass
  peerchannel send-file --ticket-file kitchen.ticket photos/ notes.txt
  peerchannel send-file ops release.tar --count 20 --timeout 10m --password-env OPS_PASSWORD")]
#[command(override_usage = "peerchannel send-file [OPTIONS] [MESH] <FILE>...")]
pub(crate) struct SendFileArgs {
    /// Mesh name or ticket; default: the configured mesh
    #[arg(value_name = "MESH")]
    first: Option<OsString>,
    /// The files and folders to send
    #[arg(value_name = "FILE")]
    rest: Vec<PathBuf>,
    /// Send to somebody outside any mesh: print a single-use command that receives the files
    #[arg(long, conflicts_with_all = ["to", "mesh_name", "ticket_file", "credential", "ca", "cert", "key"])]
    pub(crate) invite: bool,
    /// Send only to this member, by name or node id
    #[arg(long, value_name = "MEMBER", conflicts_with = "count")]
    pub(crate) to: Option<String>,
    /// Wait until N members have everything
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) count: u64,
    /// Exit with status 1 if not done within this time
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) timeout: Option<Duration>,
    /// The channel where files are offered
    #[arg(long, value_name = "C", default_value = "files")]
    pub(crate) channel: String,
    #[command(flatten)]
    pub(crate) options: MeshOptions,
}

impl SendFileArgs {
    /// Returns the first operand if it is the mesh whatever is configured: that is, unless it is written as
    /// a path or an option names the mesh.
    pub(crate) fn mesh(&self) -> Option<&str> {
        let first = self.first.as_ref()?.to_str()?;
        let is_name = matches!(Path::new(first).components().next(), Some(Component::Normal(_)) | None);
        let is_named_otherwise =
            self.invite || self.options.mesh_name.is_some() || self.options.ticket_file.is_some();
        (is_name && !is_named_otherwise).then_some(first)
    }

    /// Splits the operands into the mesh and the files. With `--mesh` all are files, and with `--ticket-file`
    /// a single one is. Otherwise `is_mesh` decides whether the first one is the mesh.
    ///
    /// This is done by hand, because clap's `allow_missing_positional` would reject options between the
    /// operands.
    pub(crate) fn operands(
        &self,
        is_mesh: impl FnOnce(&str) -> Result<bool, Failure>,
    ) -> Result<(Option<String>, Vec<PathBuf>), Failure> {
        let no_file = || Failure::usage("name the file to send");
        let first = self.first.as_ref().ok_or_else(no_file)?;
        let is_file = self.invite
            || self.options.mesh_name.is_some()
            || (self.options.ticket_file.is_some() && self.rest.is_empty());
        let mesh = match first.to_str() {
            Some(mesh) if !is_file => is_mesh(mesh)?.then_some(mesh),
            _ => None,
        };
        if let Some(mesh) = mesh
            && self.rest.is_empty()
        {
            if !Path::new(mesh).exists() {
                return Err(no_file());
            }
            return Err(Failure::usage(format!(
                "name the file to send after the mesh: {mesh:?} is taken as the mesh; to send it to a configured mesh, \
                 begin it with ./, and to send it to anybody else, add --invite"
            )));
        }
        let file = mesh.is_none().then(|| PathBuf::from(first));
        Ok((mesh.map(str::to_owned), file.into_iter().chain(self.rest.iter().cloned()).collect()))
    }
}

/// Arguments of `receive-files`.
#[derive(Debug, Args)]
#[command(after_help = "\
Prints the path of each file or folder when it is complete and verified. Resumes interrupted downloads
and serves its pieces to others. A name in use gets a number, and folders are never merged. A folder
briefly needs twice its size on disk. Without --count, it exits 1 if a download failed or is incomplete.

With --replace, each name holds the version that was sent last, by the senders' clocks. Any member can
then overwrite any file in DIR whose name does not begin with a dot, and any folder that was received.

Examples:
  peerchannel receive-files kitchen --dir downloads --password-file kitchen.pass
  peerchannel receive-files ops --dir config --replace --password-env OPS_PASSWORD
  peerchannel receive-files ops --dir . --count 1 --timeout 10m --password-env OPS_PASSWORD")]
pub(crate) struct ReceiveFilesArgs {
    /// Mesh name or ticket; default: the configured mesh
    pub(crate) mesh: Option<String>,
    /// The destination folder; created if missing
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// Replace a file or folder atomically with its newest version
    #[arg(long)]
    pub(crate) replace: bool,
    /// Exit after N files or folders; exit 1 if interrupted before
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) count: Option<u64>,
    /// Exit after this time; with status 1 if --count was not reached
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) timeout: Option<Duration>,
    /// Decline files and folders larger than this, such as 500MB or 2GB
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub(crate) max_size: Option<u64>,
    /// The channel where files are offered
    #[arg(long, value_name = "C", default_value = "files")]
    pub(crate) channel: String,
    #[command(flatten)]
    pub(crate) options: MeshOptions,
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use crate::args::{Cli, Command};

    #[test]
    fn send_file_accepts_options_in_any_position() {
        let parse = |line: &str| {
            let cli = Cli::try_parse_from(format!("peerchannel send-file {line}").split(' '))?;
            let Command::SendFile(args) = cli.command else { panic!("another command") };
            Ok::<_, clap::Error>(args.operands(|first| Ok(first == "m")).unwrap())
        };
        for line in ["--open m f", "m --open f", "m --count 2 f", "m f --open", "m --ticket-file t f"] {
            assert_eq!(parse(line).unwrap(), (Some("m".into()), vec!["f".into()]), "{line}");
        }
        for line in ["--ticket-file t f", "f --ticket-file t"] {
            assert_eq!(parse(line).unwrap(), (None, vec!["f".into()]), "{line}");
        }
        for line in ["m f g --open", "m f --open g", "m f g --ticket-file t"] {
            assert_eq!(parse(line).unwrap(), (Some("m".into()), vec!["f".into(), "g".into()]), "{line}");
        }
        assert_eq!(parse("--ticket-file t f g").unwrap(), (None, vec!["f".into(), "g".into()]));
        assert_eq!(parse("./m --open").unwrap(), (None, vec!["./m".into()]));
        assert_eq!(parse("--mesh x m f").unwrap(), (None, vec!["m".into(), "f".into()]));
    }
}
