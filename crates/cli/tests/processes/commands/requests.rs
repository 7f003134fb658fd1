//! End-to-end tests of the `request` and `reply` commands.

use std::fs::{self, File};
use std::process::Command;

use serde_json::{Value, json};

use super::at;
use crate::common::{ONLINE, PASSWORD, Place, Proc, Ran, peerchannel, run, run_to_timeout};

/// A mesh with one member that answers no requests.
struct RequestMesh {
    hub: Proc,
    place: Place,
}

impl RequestMesh {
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
fn request_payload_is_echoed_unchanged_and_never_evaluated_by_a_shell() {
    let mesh = RequestMesh::new();
    let mut ann = mesh.reply("ann", "cat", &["--count", "3"]);
    let text = "$(touch ran) `touch ran`; touch ran '\"";
    assert_eq!(replied(mesh.request(&[text])), text);
    assert!(!mesh.place.path("ran").exists());
    assert_eq!(replied(mesh.request(&[])), "");
    let large = run(mesh.command("request", &[]), &"x".repeat((1 << 20) + 1), ONLINE);
    large.expect(1, &["stdin: longer than 1048576 bytes"]);

    // Larger than a pipe, so the child's input and output must flow at the same time.
    let bytes: Vec<u8> = (0..=255).cycle().take(1 << 20).collect();
    fs::write(mesh.place.path("x"), &bytes).unwrap();
    let mut request = mesh.command("request", &["--timeout", "45s"]);
    let output = request.stdin(File::open(mesh.place.path("x")).unwrap()).output().unwrap();
    assert!(output.status.success() && output.stdout == bytes, "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(ann.wait_end(ONLINE).0.code(), Some(0));
    assert!(!ann.stderr().contains("warning"), "{}", ann.stderr());
}

#[test]
fn request_can_be_sent_to_one_member_or_to_all() {
    let mesh = RequestMesh::new();
    run_to_timeout(|| mesh.command("request", &[]), "", &["no reply within TIMEOUT", "`reply` command"]);
    let _ann = mesh.reply("ann", "echo A", &[]);
    let _bob = mesh.reply("bob", "echo B", &[]);
    let bob = mesh.hub.wait_from(0, "member_up", ONLINE, |event| event["name"] == "bob").event;
    assert_eq!(replied(mesh.request(&["--to", "ann"])), "A\n");
    assert_eq!(replied(mesh.request(&["--to", bob["node"].as_str().unwrap()])), "B\n");
    let all = replied(mesh.request(&["--all"]));
    assert!(["ann: A\nbob: B\n", "bob: B\nann: A\n"].contains(&all.as_str()), "{all}");
    run_to_timeout(|| mesh.command("request", &["--to", "zoe"]), "", &["\"zoe\" is not in the mesh"]);

    let _twin = mesh.reply("bob", "exit 3", &[]);
    mesh.request(&["--to", "bob"]).expect(1, &["2 members are called \"bob\""]);
    let some = mesh.request(&["--all", "--raw"]);
    some.expect(1, &["2 of 3 members replied", "bob: the command failed"]);
    assert!(["A\nB\n", "B\nA\n"].contains(&some.stdout.as_str()), "{some:?}");
}

#[test]
fn command_failure_reaches_requester_without_retry() {
    let mesh = RequestMesh::new();
    let script = "read -r what; echo $what >> runs; echo partial; echo private >&2
        case $what in fail) exit 3;; flood) yes;; hang) sleep 600;; esac";
    let ann = mesh.reply("ann", script, &["--timeout", "3s"]);
    for (payload, why) in
        [("fail", "exit status: 3"), ("flood", "more than 1048576 bytes"), ("hang", "timed out after 3s")]
    {
        let ran = mesh.request(&[payload]);
        ran.expect(1, &["ann: the command", why]);
        assert!(ran.stdout.is_empty() && !ran.stderr.contains("private"), "{ran:?}");
    }
    assert_eq!(replied(mesh.request(&["fine"])), "partial\n");
    assert_eq!(mesh.read("runs"), "fail\nflood\nhang\nfine\n");
    ann.wait_stderr("private", ONLINE);
}

#[test]
fn request_whose_command_ends_with_its_worker_goes_to_another() {
    let mesh = RequestMesh::new();
    let script = "if mkdir first; then kill -TERM $PPID $$; fi; cat";
    let _workers = ["ann", "bob"].map(|name| mesh.reply(name, script, &[]));
    assert_eq!(replied(mesh.request(&["tea"])), "tea");
}

