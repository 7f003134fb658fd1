//! The options of `send-file` and `receive-files`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::{MeshOptions, parse_duration, parse_size};

/// `send-file`.
#[derive(Debug, Args)]
#[command(after_help = "\
Whoever runs `receive-files` fetches it, from this node and from each other. Ends when as many members
as --count have it and nobody is still fetching. Members that do not run `receive-files`, or whose
--max-size is smaller, do not answer.

  peerchannel send-file kitchen film.mp4 --password-file kitchen.pass
  peerchannel send-file ops release.tar --count 20 --timeout 10m --password-env OPS_PASSWORD")]
#[command(override_usage = "peerchannel send-file [OPTIONS] [MESH] <FILE>")]
pub(crate) struct SendFileArgs {
    /// The mesh's name, or a ticket; may be left out with --ticket-file
    #[arg(value_name = "MESH", required_unless_present = "ticket_file")]
    first: Option<OsString>,
    /// The file
    #[arg(value_name = "FILE", required_unless_present = "ticket_file")]
    second: Option<PathBuf>,
    /// Only to this member: its name, or its node id
    #[arg(long, value_name = "MEMBER", conflicts_with = "count")]
    pub(crate) to: Option<String>,
    /// Wait until so many members have it
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) count: u64,
    /// Give up after this time (1)
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) timeout: Option<Duration>,
    /// The channel where files are offered
    #[arg(long, value_name = "C", default_value = "files")]
    pub(crate) channel: String,
    #[command(flatten)]
    pub(crate) options: MeshOptions,
}

impl SendFileArgs {
    /// The mesh and the file. clap's `allow_missing_positional` would reject options between the two.
    pub(crate) fn operands(&self) -> Result<(Option<String>, PathBuf), &'static str> {
        let first = self.first.as_ref().ok_or("name the file to send")?;
        let Some(file) = &self.second else { return Ok((None, PathBuf::from(first))) };
        let mesh = first.to_str().ok_or("the mesh's name is not valid UTF-8")?;
        Ok((Some(mesh.to_owned()), file.clone()))
    }
}

/// `receive-files`.
#[derive(Debug, Args)]
#[command(after_help = "\
Prints the path of each file when it is complete and verified. Goes on where an earlier run stopped,
overwrites nothing, and passes on to others what it has. Without --count, it exits 1 if a download
failed or is incomplete.

  peerchannel receive-files kitchen --dir downloads --password-file kitchen.pass
  peerchannel receive-files ops --dir . --count 1 --timeout 10m --password-env OPS_PASSWORD")]
pub(crate) struct ReceiveFilesArgs {
    /// The mesh's name, or a ticket; may be left out with --ticket-file
    #[arg(required_unless_present = "ticket_file")]
    pub(crate) mesh: Option<String>,
    /// The folder to put them into, which must exist
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// Stop after N files; interrupted before, it fails (1)
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) count: Option<u64>,
    /// Stop after this time: with --count unreached that is a failure (1)
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) timeout: Option<Duration>,
    /// Take no larger files: 500MB, 2GB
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
    fn send_file_takes_options_before_between_and_after_its_operands() {
        let parse = |line: &str| {
            let cli = Cli::try_parse_from(format!("peerchannel send-file {line}").split(' '))?;
            let Command::SendFile(args) = cli.command else { panic!("another command") };
            Ok::<_, clap::Error>(args.operands().unwrap())
        };
        for line in ["--open m f", "m --open f", "m --count 2 f", "m f --open", "m --ticket-file t f"] {
            assert_eq!(parse(line).unwrap(), (Some("m".into()), "f".into()), "{line}");
        }
        for line in ["--ticket-file t f", "f --ticket-file t"] {
            assert_eq!(parse(line).unwrap(), (None, "f".into()), "{line}");
        }
        assert!(parse("m --open").unwrap_err().to_string().contains("<FILE>"));
    }
}
