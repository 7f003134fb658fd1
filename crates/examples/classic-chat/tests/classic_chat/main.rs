//! Runs the ported chat as real processes, and checks that the migration guide shows its source.
#![allow(clippy::unwrap_used, clippy::unwrap_in_result, clippy::panic)]

mod services;

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use peerchannel::Mesh;

const PASSWORD: &str = "violet anchor tundra pickle orbit lamp";

/// Timeout for every wait: five times the longest documented duration of any step.
const TIMEOUT: Duration = Duration::from_secs(50);

/// A running chat process with piped stdin and stdout.
struct ChatProcess {
    process: Child,
    stdin: Option<ChildStdin>,
    stdout: Receiver<String>,
}

impl ChatProcess {
    fn start(name: &str, hosts: &std::path::Path) -> Self {
        let mut process = Command::new(env!("CARGO_BIN_EXE_classic-chat"))
            .envs([("NAME", name), ("PASSWORD", PASSWORD), ("LISTEN", "127.0.0.1:0")])
            .env("HOSTS", hosts)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (sender, stdout) = channel();
        let output = BufReader::new(process.stdout.take().unwrap());
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Self { stdin: process.stdin.take(), process, stdout }
    }

    fn send_line(&mut self, line: &str) {
        writeln!(self.stdin.as_mut().unwrap(), "{line}").unwrap();
    }

    /// Waits for `expected` on stdout, skipping other lines.
    fn expect_line(&self, expected: &str) {
        let mut seen = Vec::new();
        while let Ok(line) = self.stdout.recv_timeout(TIMEOUT) {
            if line == expected {
                return;
            }
            seen.push(line);
        }
        panic!("{expected:?} was not printed, got {seen:?}");
    }

    /// Closes stdin, as Ctrl-D does, and waits for a successful exit.
    fn finish(&mut self) {
        self.stdin = None;
        assert!(self.process.wait().unwrap().success());
    }
}

impl Drop for ChatProcess {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_processes_join_chat_and_leave() {
    // The seed node that the hosts file lists.
    let host = Mesh::join("chatmesh").password(PASSWORD).listen("127.0.0.1:0".parse().unwrap());
    let host = host.resolver("static:127.0.0.1:9").await.unwrap();
    let hosts = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("hosts");
    std::fs::write(&hosts, host.local_address().to_string()).unwrap();

    let mut ann = ChatProcess::start("ann", &hosts);
    tokio::time::timeout(TIMEOUT, host.wait_online()).await.expect("ann did not join").unwrap();
    let mut bob = ChatProcess::start("bob", &hosts);
    ann.expect_line("[bob joined]");
    ann.send_line("hello bob");
    bob.expect_line("[ann] hello bob");
    bob.send_line("hello ann");
    ann.expect_line("[bob] hello ann");
    bob.finish();
    ann.expect_line("[bob left]");
    ann.finish();
}

/// Returns `file` without its leading module doc.
fn code(file: &str) -> &str {
    file.split_once("\n\n").filter(|(head, _)| head.starts_with("//!")).map_or(file, |(_, code)| code)
}

#[test]
fn guide_shows_this_program_in_under_sixty_lines() {
    let guide = include_str!("../../../../../docs/reference/wcf.md");
    let parts = [
        ("protobuf", include_str!("../../chat.proto")),
        ("rust", include_str!("../../build.rs")),
        ("rust", include_str!("../../src/main.rs")),
    ];
    let mut lines = 0;
    for (language, file) in parts {
        let code = code(file);
        assert!(guide.contains(&format!("```{language}\n{code}```")), "copy this into the guide:\n{code}");
        lines += code.lines().filter(|line| !line.trim().is_empty()).count();
    }
    assert!(lines < 60, "{lines} lines");
    assert!(guide.contains(&format!("{lines} lines")), "the guide does not state {lines} lines");
}