#[test]
fn reply_command_respects_its_concurrency_limit() {
    let mesh = RequestMesh::new();
    let _ann = mesh.reply("ann", "mkdir lock && sleep 0.5 && rmdir lock && cat", &["--concurrency", "1"]);
    // Bob's first command ends only after his second has started.
    let _bob = mesh.reply("bob", "touch $(cat); until [ -e x -a -e y ]; do sleep 0.1; done", &[]);
    std::thread::scope(|scope| {
        for (to, payload, reply) in
            [("ann", "1", "1"), ("ann", "2", "2"), ("ann", "3", "3"), ("bob", "x", ""), ("bob", "y", "")]
        {
            let request = mesh.command("request", &[payload, "--to", to, "--timeout", "45s"]);
            scope.spawn(move || assert_eq!(replied(run(request, "", ONLINE)), reply));
        }
    });
}

#[test]
fn slow_or_failing_request_runs_on_one_worker() {
    let mesh = RequestMesh::new();
    let script = "read -r job; echo $job >> runs; case $job in slow) sleep 6;; bad) exit 3;; esac";
    let _workers = ["ann", "bob", "cem"].map(|name| mesh.reply(name, script, &[]));
    run(mesh.command("request", &["slow", "--timeout", "20s"]), "", ONLINE).expect(0, &[]);
    mesh.request(&["bad"]).expect(1, &["exit status: 3"]);
    assert_eq!(mesh.read("runs"), "slow\nbad\n");
}

#[test]
fn lines_run_concurrently_and_are_reported_in_input_order() {
    let mesh = RequestMesh::new();
    // The first job ends only after the last has run, so all others must go to the second worker.
    let script = "read -r job; touch $job; case $job in bad) exit 3;;
        first) until [ -e last ]; do sleep 0.1; done;; esac; printf $job";
    let _workers = ["ann", "bob"].map(|name| mesh.reply(name, script, &["--concurrency", "1"]));
    let jobs = |more: &[&str], input: &str| {
        run(
            mesh.command("request", &[&["--lines", "-P", "2", "--timeout", "45s"], more].concat()),
            input,
            ONLINE,
        )
    };
    let ran = jobs(&[], "first\na\nbad\nb\nlast\n");
    ran.expect(1, &["line 3: no reply", "exit status: 3", "1 of 5 jobs failed"]);
    assert_eq!(ran.stdout, "first\na\nb\nlast\n");

    let ran = jobs(&["--json"], &format!("a\nbad\n{}\n", "x".repeat((1 << 20) + 1)));
    let events: Vec<Value> = ran.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let column = |field: &str| Value::from_iter(events.iter().map(|event| event[field].clone()));
    assert_eq!(column("event"), json!(["job_done", "job_failed", "job_failed"]));
    assert_eq!(column("line"), json!([1, 2, 3]));
    assert_eq!(column("payload"), json!(["a", null, null]));
    assert_eq!(column("reason"), json!([null, "failed", "too_large"]));
    assert_eq!(column("may_have_arrived"), json!([null, true, false]));

    fs::write(mesh.place.path("jobs"), "a\nb").unwrap();
    assert_eq!(replied(jobs(&["--file", "jobs"], "")), "a\nb\n");
    jobs(&["message"], "").expect(2, &["leave MESSAGE out"]);
    mesh.request(&["--json"]).expect(2, &["--lines"]);
}

#[test]
fn timeout_errors_name_the_cause_and_the_option() {
    let mesh = RequestMesh::new();
    let _ann = mesh.reply("ann", "sleep 600", &["--concurrency", "1", "--timeout", "600s"]);
    let reasons = [
        "ann: no answer yet; it may have handled the request; try a longer --timeout",
        "all workers are busy; the request was not handled; try a longer --timeout",
    ];
    run_to_timeout(|| mesh.command("request", &["--lines"]), &"job\n".repeat(8), &reasons);
}

#[test]
fn reply_rejects_a_timeout_of_zero() {
    let mesh = RequestMesh::new();
    let reply = mesh.command("reply", &["--command", "cat", "--timeout", "0"]);
    run(reply, "", ONLINE).expect(2, &["--timeout", "above 0s"]);
}

