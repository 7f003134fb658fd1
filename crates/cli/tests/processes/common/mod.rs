//! A test harness that starts `peerchannel` processes, reads their output and always kills them.
//!
//! Each function that waits takes a `promised` argument, the time within which the operation should finish.
//! The wait times out after five times that duration. `cargo xtask test --timings` checks the measured times.
//! A panic or a logged error on a process's stderr always fails the test. A test that fails prints the last
//! events of each process that was still running.

#[cfg(target_os = "linux")]
pub(crate) mod cable;
#[cfg(target_os = "linux")]
pub(crate) mod namespaces;
#[cfg(unix)]
pub(crate) mod postgres;
pub(crate) mod relay;

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::port::ReservedPort;

/// A password of six words, as the documentation recommends.
pub(crate) const PASSWORD: &str = "violet anchor tundra pickle orbit lamp";

/// A wait fails as hung after this multiple of its expected (`promised`) duration.
const HANG_FACTOR: u32 = 5;

/// Number of events, and of lines of stderr, that a failed test prints for each process.
const PRINTED_MAX: usize = 60;

/// Time limit for a node to join the mesh, including password key derivation. It is generous because many
/// debug-build processes share a small machine.
pub(crate) const ONLINE: Duration = Duration::from_secs(10);

/// Variables that keep a process, and its children, away from the user's configuration file, cache and state.
pub(crate) const ISOLATED: [(&str, &str); 3] =
    [("PEERCHANNEL_NO_CONFIG", "1"), ("XDG_RUNTIME_DIR", "/dev/null"), ("XDG_STATE_HOME", "/dev/null")];

/// One test's folder, mesh credential and ports.
pub(crate) struct Place {
    folder: TempDir,
    credential: OsString,
    // Nodes keep dialing dead peers, so another test must not reuse these ports.
    ports: Mutex<Vec<ReservedPort>>,
}

impl Place {
    /// Creates the environment for a mesh whose password is in the file `password`.
    pub(crate) fn new() -> Self {
        let mut place = Self::open();
        place.credential = "--password-file=".into();
        place.credential.push(place.secret("password", PASSWORD));
        place
    }

    /// Creates the test environment for an open mesh. Processes start faster in an open mesh, because they
    /// derive no key from a password.
    pub(crate) fn open() -> Self {
        Self { folder: tempfile::tempdir().unwrap(), credential: "--open".into(), ports: Mutex::default() }
    }

    /// Returns the command-line option that supplies the mesh's credential.
    pub(crate) fn credential(&self) -> &OsStr {
        &self.credential
    }

    /// Reserves a loopback address for this test until `self` is dropped.
    pub(crate) fn reserve_address(&self) -> String {
        let port = ReservedPort::new();
        let address = port.address().to_string();
        self.ports.lock().unwrap().push(port);
        address
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Writes a file that only its owner can read.
    pub(crate) fn secret(&self, name: &str, content: &str) -> PathBuf {
        let path = self.path(name);
        fs::write(&path, content).unwrap();
        #[cfg(unix)]
        {
            use std::os::unix::fs::PermissionsExt as _;
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        }
        path
    }

    /// Starts a node of the mesh `m` on loopback, with the addresses in `at` as seeds.
    pub(crate) fn node(&self, name: &str, at: &[&str]) -> Proc {
        self.node_with(name, at, &[])
    }

    /// Starts a node like `node`, with the additional options in `more`.
    pub(crate) fn node_with(&self, name: &str, at: &[&str], more: &[&str]) -> Proc {
        // The first node has no seed.
        let resolver = if at.is_empty() { "none".into() } else { format!("static:{}", at.join(",")) };
        let mut args = vec!["--resolver", &resolver];
        args.extend(more);
        self.node_at(name, &args)
    }

    /// Starts a node of the mesh `m` on loopback, with its resolver options in `more`.
    pub(crate) fn node_at(&self, name: &str, more: &[&str]) -> Proc {
        self.node_of(Path::new(env!("CARGO_BIN_EXE_peerchannel")), name, more)
    }

    /// Starts a node like `node_at`, from the given binary.
    pub(crate) fn node_of(&self, binary: &Path, name: &str, more: &[&str]) -> Proc {
        let mut command = command_of(binary, ["node", "m", "--json", "--name", name]);
        command.arg(self.credential());
        if !more.contains(&"--listen") {
            command.args(["--listen", &self.reserve_address()]);
        }
        command.args(more);
        Proc::start(name, command)
    }
}

/// Builds a `peerchannel` command without inherited `PEERCHANNEL_` variables or a default configuration.
pub(crate) fn peerchannel<A: AsRef<OsStr>>(args: impl IntoIterator<Item = A>) -> Command {
    command_of(Path::new(env!("CARGO_BIN_EXE_peerchannel")), args)
}

/// Builds a command for `binary` without inherited `PEERCHANNEL_` variables or a default configuration.
pub(crate) fn command_of<A: AsRef<OsStr>>(binary: &Path, args: impl IntoIterator<Item = A>) -> Command {
    let mut command = Command::new(binary);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("PEERCHANNEL_") {
            command.env_remove(name);
        }
    }
    command.envs(ISOLATED).args(args);
    command
}

