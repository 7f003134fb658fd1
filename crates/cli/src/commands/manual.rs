//! `completions` and `man`: shell completions and man pages, generated from the command line's definition.

// Windows has further options.
#[cfg(test)]
#[cfg(unix)]
mod reference;

use std::path::Path;
use std::{fs, io};

use clap::{Command, CommandFactory as _};
use clap_complete::Shell;
use clap_mangen::Man;

use crate::args::Cli;
use crate::failure::Failure;
use crate::output::write_all;

/// Prints the completion script for a shell.
pub(super) fn completions(shell: Shell) -> Result<(), Failure> {
    // The generator panics if it cannot write, so it does not get stdout.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "peerchannel", &mut script);
    write_all(&script)
}

/// Writes one page per command into a folder.
pub(super) fn man(folder: &Path) -> Result<(), Failure> {
    let mut command = Cli::command().disable_help_subcommand(true);
    command.build();
    fs::create_dir_all(folder)
        .and_then(|()| write_pages(&command, folder))
        .map_err(|error| Failure::runtime(format!("--dir {}: cannot write to it: {error}", folder.display())))
}

fn write_pages(command: &Command, folder: &Path) -> io::Result<()> {
    let man = Man::new(command.clone()).source(concat!("peerchannel ", env!("CARGO_PKG_VERSION")));
    let mut rendered = Vec::new();
    man.render(&mut rendered)?;
    // No hyphenation or justification: both garble options.
    let mut page = ".nr HY 0\n.ds AD l\n".to_owned();
    for line in String::from_utf8_lossy(&rendered).lines() {
        page += &match line {
            ".SH EXTRA" => ".SH NOTES\n".to_owned(),
            // The `AD` string above has no effect before groff 1.23.
            _ if line.starts_with(".TH ") => format!("{line}\n.ad l\n"),
            // Indented lines are examples, which must stay on one line to be copied.
            _ if line.starts_with("  ") => format!(".nf\n{line}\n.fi\n"),
            _ => format!("{line}\n"),
        };
    }
    fs::write(folder.join(man.get_filename()), page)?;
    command.get_subcommands().try_for_each(|subcommand| write_pages(subcommand, folder))
}
