//! The conventions that all commands share: short flags, and which options the short help (`-h`) lists.
//!
//! They are applied to the finished definition, so that an option has the same short flag in every command.

use clap::{Arg, Command};

/// The short flag of each common option.
const SHORT_FLAGS: [(&str, char); 19] = [
    ("all", 'a'),
    ("channel", 'c'),
    ("command", 'x'),
    ("concurrency", 'P'),
    ("count", 'C'),
    ("dir", 'd'),
    ("file", 'f'),
    ("group", 'g'),
    ("header", 'H'),
    ("identity", 'i'),
    ("json", 'j'),
    ("listen", 'l'),
    ("mesh", 'm'),
    ("name", 'n'),
    ("out", 'o'),
    ("password-file", 'p'),
    ("resolver", 'r'),
    ("store", 's'),
    ("timeout", 't'),
];

/// The shared options without a short flag that `-h` lists. Only `--help` lists the others.
const COMMON: [&str; 4] = ["ask-password", "config", "open", "ticket-file"];

/// The shared options that `archive` lists as its own.
const OF_ARCHIVE: [&str; 2] = ["store", "keep"];

/// Applies the conventions to a command and its subcommands.
pub(super) fn command(command: Command) -> Command {
    let name = command.get_name().to_owned();
    let is_own = |long: &str| match name.as_str() {
        "archive" | "init" => OF_ARCHIVE.contains(&long),
        "mqtt" => long.starts_with("mqtt-") || ["mosquitto-conf", "store"].contains(&long),
        _ => false,
    };
    let adopt = |option: Arg| match option.get_long() {
        Some(long) if is_own(long) => option.help_heading(None),
        _ => option,
    };
    command.mut_args(adopt).mut_args(argument).mut_subcommands(self::command)
}

/// Applies the conventions to an option or operand.
pub(super) fn argument(argument: Arg) -> Arg {
    let Some(long) = argument.get_long() else {
        return if argument.get_id() == "mesh" { argument.conflicts_with("mesh_name") } else { argument };
    };
    if let Some((_, short)) = SHORT_FLAGS.iter().find(|(name, _)| *name == long) {
        return argument.short(*short);
    }
    // A command's own options have no heading.
    let is_rare = argument.get_help_heading().is_some() && !COMMON.contains(&long);
    match argument.get_help().filter(|_| is_rare).cloned() {
        // Man pages describe an option that `-h` hides only if it has a long help.
        Some(help) => argument.long_help(help).hide_short_help(true),
        None => argument,
    }
}