/// Runs a command to completion.
pub(crate) fn run(mut command: Command, stdin: &str, promised: Duration) -> Ran {
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    let text = stdin.to_owned();
    // A process that fails early does not read all of its stdin.
    let writer = std::thread::spawn(move || drop(input.write_all(text.as_bytes())));
    let stdout = collect(child.stdout.take().unwrap());
    let stderr = collect(child.stderr.take().unwrap());
    let started = Instant::now();
    let status = loop {
        if let Some(status) = child.try_wait().unwrap() {
            break status;
        }
        if started.elapsed() > promised * HANG_FACTOR {
            let _ = child.kill();
            panic!("{command:?} did not end: {}", stderr.join().unwrap());
        }
        std::thread::sleep(Duration::from_millis(5));
    };
    let took = started.elapsed();
    writer.join().unwrap();
    let ran = Ran { status, stdout: stdout.join().unwrap(), stderr: stderr.join().unwrap(), took };
    assert_no_panic_or_error("a process", &ran.stderr);
    ran
}

/// Runs a command that is expected to fail at its `--timeout`, and asserts that its stderr contains all
/// `reasons`. `TIMEOUT` in a reason stands for the timeout's value.
///
/// The timeout also covers startup and joining, whose duration depends on the machine. This function
/// therefore starts with a short timeout, and doubles it until the command reports the reasons.
pub(crate) fn run_to_timeout(command: impl Fn() -> Command, stdin: &str, reasons: &[&str]) {
    for seconds in (0..=5).map(|doublings| 1 << doublings) {
        let (mut command, timeout) = (command(), format!("{seconds}s"));
        command.args(["--timeout", &timeout]);
        let ran = run(command, stdin, ONLINE + Duration::from_secs(seconds));
        ran.expect(1, &[]);
        let reasons: Vec<_> = reasons.iter().map(|reason| reason.replace("TIMEOUT", &timeout)).collect();
        if reasons.iter().all(|reason| ran.stderr.contains(reason)) {
            return;
        }
        assert!(seconds < 32, "{reasons:?} is missing in: {}", ran.stderr);
    }
}

fn collect(mut source: impl std::io::Read + Send + 'static) -> JoinHandle<String> {
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        source.read_to_end(&mut bytes).unwrap();
        String::from_utf8_lossy(&bytes).into_owned()
    })
}

/// The result of a finished command.
#[derive(Debug)]
pub(crate) struct Ran {
    pub(crate) status: ExitStatus,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
    pub(crate) took: Duration,
}

impl Ran {
    /// Asserts that the exit status is `code` and that stderr contains all the given strings.
    pub(crate) fn expect(&self, code: i32, stderr: &[&str]) {
        assert_eq!(self.status.code(), Some(code), "{self:?}");
        for part in stderr {
            assert!(self.stderr.contains(part), "{part:?} is missing in: {}", self.stderr);
        }
    }
}

/// Asserts that `stderr` contains no panic and no logged error.
fn assert_no_panic_or_error(label: &str, stderr: &str) {
    assert!(!stderr.contains("panicked"), "{label} panicked:\n{stderr}");
    assert!(!stderr.lines().any(|line| line.contains(" ERROR ")), "{label} logged an error:\n{stderr}");
}

/// A JSON event and the time at which it was read.
#[derive(Debug, Clone)]
pub(crate) struct Seen {
    pub(crate) at: Instant,
    pub(crate) event: Value,
}

#[derive(Default)]
struct Log {
    events: Mutex<Vec<Seen>>,
    more: Condvar,
}

