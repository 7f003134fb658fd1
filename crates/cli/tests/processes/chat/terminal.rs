//! A test helper that runs a command on a pseudo-terminal of 80 columns, using the `script` program of
//! util-linux.

use std::io::Read as _;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use crate::common::{self, ONLINE, Proc};

pub(crate) struct Terminal {
    pub(crate) process: Proc,
    seen: Arc<Mutex<String>>,
    reader: JoinHandle<()>,
}

impl Terminal {
    /// Runs `command` on a terminal, or skips the test and returns `None` if `script` is missing.
    pub(crate) fn run(command: &Command) -> Option<Self> {
        if !Command::new("script").arg("--version").output().is_ok_and(|ran| ran.status.success()) {
            common::skip("the chat on a terminal", "there is no `script`, which gives it a terminal");
            return None;
        }
        let words = std::iter::once(command.get_program()).chain(command.get_args());
        let line = shlex::try_join(words.map(|word| word.to_str().unwrap())).unwrap();
        let mut script = Command::new("script");
        script.args(["-qefc", &format!("stty rows 24 cols 80; exec {line}"), "/dev/null"]);
        script.env("SHELL", "/bin/sh").env("TERM", "xterm").envs(common::ISOLATED);
        let mut process = Proc::start_unread("the terminal", script);
        let (mut drawn, seen) = (process.take_stdout(), Arc::<Mutex<String>>::default());
        let kept = seen.clone();
        let reader = std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(count @ 1..) = drawn.read(&mut bytes) {
                kept.lock().unwrap().push_str(&String::from_utf8_lossy(&bytes[..count]));
            }
        });
        Some(Self { process, seen, reader })
    }

    pub(crate) fn wait(&self, text: &str) {
        common::eventually(text, ONLINE, || self.seen.lock().unwrap().contains(text));
    }

    pub(crate) fn text(&self) -> String {
        self.seen.lock().unwrap().clone()
    }

    /// Types `/quit`, and returns all that was written to the terminal.
    pub(super) fn quit(mut self) -> String {
        self.process.send_line("/quit\r");
        assert_eq!(self.process.wait_end(ONLINE).0.code(), Some(0));
        self.reader.join().unwrap();
        self.seen.lock().unwrap().clone()
    }
}
