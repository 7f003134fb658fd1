//! Tests that load the generated completion scripts in real shells, and render the man pages with `man`.

use std::process::Command;

use crate::common::{ONLINE, Place, peerchannel, run, skip};

fn is_installed(program: &str) -> bool {
    let found = Command::new(program).arg("--version").output().is_ok();
    if !found {
        skip("completions and man pages", &format!("no `{program}`"));
    }
    found
}

/// Runs a shell with the completion script as `./script`, and returns its output.
fn in_shell(shell: &str, args: &[&str]) -> String {
    let place = Place::open();
    let generated = run(peerchannel(["completions", shell]), "", ONLINE);
    generated.expect(0, &[]);
    place.secret("script", &generated.stdout);
    let mut command = Command::new(shell);
    command.args(args).current_dir(place.path("")).env("HOME", place.path(""));
    let ran = run(command, "", ONLINE);
    ran.expect(0, &[]);
    ran.stdout
}

#[test]
fn bash_completes_commands_and_options() {
    if !is_installed("bash") {
        return;
    }
    let script = r#"source ./script
        complete_line() {
            COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1))
            _peerchannel peerchannel "${COMP_WORDS[COMP_CWORD]}" "${COMP_WORDS[COMP_CWORD-1]}"
            echo "${COMPREPLY[*]}"
        }
        complete_line peerchannel requ
        complete_line peerchannel sub m --ra
        complete_line peerchannel send-file --time
        complete_line peerchannel cert iss"#;
    assert_eq!(in_shell("bash", &["-c", script]), "request\n--raw\n--timeout\nissue\n");
}

#[test]
fn fish_completes_options() {
    if is_installed("fish") {
        let offered = in_shell("fish", &["-c", "source ./script; complete -C 'peerchannel sub m --ra'"]);
        assert!(offered.starts_with("--raw\t"), "{offered}");
    }
}

#[test]
fn zsh_completes_options() {
    if !is_installed("zsh") {
        return;
    }
    // Completion needs the line editor, which needs a terminal.
    let script = r#"zmodload zsh/zpty
        zpty shell zsh -f -i
        zpty -w shell 'autoload compinit; compinit -u -D; source ./script; peerchannel() { echo "$@" > line; exit }'
        zpty -w shell $'peerchannel sub m --ra\t'
        zpty -r shell > /dev/null
        cat line"#;
    assert_eq!(in_shell("zsh", &["-f", "-c", script]), "sub m --raw\n");
}

#[test]
fn man_finds_and_renders_the_pages() {
    let place = Place::open();
    let mut generate = peerchannel(["man", "--dir"]);
    generate.arg(place.path("share/man1"));
    run(generate, "", ONLINE).expect(0, &[]);
    let mut blocked = peerchannel(["man", "--dir"]);
    blocked.arg(place.secret("file", ""));
    run(blocked, "", ONLINE).expect(1, &["--dir", "cannot write"]);
    if !is_installed("man") {
        return;
    }
    for (page, part) in [
        ("peerchannel", "peerchannel-reply(1)"),
        ("peerchannel-subscribe", "--delimiter"),
        ("peerchannel-reply", "reply ops --channel shout --command 'tr a-z A-Z' --password-file ops.pass"),
        ("peerchannel-cert-issue", "peerchannel cert issue"),
    ] {
        let mut man = Command::new("man");
        man.arg(page).env("MANPATH", place.path("share")).env("MANWIDTH", "60").env("LC_ALL", "C");
        let ran = run(man, "", ONLINE);
        ran.expect(0, &[]);
        assert!(ran.stdout.contains(part) && ran.stderr.is_empty(), "{page}: {ran:?}");
    }
}