/// A process that writes JSON lines.
pub(crate) struct Proc {
    label: String,
    child: Child,
    stdin: Option<ChildStdin>,
    log: Arc<Log>,
    readers: Vec<JoinHandle<()>>,
    stderr: Arc<Mutex<String>>,
    // Whether stdout is plain text instead of JSON.
    text: bool,
    pub(crate) started: Instant,
    ended: bool,
}

impl Proc {
    /// Starts a process that writes JSON lines to stdout.
    pub(crate) fn start(label: &str, command: Command) -> Self {
        let mut process = Self::start_unread(label, command);
        process.read();
        process
    }

    /// Starts a process without reading its stdout yet.
    pub(crate) fn start_unread(label: &str, mut command: Command) -> Self {
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let stderr = Arc::<Mutex<String>>::default();
        let (errors, kept) = (child.stderr.take().unwrap(), stderr.clone());
        let reader = std::thread::spawn(move || {
            for line in BufReader::new(errors).split(b'\n') {
                let line = String::from_utf8_lossy(&line.unwrap()).into_owned();
                kept.lock().unwrap().push_str(&(line + "\n"));
            }
        });
        Self {
            label: label.into(),
            stdin: child.stdin.take(),
            child,
            log: Arc::default(),
            readers: vec![reader],
            stderr,
            text: false,
            started: Instant::now(),
            ended: false,
        }
    }

    /// Starts reading stdout in a background thread.
    pub(crate) fn read(&mut self) {
        let (stdout, log) = (self.child.stdout.take().unwrap(), self.log.clone());
        self.readers.push(std::thread::spawn(move || {
            for line in BufReader::new(stdout).lines() {
                let Ok(line) = line else { return };
                let event = serde_json::from_str(&line)
                    .unwrap_or_else(|_| json!({ "event": "NOT JSON", "line": line }));
                log.events.lock().unwrap().push(Seen { at: Instant::now(), event });
                log.more.notify_all();
            }
        }));
    }

    /// Takes stdout, for a test that reads more output than fits in memory.
    pub(crate) fn take_stdout(&mut self) -> ChildStdout {
        self.child.stdout.take().unwrap()
    }

    /// Closes stdout, as `head` does after its last line.
    pub(crate) fn close_stdout(&mut self) {
        drop(self.child.stdout.take());
    }

    /// Allows lines on stdout that are not JSON.
    pub(crate) fn expect_text(&mut self) {
        self.text = true;
    }

    /// Writes a JSON command to stdin.
    pub(crate) fn send(&mut self, command: &Value) {
        self.send_line(&command.to_string());
    }

    /// Writes an arbitrary line to stdin.
    pub(crate) fn send_line(&mut self, line: &str) {
        let stdin = self.stdin.as_mut().unwrap();
        stdin.write_all(format!("{line}\n").as_bytes()).unwrap();
        stdin.flush().unwrap();
    }

    /// Takes stdin, for use by a writer thread.
    pub(crate) fn take_stdin(&mut self) -> ChildStdin {
        self.stdin.take().unwrap()
    }

    /// Returns all events so far.
    pub(crate) fn events(&self) -> Vec<Seen> {
        self.log.events.lock().unwrap().clone()
    }

    /// Returns the current event count, to pass to `wait_from`.
    pub(crate) fn mark(&self) -> usize {
        self.log.events.lock().unwrap().len()
    }

    /// Returns all events of type `kind` so far.
    pub(crate) fn all(&self, kind: &str) -> Vec<Value> {
        self.events().into_iter().filter(|seen| seen.event["event"] == kind).map(|seen| seen.event).collect()
    }

    /// Waits for the first event of type `kind`.
    pub(crate) fn wait(&self, kind: &str, promised: Duration) -> Seen {
        self.wait_from(0, kind, promised, |_| true)
    }

    /// Waits for the first event of type `kind`, at index `mark` or later, that satisfies `holds`.
    pub(crate) fn wait_from(
        &self,
        mark: usize,
        kind: &str,
        promised: Duration,
        holds: impl Fn(&Value) -> bool,
    ) -> Seen {
        self.wait_until(&format!("`{kind}`"), promised, |events| {
            let fits = |seen: &&Seen| seen.event["event"] == kind && holds(&seen.event);
            events.get(mark..)?.iter().find(fits).cloned()
        })
    }

