//! `request` and `reply`, with real child processes.

use std::fs::{self, File};
use std::process::Command;

use super::at;
use crate::common::{ONLINE, PASSWORD, Place, Proc, Ran, peerchannel, run, run_to_timeout};

/// A mesh with one member that answers no requests.
struct Office {
    hub: Proc,
    place: Place,
}

impl Office {
    fn new() -> Self {
        let place = Place::open();
        Self { hub: place.node("hub", &[]), place }
    }

    fn command(&self, command: &str, args: &[&str]) -> Command {
        let mut command = at(&self.place, &self.hub.addr(), &[command, "m", "--channel", "c"]);
        command.args(args).current_dir(self.place.path(""));
        command
    }

    fn reply(&self, name: &str, script: &str, more: &[&str]) -> Proc {
        let (mark, mut command) = (self.hub.mark(), self.command("reply", more));
        command.args(["--name", name, "--command", script]);
        let process = Proc::start(name, command);
        self.hub.wait_from(mark, "member_up", ONLINE, |event| event["name"] == name);
        process.wait_stderr("answering requests", ONLINE);
        process
    }

    fn request(&self, args: &[&str]) -> Ran {
        run(self.command("request", &[args, &["--timeout", "45s"]].concat()), "", ONLINE)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.place.path(name)).unwrap_or_default()
    }
}

fn replied(ran: Ran) -> String {
    ran.expect(0, &[]);
    ran.stdout
}

#[test]
fn the_payload_is_data_and_the_reply_is_exact() {
    let office = Office::new();
    let mut ann = office.reply("ann", "cat", &["--count", "3"]);
    let text = "$(touch ran) `touch ran`; touch ran '\"";
    assert_eq!(replied(office.request(&[text])), text);
    assert!(!office.place.path("ran").exists());
    assert_eq!(replied(office.request(&[])), "");
    let large = run(office.command("request", &[]), &"x".repeat((1 << 20) + 1), ONLINE);
    large.expect(1, &["stdin: longer than 1048576 bytes"]);

    // Larger than a pipe, so the child's input and output must flow at the same time.
    let bytes: Vec<u8> = (0..=255).cycle().take(1 << 20).collect();
    fs::write(office.place.path("x"), &bytes).unwrap();
    let mut request = office.command("request", &["--timeout", "45s"]);
    let output = request.stdin(File::open(office.place.path("x")).unwrap()).output().unwrap();
    assert!(output.status.success() && output.stdout == bytes, "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(ann.wait_end(ONLINE).0.code(), Some(0));
    assert!(!ann.stderr().contains("warning"), "{}", ann.stderr());
}

#[test]
fn a_request_goes_to_one_member_or_to_all() {
    let office = Office::new();
    run_to_timeout(|| office.command("request", &[]), "", &["no reply within TIMEOUT", "`reply` command"]);
    let _ann = office.reply("ann", "echo A", &[]);
    let _bob = office.reply("bob", "echo B", &[]);
    let bob = office.hub.wait_from(0, "member_up", ONLINE, |event| event["name"] == "bob").event;
    assert_eq!(replied(office.request(&["--to", "ann"])), "A\n");
    assert_eq!(replied(office.request(&["--to", bob["node"].as_str().unwrap()])), "B\n");
    let all = replied(office.request(&["--all"]));
    assert!(["ann: A\nbob: B\n", "bob: B\nann: A\n"].contains(&all.as_str()), "{all}");
    run_to_timeout(|| office.command("request", &["--to", "zoe"]), "", &["\"zoe\" is not in the mesh"]);

    let _twin = office.reply("bob", "exit 3", &[]);
    office.request(&["--to", "bob"]).expect(1, &["2 members are called \"bob\""]);
    let some = office.request(&["--all", "--raw"]);
    some.expect(1, &["2 of 3 members replied", "bob: the command failed"]);
    assert!(["A\nB\n", "B\nA\n"].contains(&some.stdout.as_str()), "{some:?}");
}

#[test]
fn a_failure_of_the_command_reaches_the_requester_and_is_not_retried() {
    let office = Office::new();
    let script = "read -r what; echo $what >> runs; echo partial; echo private >&2
        case $what in fail) exit 3;; flood) yes;; hang) sleep 600;; esac";
    let ann = office.reply("ann", script, &["--timeout", "3s"]);
    for (payload, why) in
        [("fail", "exit status: 3"), ("flood", "more than 1048576 bytes"), ("hang", "timed out after 3s")]
    {
        let ran = office.request(&[payload]);
        ran.expect(1, &["ann: the command", why]);
        assert!(ran.stdout.is_empty() && !ran.stderr.contains("private"), "{ran:?}");
    }
    assert_eq!(replied(office.request(&["fine"])), "partial\n");
    assert_eq!(office.read("runs"), "fail\nflood\nhang\nfine\n");
    ann.wait_stderr("private", ONLINE);
}

