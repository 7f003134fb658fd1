//! The comparison of `publish` with `mosquitto_pub -q 1`, which also waits for an acknowledgement.
//!
//! `publish` has a password file and the default resolver. `mosquitto_pub` is given its broker's address, and
//! uses neither TLS nor a password. The broker runs on the member's host, and the calls alternate.

use std::fs::{self, File};
use std::io::Write as _;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use super::{Figures, Host, PASSWORD, Running, SERVER_IP, call, isolated};
use crate::process::at;

/// Target for the median time of repeated calls, as a multiple of that of `mosquitto_pub`.
const RATIO_MAX: f64 = 3.0;

const BROKER_PORT: u16 = 1883;

/// Interval between checks for the start of the member and the broker.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Number of checks after which a start has failed.
const POLLS_MAX: usize = 100;

/// Prints the comparison, and returns whether it meets the target.
pub(super) fn compare(calls: usize, binary: &Path, [server, client]: &[Host; 2]) -> Result<bool, String> {
    call(Command::new("sh").args(["-c", "command -v mosquitto && command -v mosquitto_pub"]))
        .map_err(|_| "the comparison needs `mosquitto` and `mosquitto_pub` in PATH")?;
    let folder = tempfile::tempdir().map_err(|error| format!("a temporary folder: {error}"))?;
    let home = folder.path();
    // Only its owner can read a temporary file.
    let mut password = tempfile::NamedTempFile::new_in(home).map_err(at(home))?;
    password.write_all(PASSWORD.as_bytes()).map_err(at(home))?;
    let (config, log, received) = (home.join("broker.conf"), home.join("log"), home.join("received"));
    fs::write(&config, format!("listener {BROKER_PORT} {SERVER_IP}\nallow_anonymous true\n"))
        .map_err(at(&config))?;

    let mut broker = isolated(server.command(), home);
    let _broker = Running::start(broker.args(["mosquitto", "-c"]).arg(&config).stderr(Stdio::null()))?;
    let mut member = isolated(server.command(), home);
    member.arg(binary).args(["subscribe", "m", "--channel", "c", "--password-file"]).arg(password.path());
    member.stdout(File::create(&received).map_err(at(&received))?);
    // The member must not fill the cache for the first call.
    member.env("PEERCHANNEL_NO_CACHE", "1").stderr(File::create(&log).map_err(at(&log))?);
    let _member = Running::start(&mut member)?;

    let mut publish = isolated(Command::new(binary), home);
    publish.args(["publish", "m", "x", "--channel", "c", "--password-file"]).arg(password.path());
    let mut rival = isolated(Command::new("mosquitto_pub"), home);
    rival.args(["-h", SERVER_IP, "-q", "1", "-t", "c", "-m", "x"]);
    let mut members = isolated(Command::new(binary), home);
    members.args(["members", "m", "--password-file"]).arg(password.path()).env("PEERCHANNEL_NO_CACHE", "1");
    let lines = |path: &Path| fs::read_to_string(path).map(|text| text.lines().count()).map_err(at(path));

    let (mut ours, mut theirs) = (Figures::default(), Figures::default());
    let mut bytes = 0;
    let first = client.enter(|| {
        wait_until("the broker listens", || TcpStream::connect((SERVER_IP, BROKER_PORT)).is_ok())?;
        call(&mut members)?;
        let (at_start, (first, _)) = (lines(&log)?, call(&mut publish)?);
        for _ in 0..calls {
            let before = client.traffic()?;
            let (time, stderr) = call(&mut publish)?;
            bytes += client.traffic()? - before;
            ours.times.push(time);
            ours.not_silent += usize::from(!stderr.is_empty());
            theirs.times.push(call(&mut rival)?.0);
        }
        wait_until("the member has every message once", || lines(&received) == Ok(calls + 1))?;
        ours.member_notes = lines(&log)? - at_start;
        Ok(first)
    })?;

    let ((median, maximum), (rival, _)) = (ours.median_and_maximum(), theirs.median_and_maximum());
    let ratio = median.div_duration_f64(rival);
    let [first, median, maximum, rival] =
        [first, median, maximum, rival].map(|time| time.as_secs_f64() * 1e3);
    println!();
    println!(
        "| Command | Calls | Not silent | Member's notes | Bytes | First call, ms | Median, ms | Maximum, ms \
         | `mosquitto_pub -q 1`, median, ms | Ratio (target) |"
    );
    println!("|---|---:|---:|---:|---:|---:|---:|---:|---:|---|");
    println!(
        "| `publish --password-file` | {calls} | {} | {} | {} | {first:.0} | {median:.1} | {maximum:.1} | {rival:.1} \
         | {ratio:.2} (<= {RATIO_MAX}) |",
        ours.not_silent,
        ours.member_notes,
        bytes / calls as u64
    );
    Ok(ratio <= RATIO_MAX && ours.not_silent == 0 && ours.member_notes == 0)
}

fn wait_until(what: &str, mut holds: impl FnMut() -> bool) -> Result<(), String> {
    for _ in 0..POLLS_MAX {
        if holds() {
            return Ok(());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Err(format!("timed out waiting until {what}"))
}