    /// Waits until `enough` returns `Some` for the events so far.
    pub(crate) fn wait_until<T>(
        &self,
        what: &str,
        promised: Duration,
        enough: impl Fn(&[Seen]) -> Option<T>,
    ) -> T {
        let deadline = Instant::now() + promised * HANG_FACTOR;
        let mut events = self.log.events.lock().unwrap();
        loop {
            if let Some(found) = enough(&events) {
                return found;
            }
            let now = Instant::now();
            if now >= deadline {
                let tail: Vec<String> = events.iter().rev().take(12).map(|s| shortened(&s.event)).collect();
                drop(events);
                let stderr = self.stderr.lock().unwrap().clone();
                panic!(
                    "{} waited in vain for {what}; it said last (latest first):\n  {}\nstderr:\n{stderr}",
                    self.label,
                    tail.join("\n  ")
                );
            }
            events = self.log.more.wait_timeout(events, deadline - now).unwrap().0;
        }
    }

    /// Waits until the node listens, and returns its address.
    pub(crate) fn addr(&self) -> String {
        self.wait("listening", ONLINE).event["addr"].as_str().unwrap().to_owned()
    }

    /// Waits until the node listens, and returns its node id.
    pub(crate) fn id(&self) -> String {
        self.wait("listening", ONLINE).event["node"].as_str().unwrap().to_owned()
    }

    /// Sends `stats` and returns the reply.
    pub(crate) fn stats(&mut self) -> Value {
        let mark = self.mark();
        self.send(&json!({ "cmd": "stats" }));
        self.wait_from(mark, "stats", ONLINE, |_| true).event
    }

