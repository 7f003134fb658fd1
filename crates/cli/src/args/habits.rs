//! Advice for command lines that are written for another tool, such as `mosquitto_pub` or `nats`.
//!
//! It applies only to lines that the parser has rejected, so no valid line changes its meaning.

use clap::error::{ContextKind, ErrorKind};
use peerchannel::Ticket;
use peerchannel::channel::{ChannelName, Channels, PatternHint};

use crate::printable::shell_word;

/// Other tools' commands, and what to use here.
const COMMANDS: [(&[&str], &str); 8] = [
    (&["ls", "list", "topics", "subjects", "stream"], "`peerchannel channels` lists the channels"),
    (&["join", "login", "connect", "setup", "context"], "`peerchannel init` creates or joins a mesh"),
    (
        &["server", "serve", "broker", "start", "daemon"],
        "a mesh needs no server; `peerchannel init --archive` runs a service that keeps its history",
    ),
    (
        &["send"],
        "`peerchannel pub -c CHANNEL MESSAGE` sends a message, and `peerchannel send-file --invite FILE` a file",
    ),
    (
        &["receive", "recv", "listen", "tail", "watch"],
        "`peerchannel sub -c CHANNEL` prints messages, and `peerchannel receive-files --dir DIR` receives files",
    ),
    (&["history", "log", "logs"], "`peerchannel sub -c CHANNEL --history 10` prints earlier messages"),
    (
        &["kv", "get", "put", "set"],
        "`peerchannel pub -c CHANNEL --keyed KEY VALUE` sets a value, and `peerchannel sub -c CHANNEL --latest` prints them",
    ),
    (&["peers", "who", "nodes"], "`peerchannel members` lists the members"),
];

const NO_BROKER: &str = "there is no broker to name: members find each other on a LAN, and elsewhere through \
                         --resolver HOST:PORT of a member";
const NO_USERS: &str =
    "a mesh has one credential instead of users: `peerchannel init`, or --password-file FILE";
const RETAIN: &str = "for a retained value, publish with --keyed KEY, and subscribe with --latest";

/// Other tools' options, and what to use here.
const OPTIONS: [(&[&str], &str); 11] = [
    (
        &["--topic", "--subject"],
        "a topic is a channel here: use -c CHANNEL, or --match PATTERN to subscribe with wildcards",
    ),
    (
        &["--message", "--payload", "--data", "--body"],
        "the message is an argument, as in `peerchannel pub -c chat hello`",
    ),
    (&["--host", "--server", "--broker", "--url", "--port", "--peer", "--connect"], NO_BROKER),
    (&["-u", "--user", "--username", "--pw", "--token", "--creds"], NO_USERS),
    (&["--retain", "--retained-only", "--last-per-subject"], RETAIN),
    (
        &["-q", "--qos"],
        "there are no QoS levels: messages arrive once and in order; --stored 1 waits for an archive",
    ),
    (
        &["-v", "--verbose", "-d", "--debug"],
        "--log debug prints details, and --json every field of a message",
    ),
    (
        &["--last", "--tail", "--all", "--from-beginning"],
        "`subscribe` starts with earlier messages with --history N or --since WHEN",
    ),
    (&["--follow"], "`subscribe` keeps running unless --until-caught-up or --count ends it"),
    (
        &["--queue", "--group", "--durable"],
        "`consume` shares messages in a group, and `subscribe --cursor FILE` resumes",
    ),
    (&["--retention", "--max-age", "--age"], "--keep '#,age=30d' sets how long an archive keeps messages"),
];

/// Returns advice for a rejected command line. `words` omit the program's name.
pub(super) fn advice(words: &[String], error: &clap::Error) -> Option<String> {
    let context = |kind| error.get(kind).map(ToString::to_string);
    if error.kind() == ErrorKind::InvalidSubcommand {
        return look_up(&COMMANDS, &context(ContextKind::InvalidSubcommand)?);
    }
    let (command, rest) = words.split_first()?;
    let command = match command.as_str() {
        "publish" => "pub",
        "subscribe" => "sub",
        other => other,
    };
    let has =
        |flags: &[&str]| rest.iter().any(|word| flags.contains(&word.split('=').next().unwrap_or(word)));
    let is_pub_or_sub = matches!(command, "pub" | "sub");
    let has_channel = has(&["-c", "--channel", "--match"]);
    if is_pub_or_sub
        && !has_channel
        && let Some(advice) = from_mosquitto(command, rest)
    {
        return Some(advice);
    }
    match error.kind() {
        ErrorKind::DisplayHelp if is_pub_or_sub && has_channel && value_of(rest, &["-h"]).is_some() => {
            Some(format!("-h prints the help; {NO_BROKER}"))
        }
        ErrorKind::UnknownArgument => {
            let argument = context(ContextKind::InvalidArg)?;
            if argument.starts_with('-') {
                look_up(&OPTIONS, &argument).or_else(|| from_nats(command, rest).filter(|_| !has_channel))
            } else {
                from_nats(command, rest).filter(|_| !has_channel).or_else(|| surplus_operand(command, rest))
            }
        }
        ErrorKind::InvalidValue if command == "pub" && has(&["-r"]) && value_of(rest, &["-r"]).is_none() => {
            Some(RETAIN.to_owned())
        }
        ErrorKind::MissingRequiredArgument if !has_channel => from_nats(command, rest),
        _ => None,
    }
}

/// Returns the usual reason for one operand too many.
fn surplus_operand(command: &str, words: &[String]) -> Option<String> {
    let advice = match command {
        "init" if words.iter().any(|word| word == "--invite") => "give --invite before each machine's name",
        "init" => "a mesh has one name, such as my-home; quote one that has spaces",
        "pub" | "request" => "put a message of several words in quotes",
        "sub" | "consume" => {
            "give -c before each channel, and quote a pattern so that the shell leaves it alone"
        }
        "receive-files" => "--dir DIR names the folder for the files",
        _ => return None,
    };
    Some(advice.to_owned())
}

