//! Test helpers for comparing how `psql` and a directory treat the same connection string.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use crate::common::postgres::Postgres;
use crate::common::{Place, Proc, peerchannel, skip};

pub(super) const PASSWORD: &str = "hunter2";

/// Returns the started server, or reports the test as skipped and returns `None`.
pub(super) fn or_skip<T>(started: Result<T, String>) -> Option<T> {
    started.inspect_err(|why| skip(std::thread::current().name().unwrap_or("shared_store"), why)).ok()
}

/// Returns a connection string in URL form and in keyword/value form. `parameters` is in keyword/value form,
/// without quotes.
pub(super) fn forms(user: &str, host: &str, ports: &[u16], parameters: &str) -> [String; 2] {
    let each = |entry: &dyn Fn(&u16) -> String| ports.iter().map(entry).collect::<Vec<_>>().join(",");
    let (addresses, query) = (each(&|port| format!("{host}:{port}")), parameters.replace(' ', "&"));
    let (hosts, ports) = (each(&|_| host.to_owned()), each(&u16::to_string));
    [
        format!("postgres://{user}:{PASSWORD}@{addresses}/postgres?{query}"),
        format!("host={hosts} port={ports} user={user} password={PASSWORD} dbname=postgres {parameters}"),
    ]
}

/// Makes the test's folder the working and home directory of `command`, with `system.crt` as the system's
/// root certificates.
fn confine<'a>(command: &'a mut Command, place: &Place) -> &'a mut Command {
    command.current_dir(place.path("")).env("HOME", place.path(""));
    command.env("SSL_CERT_FILE", place.path("system.crt")).env_remove("SSL_CERT_DIR")
}

/// Returns the output of `psql` for `sql`, or its error.
pub(super) fn psql(
    place: &Place,
    postgres: &Postgres,
    connection: &str,
    sql: &str,
) -> Result<String, String> {
    let ran = confine(&mut postgres.psql(connection, sql), place).output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if ran.status.success() { Ok(text(&ran.stdout)) } else { Err(text(&ran.stderr)) }
}

fn command(place: &Place, connection: &str, more: &[&str]) -> Command {
    let mut command =
        peerchannel(["resolver", "serve", "--json", "--listen=127.0.0.1:0", "--store", connection]);
    confine(&mut command, place).args(more);
    command
}

/// Starts a directory that keeps running.
pub(super) fn serve(place: &Place, connection: &str) -> Proc {
    Proc::start("directory", command(place, connection, &[]))
}

/// Starts a directory, calls `inspect` while it runs, and returns the result. Returns the directory's stderr
/// as the error if it does not start.
pub(super) fn directory<T>(
    place: &Place,
    connection: &str,
    more: &[&str],
    inspect: impl FnOnce() -> T,
) -> Result<T, String> {
    let mut command = command(place, connection, more);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    let seen = line
        .contains("\"listening\"")
        .then(|| std::panic::catch_unwind(std::panic::AssertUnwindSafe(inspect)));
    child.kill().unwrap();
    let stderr = String::from_utf8(child.wait_with_output().unwrap().stderr).unwrap();
    assert!(!stderr.contains(PASSWORD) && !stderr.contains("panicked"), "{stderr}");
    seen.map(Result::unwrap).ok_or(stderr)
}

/// Asserts that `outcome` is the expected value, or an error that contains the expected text.
#[track_caller]
pub(super) fn expect(connection: &str, outcome: &Result<String, String>, expected: Result<&str, &str>) {
    match (outcome, expected) {
        (Ok(found), Ok(expected)) if found == expected => {}
        (Err(error), Err(part)) if error.contains(part) => {}
        _ => panic!("{connection}: expected {expected:?}, found {outcome:?}"),
    }
}

/// Returns `column` of `pg_stat_activity` or `pg_stat_ssl` for the most recent directory connection.
pub(super) fn newest(postgres: &Postgres, column: &str) -> String {
    postgres.sql(&format!(
        "SELECT {column} FROM pg_stat_activity JOIN pg_stat_ssl USING (pid) \
         WHERE application_name LIKE 'peerchannel%' ORDER BY backend_start DESC LIMIT 1"
    ))
}
