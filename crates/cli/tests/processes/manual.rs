//! Tests that run the shell examples of the README and of the guides as written.
//!
//! All examples of one document run in one shell, in an empty folder and a network namespace, with the built
//! binary as `peerchannel`. [`page`] describes how examples are extracted.

mod page;
mod shell;

use std::time::Duration;

use self::page::Example;
use self::shell::{Machines, Shell};
use crate::common::{ONLINE, PASSWORD, skip};

/// Time limit for one code block. The demo takes longest.
const BLOCK: Duration = Duration::from_secs(30);

#[test]
fn readme_examples_work() {
    check("readme_examples_work", include_str!("../../../../README.md"));
}

#[test]
fn getting_started_examples_work() {
    check("getting_started_examples_work", include_str!("../../../../docs/start/getting-started.md"));
}

#[test]
fn chat_guide_works() {
    check("chat_guide_works", include_str!("../../../../docs/guides/chat.md"));
}

#[test]
fn sensors_guide_works() {
    check("sensors_guide_works", include_str!("../../../../docs/guides/sensors.md"));
}

#[test]
fn latest_values_guide_works() {
    check("latest_values_guide_works", include_str!("../../../../docs/guides/latest-values.md"));
}

#[test]
fn requests_guide_works() {
    check("requests_guide_works", include_str!("../../../../docs/guides/requests.md"));
}

#[test]
fn jobs_guide_works() {
    check("jobs_guide_works", include_str!("../../../../docs/guides/jobs.md"));
}

#[test]
fn files_guide_works() {
    check("files_guide_works", include_str!("../../../../docs/guides/files.md"));
}

#[test]
fn access_guide_works() {
    check("access_guide_works", include_str!("../../../../docs/guides/access.md"));
}

#[test]
fn mosquitto_guide_works() {
    if std::process::Command::new("mosquitto_pub").arg("--help").output().is_err() {
        return skip("mosquitto_guide_works", "mosquitto_pub is missing");
    }
    check("mosquitto_guide_works", include_str!("../../../../docs/guides/replace-mosquitto.md"));
}

#[test]
fn permissions_examples_work() {
    check("permissions_examples_work", include_str!("../../../../docs/reference/permissions.md"));
}

#[test]
fn sealed_channels_examples_work() {
    check("sealed_channels_examples_work", include_str!("../../../../docs/reference/sealed-channels.md"));
}

#[test]
fn broken_example_is_detected() {
    let machines = match Machines::new() {
        Ok(machines) => machines,
        Err(why) => return skip("broken_example_is_detected", &why),
    };
    let failure = |page: &str| run(&machines, page, Duration::ZERO).unwrap_err();
    for block in [
        "peerchannel no-such-command\necho done",
        "peerchannel no-such-command | cat",
        "peerchannel no-such-command &\njob=$!\nwait $job",
    ] {
        let failure = failure(&format!("```sh\n{block}\n```"));
        assert!(failure.starts_with("this block failed"), "{failure}");
    }
    let earlier_output = "```sh\necho tea\n```\nThis prints `tea`:\n\n```sh\necho coffee\n```";
    assert!(failure(earlier_output).contains("did not print \"tea\""));
}

fn check(test: &str, page: &str) {
    // A page that cannot be parsed must fail even on machines without namespaces.
    assert!(!page::examples(page).unwrap().is_empty(), "the page has no shell examples");
    match Machines::new() {
        Ok(machines) => run(&machines, page, ONLINE).unwrap_or_else(|failure| panic!("{failure}")),
        Err(why) => skip(test, &why),
    }
}

fn run(machines: &Machines, page: &str, output_delay: Duration) -> Result<(), String> {
    let mut shell = machines.shell();
    for Example { commands, output, terminals } in page::examples(page)? {
        let start = shell.output().len();
        let chats = if terminals {
            chat(machines, &commands)?
        } else {
            shell.run(&commands.join("\n"), BLOCK)?;
            Vec::new()
        };
        for text in output {
            // A background job may print after its block has ended.
            let printed = || shell.output()[start..].contains(&text) || chats.iter().any(|c| c.shows(&text));
            if !shell::wait(output_delay, printed) {
                return Err(format!("{commands:?} did not print {text:?}\n{}", shell.transcript()));
            }
        }
        chats.into_iter().try_for_each(|chat| chat.finish("/quit"))?;
    }
    shell.finish("exit")
}

/// Starts each chat on its own terminal, and checks that each receives the others' messages.
fn chat(machines: &Machines, commands: &[String]) -> Result<Vec<Shell>, String> {
    let mut chats = Vec::new();
    for (index, command) in commands.iter().enumerate() {
        let mut chat = machines.terminal(index, command);
        if command.contains("--ask-password") {
            chat.expect("Password for", ONLINE)?;
            chat.enter(PASSWORD);
        }
        chats.push(chat);
    }
    // A chat redraws only the cells that changed, so each message is one letter, repeated.
    let message = |index: usize| char::from(b'A' + u8::try_from(index).unwrap()).to_string().repeat(24);
    for (index, chat) in chats.iter_mut().enumerate() {
        chat.expect("/help", ONLINE)?;
        chat.enter(&message(index));
    }
    for (listener, chat) in chats.iter().enumerate() {
        for speaker in (0..chats.len()).filter(|speaker| *speaker != listener) {
            chat.expect(&message(speaker)[..8], ONLINE)?;
        }
    }
    Ok(chats)
}