    /// Waits until the node has exactly `count` neighbors.
    pub(crate) fn wait_neighbors(&mut self, count: u64, promised: Duration) {
        let deadline = Instant::now() + promised * HANG_FACTOR;
        loop {
            let stats = self.stats();
            if stats["neighbors"] == count {
                return;
            }
            assert!(
                Instant::now() < deadline,
                "{} has {} neighbors, not {count}",
                self.label,
                stats["neighbors"]
            );
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Kills the process, to simulate a crash or power loss.
    pub(crate) fn crash(mut self) {
        self.child.kill().unwrap();
        self.finish();
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends SIGTERM.
    #[cfg(unix)]
    pub(crate) fn terminate(&self) {
        self.signal("TERM");
    }

    /// Sends a signal. After `STOP`, it waits until the process has stopped, which takes a while on a busy machine.
    #[cfg(unix)]
    pub(crate) fn signal(&self, name: &str) {
        let status =
            Command::new("kill").args([&format!("-{name}"), &self.child.id().to_string()]).status().unwrap();
        assert!(status.success());
        if name == "STOP" {
            let path = format!("/proc/{}/status", self.child.id());
            let is_running = || fs::read_to_string(&path).is_ok_and(|status| !status.contains("T (stopped)"));
            eventually("the process stops", ONLINE, || !is_running());
        }
    }

    /// Returns the CPU time used so far, or `None` without `/proc`.
    pub(crate) fn cpu(&self) -> Option<Duration> {
        // After the parenthesized name, utime and stime are the 12th and 13th fields, in ticks of 10 ms.
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.child.id())).ok()?;
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let ticks = fields.get(11)?.parse::<u64>().ok()? + fields.get(12)?.parse::<u64>().ok()?;
        Some(Duration::from_millis(ticks * 10))
    }

    /// Returns the peak resident memory in bytes, or `None` without `/proc` or after exit.
    pub(crate) fn memory_max(&self) -> Option<u64> {
        self.memory("VmHWM:")
    }

    /// Returns the resident heap and stack memory in bytes, which excludes the executable's pages. `None`
    /// without `/proc` or after exit.
    pub(crate) fn data_memory(&self) -> Option<u64> {
        self.memory("RssAnon:")
    }

    fn memory(&self, field: &str) -> Option<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).ok()?;
        let line = status.lines().find_map(|line| line.strip_prefix(field))?;
        Some(line.trim().trim_end_matches(" kB").parse::<u64>().ok()? * 1024)
    }

    /// Sends `members` and returns the member list.
    pub(crate) fn members(&mut self) -> Vec<Value> {
        let mark = self.mark();
        self.send(&json!({ "cmd": "members" }));
        let answer = self.wait_from(mark, "members", ONLINE, |_| true).event;
        answer["members"].as_array().unwrap().clone()
    }

    /// Waits until the process has exited and its output has been read.
    pub(crate) fn wait_end(&mut self, promised: Duration) -> (ExitStatus, Duration) {
        let started = Instant::now();
        loop {
            let is_read = self.readers.iter().all(JoinHandle::is_finished);
            if is_read && let Some(status) = self.child.try_wait().unwrap() {
                return (status, started.elapsed());
            }
            assert!(started.elapsed() < promised * HANG_FACTOR, "{} did not end", self.label);
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// Returns the stderr output so far.
    pub(crate) fn stderr(&self) -> String {
        self.stderr.lock().unwrap().clone()
    }

    /// Waits until stderr contains `text`.
    pub(crate) fn wait_stderr(&self, text: &str, promised: Duration) {
        let started = Instant::now();
        while !self.stderr().contains(text) {
            assert!(started.elapsed() < promised * HANG_FACTOR, "{} did not say {text:?}", self.label);
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    fn finish(&mut self) {
        if std::mem::replace(&mut self.ended, true) {
            return;
        }
        drop(self.stdin.take());
        // The process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
        for reader in self.readers.drain(..) {
            let _ = reader.join();
        }
        if std::thread::panicking() {
            self.print_output();
        } else {
            assert_no_panic_or_error(&self.label, &self.stderr());
            let broken = self.all("NOT JSON");
            assert!(
                self.text || broken.is_empty(),
                "{} wrote lines that are not JSON: {broken:?}",
                self.label
            );
        }
    }

    /// Prints the last events with their ages, and the end of stderr. It omits the replies to `members` and
    /// `stats`, which tests poll.
    fn print_output(&self) {
        // A failed wait may have poisoned the lock, and a second panic would abort all tests.
        let events = self.log.events.lock().unwrap_or_else(PoisonError::into_inner);
        let is_polled = |seen: &Seen| seen.event["event"] == "members" || seen.event["event"] == "stats";
        let events: Vec<&Seen> = events.iter().filter(|seen| !is_polled(seen)).collect();
        eprintln!("{} ran for {:.1?}; its last events:", self.label, self.started.elapsed());
        for seen in &events[events.len().saturating_sub(PRINTED_MAX)..] {
            eprintln!("  {:7.3} s ago: {}", seen.at.elapsed().as_secs_f64(), shortened(&seen.event));
        }
        let stderr = self.stderr.lock().unwrap_or_else(PoisonError::into_inner);
        let lines: Vec<&str> = stderr.lines().collect();
        for line in &lines[lines.len().saturating_sub(PRINTED_MAX)..] {
            eprintln!("  stderr: {line}");
        }
    }
}

impl Drop for Proc {
    fn drop(&mut self) {
        self.finish();
    }
}

fn shortened(event: &Value) -> String {
    let text = event.to_string();
    match text.char_indices().nth(300) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

/// Polls until `holds` returns true, for conditions that no event signals.
pub(crate) fn eventually(what: &str, promised: Duration, mut holds: impl FnMut() -> bool) {
    let started = Instant::now();
    while !holds() {
        assert!(started.elapsed() < promised * HANG_FACTOR, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Waits until the nodes form a full mesh.
pub(crate) fn complete(nodes: &mut [Proc]) {
    let others = nodes.len() as u64 - 1;
    for node in nodes {
        node.wait_neighbors(others, ONLINE);
    }
}

/// Records a measured duration together with its time limit, `promised`. This function does not enforce the
/// limit, because other tests share the machine. `cargo xtask test --timings` enforces it.
pub(crate) fn timing(name: &str, promised: Duration, measured: Duration) {
    append(
        "PEERCHANNEL_TIMINGS",
        &format!("{name}\t{}\t{:.1}", promised.as_millis(), measured.as_secs_f64() * 1e3),
    );
}

/// Reports that a test is skipped on this machine, and why.
pub(crate) fn skip(name: &str, reason: &str) {
    eprintln!("SKIPPED {name}: {reason}");
    append("PEERCHANNEL_SKIPS", &format!("{name}: {reason}"));
}

fn append(variable: &str, line: &str) {
    let Some(file) = std::env::var_os(variable) else { return };
    let mut file = fs::OpenOptions::new().append(true).create(true).open(Path::new(&file)).unwrap();
    file.write_all(format!("{line}\n").as_bytes()).unwrap();
}