fn look_up(table: &[(&[&str], &str)], word: &str) -> Option<String> {
    table.iter().find(|(words, _)| words.contains(&word)).map(|(_, advice)| (*advice).to_owned())
}

/// Returns the word after one of `flags`, unless it is another option.
fn value_of<'a>(words: &'a [String], flags: &[&str]) -> Option<&'a str> {
    let pair = words.windows(2).find(|pair| flags.contains(&pair[0].as_str()))?;
    let is_option = pair[1].starts_with('-') && pair[1].parse::<f64>().is_err();
    (!is_option).then_some(&pair[1])
}

/// Translates the arguments of `mosquitto_pub` or `mosquitto_sub`, if they have a topic.
fn from_mosquitto(command: &str, words: &[String]) -> Option<String> {
    // `-t 5s` is a timeout.
    let topic = value_of(words, &["-t", "--topic"]).filter(|topic| super::parse_duration(topic).is_err())?;
    let mut line = format!("peerchannel {command} {}", selection(command, topic));
    if command == "pub" && words.iter().any(|word| word == "-r" || word == "--retain") {
        line += " --keyed retained";
    }
    if let Some(count) = value_of(words, &["-C"]) {
        line += &format!(" --count {}", shell_word(count));
    }
    if let Some(file) = value_of(words, &["-f", "--file"]) {
        line += &format!(" --file {}", shell_word(file));
    }
    if let Some(message) = value_of(words, &["-m", "--message"]) {
        line += &format!(" {}", shell_word(message));
    }
    let mut advice = format!("these are Mosquitto's options; here, with a configured mesh, write:\n  {line}");
    if value_of(words, &["-h", "--host"]).is_some() {
        advice += &format!("\n{NO_BROKER}");
    }
    Some(advice)
}

/// Translates `COMMAND SUBJECT [MESSAGE]`, as `nats` takes it.
fn from_nats(command: &str, words: &[String]) -> Option<String> {
    let operands: Vec<_> = words.iter().take_while(|word| !word.starts_with('-')).collect();
    let (subject, message) = match (command, &operands[..]) {
        ("pub" | "sub" | "request" | "reply" | "consume", [subject]) => (subject, String::new()),
        ("pub" | "request", [subject, message]) => (subject, format!(" {}", shell_word(message))),
        ("reply", [subject, message]) => {
            (subject, format!(" --command {}", shell_word(format!("printf %s {}", shell_word(message)))))
        }
        _ => return None,
    };
    // A ticket may be a secret.
    if subject.parse::<Ticket>().is_ok() {
        return None;
    }
    Some(format!(
        "the first argument is the mesh; if {subject:?} is the channel, write:\n  peerchannel {command} {}{message}",
        selection(command, subject)
    ))
}

/// Returns the option that selects a topic or subject.
fn selection(command: &str, topic: &str) -> String {
    let hint = ChannelName::new(topic).ok().and_then(|name| PatternHint::of(&Channels::One(name)));
    match hint.as_ref().and_then(PatternHint::suggestion) {
        Some(pattern) if matches!(command, "sub" | "consume") => {
            format!("--match {}", shell_word(pattern.as_str()))
        }
        _ => format!("-c {}", shell_word(topic)),
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;
    use crate::args::Cli;

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        Cli::from_words(&shlex::split(line).unwrap().into_iter().map(OsString::from).collect::<Vec<_>>())
    }

    fn advice_for(line: &str) -> Option<String> {
        advice(&shlex::split(line)?, &parse(&format!("peerchannel {line}")).err()?)
    }

    #[test]
    fn lines_of_mosquitto_and_nats_are_translated_to_valid_ones() {
        for (line, expected) in [
            ("pub -t a/b -m 'two words'", "pub -c a/b 'two words'"),
            ("pub -h localhost -p 1883 -t a -m -3.5 -r -q 1", "pub -c a --keyed retained -3.5"),
            ("publish --topic a -f data", "pub -c a --file data"),
            ("sub -v -t 'sensors/#' -C 1", "sub --match 'sensors/#' --count 1"),
            ("pub orders.new hello", "pub -c orders.new hello"),
            ("sub orders", "sub -c orders"),
            ("request help please", "request -c help please"),
            ("reply help ok", "reply -c help --command 'printf %s ok'"),
        ] {
            let advice = advice_for(line).unwrap_or_else(|| panic!("{line}"));
            let suggested = advice.lines().nth(1).unwrap().trim();
            assert_eq!(suggested, format!("peerchannel {expected}"));
            parse(suggested).unwrap();
        }
    }

    #[test]
    fn commands_and_options_of_other_tools_get_advice() {
        for (line, part) in [
            ("topics", "channels"),
            ("pub -c a hello --retain", "--keyed"),
            ("pub -c a hello -r", "--keyed"),
            ("sub -c a --server=nats://h", "--resolver"),
            ("pub -h broker -c a hello", "-h prints the help"),
            ("pub -c a hello there world", "in quotes"),
            ("init home --invite kitchen garage", "--invite before each"),
            ("init my home", "one name"),
            ("receive-files --dir . m Downloads", "--dir DIR"),
        ] {
            assert!(advice_for(line).is_some_and(|advice| advice.contains(part)), "{line}");
        }
    }

    #[test]
    fn requests_for_help_and_ordinary_errors_get_no_advice() {
        for line in ["pub -h", "pub -c a -h", "sub -t 5s", "members --frob", "frob"] {
            assert_eq!(advice_for(line), None, "{line}");
        }
    }
}
