//! A private PostgreSQL server for one test, in a temporary folder and on a free loopback port.
//!
//! The server stops with the test, even if the test fails or is killed. Other servers on the machine are not
//! touched.

#![allow(clippy::unwrap_used, clippy::unwrap_in_result, clippy::panic)] // Test helpers may panic.

use std::fs::{self, File};
use std::net::TcpListener;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

/// The user that runs the server if the test runs as root, because PostgreSQL refuses to run as root.
const SERVER_USER: &str = "postgres";

/// Startup timeout, sized for a busy machine.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// A server with its own cluster. The user `directory` needs no password by default.
pub(crate) struct Postgres {
    folder: TempDir,
    programs: PathBuf,
    /// The uid and gid of the server, if they differ from the test's.
    owner: Option<(u32, u32)>,
    port: u16,
    server: Option<Child>,
    /// The pids of the server processes stopped with SIGSTOP.
    frozen: Vec<String>,
}

impl Postgres {
    /// Creates a cluster and starts its server, or returns why this machine cannot.
    pub(crate) fn start() -> Result<Self, String> {
        Self::start_with(&[], |_| {})
    }

    /// Starts a server with extra `settings` (such as `ssl=on`), after `prepare` has modified the data
    /// directory.
    pub(crate) fn start_with(settings: &[&str], prepare: impl FnOnce(&Path)) -> Result<Self, String> {
        let programs = programs().ok_or("no PostgreSQL server is installed")?;
        let folder = tempfile::Builder::new().prefix("peerchannel-postgres").tempdir().unwrap();
        let is_root = folder.path().metadata().unwrap().uid() == 0;
        let owner = if is_root { Some(ids_of(SERVER_USER)?) } else { None };
        let mut postgres = Self { folder, programs, owner, port: 0, server: None, frozen: Vec::new() };
        postgres.chown_to_server(postgres.folder.path());
        let data = postgres.data();
        let mut initdb = postgres.program("initdb");
        initdb.args(["--username=directory", "--auth=trust", "--encoding=UTF8", "--no-locale", "--no-sync"]);
        let made = initdb.arg("--pgdata").arg(&data).output().unwrap();
        assert!(made.status.success(), "initdb: {}", String::from_utf8_lossy(&made.stderr));
        prepare(&data);
        for entry in fs::read_dir(&data).unwrap() {
            postgres.chown_to_server(&entry.unwrap().path());
        }
        let mut lines = String::from(
            "\nlisten_addresses = '127.0.0.1'\nunix_socket_directories = ''\nshared_buffers = 16MB\n",
        );
        lines.extend(settings.iter().map(|setting| format!("{setting}\n")));
        let file = data.join("postgresql.conf");
        fs::write(&file, fs::read_to_string(&file).unwrap() + &lines).unwrap();
        // Another process may take the port before the server binds it.
        for _ in 0..5 {
            postgres.port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
            if postgres.serve().is_ok() {
                return Ok(postgres);
            }
        }
        panic!("no server starts: {}", postgres.log());
    }

    /// Returns the connection URL for `--store`.
    pub(crate) fn url(&self) -> String {
        format!("postgres://directory@127.0.0.1:{}/postgres", self.port)
    }

    pub(crate) const fn port(&self) -> u16 {
        self.port
    }

    /// Suspends the server's processes, so that connections are accepted but never answered.
    pub(crate) fn freeze(&mut self) {
        let sessions =
            self.sql("SELECT pid FROM pg_stat_activity WHERE application_name LIKE 'peerchannel%'");
        self.frozen = sessions.lines().map(str::to_owned).collect();
        self.frozen.push(self.server.as_ref().unwrap().id().to_string());
        assert!(Command::new("kill").arg("-STOP").args(&self.frozen).status().unwrap().success());
    }

    /// Restarts the server as a hot standby.
    pub(crate) fn demote(&mut self) {
        self.crash();
        File::create(self.data().join("standby.signal")).unwrap();
        self.restart();
    }

