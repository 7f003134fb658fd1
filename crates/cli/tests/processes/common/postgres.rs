//! A PostgreSQL server of a test's own: in a temporary folder, at a free port of loopback.
//!
//! It ends with the test, also when that fails or is killed. The machine's own servers, if there
//! are any, are left alone.

#![allow(clippy::unwrap_used, clippy::unwrap_in_result, clippy::panic)] // A test that cannot go on ends here.

use std::fs::{self, File};
use std::net::TcpListener;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

/// Who runs the server where the test may not: it refuses to be run by root.
const SERVER_USER: &str = "postgres";

/// How long it may take to start, on a busy machine.
const STARTS: Duration = Duration::from_secs(60);

/// A server, its cluster and its user `directory`, who needs no password unless `access` says so.
pub(crate) struct Postgres {
    folder: TempDir,
    programs: PathBuf,
    /// Who runs it: user and group, if not who runs the test.
    owner: Option<(u32, u32)>,
    port: u16,
    server: Option<Child>,
    /// The ids of its processes that are stopped.
    frozen: Vec<String>,
}

impl Postgres {
    /// Makes a cluster and starts its server, or says why there is none here.
    pub(crate) fn start() -> Result<Self, String> {
        Self::start_with(&[], |_| {})
    }

    /// The same with settings (`ssl=on`), after `prepare` has changed what is in the cluster's folder.
    pub(crate) fn start_with(settings: &[&str], prepare: impl FnOnce(&Path)) -> Result<Self, String> {
        let programs = programs().ok_or("no PostgreSQL server is installed")?;
        let folder = tempfile::Builder::new().prefix("peerchannel-postgres").tempdir().unwrap();
        let is_root = folder.path().metadata().unwrap().uid() == 0;
        let owner = if is_root { Some(ids_of(SERVER_USER)?) } else { None };
        let mut postgres = Self { folder, programs, owner, port: 0, server: None, frozen: Vec::new() };
        postgres.give(postgres.folder.path());
        let data = postgres.data();
        let mut initdb = postgres.program("initdb");
        initdb.args(["--username=directory", "--auth=trust", "--encoding=UTF8", "--no-locale", "--no-sync"]);
        let made = initdb.arg("--pgdata").arg(&data).output().unwrap();
        assert!(made.status.success(), "initdb: {}", String::from_utf8_lossy(&made.stderr));
        prepare(&data);
        for entry in fs::read_dir(&data).unwrap() {
            postgres.give(&entry.unwrap().path());
        }
        let mut lines = String::from(
            "\nlisten_addresses = '127.0.0.1'\nunix_socket_directories = ''\nshared_buffers = 16MB\n",
        );
        lines.extend(settings.iter().map(|setting| format!("{setting}\n")));
        let file = data.join("postgresql.conf");
        fs::write(&file, fs::read_to_string(&file).unwrap() + &lines).unwrap();
        // Somebody else may take the port before the server does.
        for _ in 0..5 {
            postgres.port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
            if postgres.serve().is_ok() {
                return Ok(postgres);
            }
        }
        panic!("no server starts: {}", postgres.log());
    }

    /// What to give to `--store`.
    pub(crate) fn url(&self) -> String {
        format!("postgres://directory@127.0.0.1:{}/postgres", self.port)
    }

    pub(crate) const fn port(&self) -> u16 {
        self.port
    }

    /// Stops its processes: connections are accepted, and nothing is answered.
    pub(crate) fn freeze(&mut self) {
        let sessions =
            self.sql("SELECT pid FROM pg_stat_activity WHERE application_name LIKE 'peerchannel%'");
        self.frozen = sessions.lines().map(str::to_owned).collect();
        self.frozen.push(self.server.as_ref().unwrap().id().to_string());
        assert!(Command::new("kill").arg("-STOP").args(&self.frozen).status().unwrap().success());
    }

    /// Restarts it as a hot standby.
    pub(crate) fn demote(&mut self) {
        self.crash();
        File::create(self.data().join("standby.signal")).unwrap();
        self.restart();
    }

    /// Ends it at once, as a crash would.
    pub(crate) fn crash(&mut self) {
        let Some(mut server) = self.server.take() else { return };
        for process in self.frozen.drain(..) {
            let _ = Command::new("kill").args(["-CONT", &process]).status();
        }
        // SIGQUIT: it ends its processes, and neither tells clients nor writes anything.
        let _ = Command::new("kill").args(["-QUIT", &server.id().to_string()]).status();
        let _ = server.wait();
    }

    /// Starts it again where it was.
    pub(crate) fn restart(&mut self) {
        let started = Instant::now();
        while let Err(log) = self.serve() {
            assert!(started.elapsed() < STARTS, "it does not start again: {log}");
        }
    }

    /// Runs SQL, and returns what it prints.
    pub(crate) fn sql(&self, text: &str) -> String {
        let mut psql = self.psql(&self.url(), text);
        let ran = psql.output().unwrap();
        assert!(ran.status.success(), "{text}: {}", String::from_utf8_lossy(&ran.stderr));
        String::from_utf8(ran.stdout).unwrap().trim().to_owned()
    }

    /// `psql` with this connection string, and none of the user's settings.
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

    /// Starts the server and waits until it takes connections; else what it said.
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
            if started.elapsed() > STARTS {
                let _ = server.kill();
                panic!("the server hangs: {}", self.log());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        self.server = Some(server);
        Ok(())
    }

    /// One of its programs, or one at an absolute path, which ends when the test's thread does.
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

    fn give(&self, path: &Path) {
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

/// The folder of the newest installed server's programs: Debian has one for each version.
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

/// The ids of a user and its group.
fn ids_of(user: &str) -> Result<(u32, u32), String> {
    let id = |flag: &str| {
        let output = Command::new("id").args([flag, user]).output().ok()?;
        String::from_utf8(output.stdout).ok()?.trim().parse().ok()
    };
    Option::zip(id("-u"), id("-g")).ok_or_else(|| format!("there is no user {user} to run PostgreSQL"))
}