#[cfg(unix)]
#[test]
fn first_signal_finishes_running_requests_and_takes_no_more() {
    let mesh = RequestMesh::new();
    let script = "echo started >&2; until [ -e proceed ]; do sleep 0.05; done; echo ann";
    let mut ann = mesh.reply("ann", script, &["--timeout", "600s"]);
    std::thread::scope(|scope| {
        let request = mesh.command("request", &["--no-failover", "--timeout", "300s"]);
        let running = scope.spawn(|| run(request, "", ONLINE * 3));
        ann.wait_stderr("started", ONLINE);
        ann.terminate();
        ann.wait_stderr("waiting for 1 running request", ONLINE);
        run_to_timeout(|| mesh.command("request", &[]), "", &["`reply` command"]);
        fs::write(mesh.place.path("proceed"), "").unwrap();
        assert_eq!(replied(running.join().unwrap()), "ann\n");
    });
    assert_eq!(ann.wait_end(ONLINE).0.code(), Some(0));

    let mut idle = mesh.reply("idle", "cat", &[]);
    idle.terminate();
    assert_eq!(idle.wait_end(ONLINE).0.code(), Some(0));
    assert!(!idle.stderr().contains("waiting"), "{}", idle.stderr());
}

/// Sends the two signals that make `reply` kill its one running command.
#[cfg(unix)]
fn terminate_twice(replier: &Proc) {
    replier.terminate();
    replier.wait_stderr("waiting for 1 running request", ONLINE);
    replier.terminate();
}

#[cfg(unix)]
#[test]
fn request_fails_over_from_a_lost_worker_unless_forbidden() {
    use crate::common::eventually;
    let cases: [(_, &[&str], _); 3] = [("TERM", &[], 0), ("STOP", &[], 0), ("TERM", &["--no-failover"], 1)];
    for (signal, flags, status) in cases {
        let mesh = RequestMesh::new();
        let ann = mesh.reply("ann", "echo ann >> runs; sleep 60", &[]);
        let mut requester =
            Proc::start("request", mesh.command("request", &[&["x", "--timeout", "45s"], flags].concat()));
        eventually("the command runs", ONLINE, || mesh.read("runs") == "ann\n");
        let _bob = mesh.reply("bob", "echo bob >> runs", &[]);
        match signal {
            "TERM" => terminate_twice(&ann),
            signal => ann.signal(signal),
        }
        assert_eq!(requester.wait_end(ONLINE).0.code(), Some(status), "{}", requester.stderr());
        assert_eq!(mesh.read("runs"), if status == 0 { "ann\nbob\n" } else { "ann\n" });
        if signal == "STOP" {
            ann.signal("CONT");
        }
    }
}

#[cfg(target_os = "linux")]
#[test]
fn child_processes_are_killed_with_their_request() {
    use crate::common::eventually;
    let mesh = RequestMesh::new();
    for end in ["requester", "TERM", "KILL"] {
        let replier = mesh.reply(end, &format!("sleep 600 & echo $! > {end}; wait"), &[]);
        let mut requester =
            Proc::start("request", mesh.command("request", &["x", "--to", end, "--timeout", "300s"]));
        eventually("the command runs", ONLINE, || mesh.read(end).ends_with('\n'));
        let stat = format!("/proc/{}/stat", mesh.read(end).trim());
        let is_running = || fs::read_to_string(&stat).is_ok_and(|stat| !stat.contains(") Z "));
        assert!(is_running());
        match end {
            "requester" => requester.terminate(),
            "TERM" => terminate_twice(&replier),
            signal => replier.signal(signal),
        }
        eventually("the grandchild is killed", ONLINE, || !is_running());
        if end == "TERM" {
            assert_eq!(requester.wait_end(ONLINE).0.code(), Some(1));
        }
    }
}

#[test]
fn reply_command_does_not_inherit_password() {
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
    let mut own: Vec<_> = own.collect();
    own.sort_unstable();
    assert_eq!(own, ["MESH", "NO_CONFIG", "REQUEST_FROM"]);
}

#[cfg(target_os = "linux")]
#[test]
fn request_discovers_responder_on_lan_by_default() {
    use crate::common::{cable::Cable, skip};
    let cable = match Cable::new() {
        Ok(cable) => cable,
        Err(why) => {
            return skip("request_discovers_responder_on_lan_by_default", &why);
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