    /// Stops the server immediately, to simulate a crash.
    pub(crate) fn crash(&mut self) {
        let Some(mut server) = self.server.take() else { return };
        for process in self.frozen.drain(..) {
            let _ = Command::new("kill").args(["-CONT", &process]).status();
        }
        // On SIGQUIT the server stops its children without notifying clients or writing anything.
        let _ = Command::new("kill").args(["-QUIT", &server.id().to_string()]).status();
        let _ = server.wait();
    }

    /// Restarts the server on the same port and data.
    pub(crate) fn restart(&mut self) {
        let started = Instant::now();
        while let Err(log) = self.serve() {
            assert!(started.elapsed() < STARTUP_TIMEOUT, "it does not start again: {log}");
        }
    }

    /// Runs SQL and returns its output.
    pub(crate) fn sql(&self, text: &str) -> String {
        let mut psql = self.psql(&self.url(), text);
        let ran = psql.output().unwrap();
        assert!(ran.status.success(), "{text}: {}", String::from_utf8_lossy(&ran.stderr));
        String::from_utf8(ran.stdout).unwrap().trim().to_owned()
    }

    /// Builds a `psql` command for `connection` that ignores the user's settings.
    pub(crate) fn psql(&self, connection: &str, sql: &str) -> Command {
        let mut psql = Command::new(self.programs.join("psql"));
        psql.env_clear().env("HOME", self.folder.path());
        psql.args([
            "--no-psqlrc",
            "--no-password",
            "--tuples-only",
            "--no-align",
            "--command",
            sql,
            connection,
        ]);
        psql
    }

    fn data(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    fn log(&self) -> String {
        fs::read_to_string(self.folder.path().join("log")).unwrap_or_default()
    }

    /// Starts the server and waits until it accepts connections. Returns its log on failure.
    fn serve(&mut self) -> Result<(), String> {
        let log = File::create(self.folder.path().join("log")).unwrap();
        let mut command = self.program("postgres");
        command.arg("-D").arg(self.data()).arg("-p").arg(self.port.to_string());
        let mut server = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().unwrap();
        let started = Instant::now();
        while !self.log().contains("ready to accept") {
            if server.try_wait().unwrap().is_some() {
                return Err(self.log());
            }
            if started.elapsed() > STARTUP_TIMEOUT {
                let _ = server.kill();
                panic!("the server hangs: {}", self.log());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        self.server = Some(server);
        Ok(())
    }

    /// Builds a command for a PostgreSQL program or an absolute path. The process exits when the test's
    /// thread does.
    pub(crate) fn program(&self, name: impl AsRef<Path>) -> Command {
        let path = self.programs.join(name);
        if !cfg!(target_os = "linux") {
            return Command::new(path);
        }
        let mut command = Command::new("setpriv");
        if let Some((user, group)) = self.owner {
            command.args([&format!("--reuid={user}"), &format!("--regid={group}"), "--clear-groups"]);
        }
        command.arg("--pdeathsig=QUIT").arg(path).current_dir(self.folder.path());
        command
    }

    fn chown_to_server(&self, path: &Path) {
        if let Some((user, group)) = self.owner {
            chown(path, Some(user), Some(group)).unwrap();
        }
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.crash();
    }
}

/// Returns the `bin` directory of the newest installed server. Debian has one per version.
fn programs() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let mut folders: Vec<(u32, PathBuf)> = versions
        .filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path().join("bin"))))
        .collect();
    folders.sort();
    let in_path = std::env::var_os("PATH").map(|path| std::env::split_paths(&path).collect::<Vec<_>>());
    let folders = folders.into_iter().rev().map(|(_, folder)| folder).chain(in_path.into_iter().flatten());
    folders.into_iter().find(|folder| folder.join("initdb").exists() && folder.join("postgres").exists())
}

/// Returns the uid and gid of `user`.
fn ids_of(user: &str) -> Result<(u32, u32), String> {
    let id = |flag: &str| {
        let output = Command::new("id").args([flag, user]).output().ok()?;
        String::from_utf8(output.stdout).ok()?.trim().parse().ok()
    };
    Option::zip(id("-u"), id("-g")).ok_or_else(|| format!("there is no user {user} to run PostgreSQL"))
}