#[test]
fn no_more_commands_run_at_once_than_allowed() {
    let office = Office::new();
    let _ann = office.reply("ann", "mkdir lock && sleep 0.5 && rmdir lock && cat", &["--concurrency", "1"]);
    // Bob's first command ends only after his second has started.
    let _bob = office.reply("bob", "touch $(cat); until [ -e x -a -e y ]; do sleep 0.1; done", &[]);
    std::thread::scope(|scope| {
        for (to, payload, reply) in
            [("ann", "1", "1"), ("ann", "2", "2"), ("ann", "3", "3"), ("bob", "x", ""), ("bob", "y", "")]
        {
            let request = office.command("request", &[payload, "--to", to, "--timeout", "45s"]);
            scope.spawn(move || assert_eq!(replied(run(request, "", ONLINE)), reply));
        }
    });
}

#[cfg(target_os = "linux")]
#[test]
fn no_descendant_outlives_its_request() {
    use crate::common::eventually;
    let office = Office::new();
    for end in ["requester", "TERM", "KILL"] {
        let replier = office.reply(end, &format!("sleep 600 & echo $! > {end}; wait"), &[]);
        let mut requester =
            Proc::start("request", office.command("request", &["x", "--to", end, "--timeout", "300s"]));
        eventually("the command runs", ONLINE, || office.read(end).ends_with('\n'));
        let stat = format!("/proc/{}/stat", office.read(end).trim());
        let is_running = || fs::read_to_string(&stat).is_ok_and(|stat| !stat.contains(") Z "));
        assert!(is_running());
        match end {
            "requester" => requester.terminate(),
            signal => replier.signal(signal),
        }
        eventually("the grandchild is killed", ONLINE, || !is_running());
        if end == "TERM" {
            assert_eq!(requester.wait_end(ONLINE).0.code(), Some(1));
        }
    }
}

#[test]
fn the_command_does_not_inherit_the_password() {
    let place = Place::new();
    let address = place.reserve_address();
    let mut reply =
        peerchannel(["reply", "m", "--channel", "c", "--command", "env", "--password-env", "SECRET"]);
    reply.args(["--listen", &address]).env("PEERCHANNEL_RESOLVER", "none").env("KEPT", "yes");
    reply.env("SECRET", PASSWORD).env("COPY", PASSWORD).env("PEERCHANNEL_PASSWORD", "another");
    let _reply = Proc::start("reply", reply);
    let request = at(&place, &address, &["request", "m", "--channel", "c", "--timeout", "45s"]);
    let environment = replied(run(request, "", ONLINE));
    assert!(environment.contains("KEPT=yes") && !environment.contains(PASSWORD));
    let own = environment.lines().filter_map(|line| line.strip_prefix("PEERCHANNEL_")?.split('=').next());
    assert_eq!(own.collect::<Vec<_>>(), ["REQUEST_FROM"]);
}

#[cfg(target_os = "linux")]
#[test]
fn request_and_reply_started_together_meet_on_the_lan_with_default_options() {
    use crate::common::{cable::Cable, skip};
    let cable = match Cable::new() {
        Ok(cable) => cable,
        Err(why) => {
            return skip("request_and_reply_started_together_meet_on_the_lan_with_default_options", &why);
        }
    };
    let place = Place::new();
    let command = |end, args: &[&str]| {
        let mut command = cable.command(end, args);
        command.args(["--channel", "c"]).arg(place.credential());
        command
    };
    for end in [0, 1] {
        let mut reply =
            Proc::start("reply", command(0, &["reply", "m", "--command", "tr a-z A-Z", "--count", "1"]));
        assert_eq!(replied(run(command(end, &["request", "m", "hello"]), "", ONLINE)), "HELLO");
        assert_eq!(reply.wait_end(ONLINE).0.code(), Some(0));
    }
}
