//! End-to-end tests of `/livez`, `/readyz`, `probe` and the notification of systemd.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;

use super::{configure, enter, start, write_default_file};
use crate::common::{ONLINE, Place, Ran, eventually};
use crate::observability::metrics_address;

fn probe(place: &Place, address: &str, options: &str) -> Ran {
    enter(place, &format!("probe --metrics {address} {options}"))
}

/// Probes until the result is `status` and `text`. On a stalled machine, a single probe can time out.
fn wait_for(place: &Place, line: &str, status: i32, text: &str) {
    eventually(&format!("`{line}` prints {text:?}"), ONLINE, || {
        let ran = enter(place, line);
        ran.status.code() == Some(status) && ran.stdout + &ran.stderr == format!("{text}\n")
    });
}

fn wait_ready(place: &Place, address: &str) {
    wait_for(place, &format!("probe --metrics {address}"), 0, "ready");
}

#[cfg(unix)]
fn wait_alive_but_not_ready(place: &Place, address: &str, why: &str) {
    wait_for(place, &format!("probe --metrics {address}"), 1, &format!("error: not ready: {why}"));
    wait_for(place, &format!("probe --metrics {address} --live"), 0, "alive");
}

#[cfg(unix)]
#[test]
fn broker_whose_store_fails_is_alive_but_not_ready() {
    let place = Place::open();
    let _ann = configure(&place, "m");
    let broker =
        start(&place, "mqtt --mqtt-listen 127.0.0.1:0 --store history --metrics 127.0.0.1:0 --log off");
    let address = metrics_address(&broker);
    wait_ready(&place, &address);
    std::fs::remove_dir_all(place.path("history")).unwrap();
    enter(&place, "pub -c c tea").expect(0, &[]);
    wait_alive_but_not_ready(&place, &address, "the store cannot be written");
}

#[test]
fn every_long_running_command_becomes_ready() {
    let place = Place::open();
    let _ann = configure(&place, "m");
    // Killing one would make the next wait for it.
    let mut running = Vec::new();
    for line in [
        "archive --store history",
        "mqtt --mqtt-listen 127.0.0.1:0",
        "node",
        "pub -c c",
        "sub -c c",
        "chat --plain",
        "reply -c c --command cat",
        "consume -c c --group g --command cat",
        "receive-files --dir files",
        "dashboard --port 0",
        "web --ws-listen 127.0.0.1:0",
        "groups --watch 1m",
        "status --watch",
        "resolver serve --store memory --listen 127.0.0.1:0",
    ] {
        let process = start(&place, &format!("{line} --metrics 0"));
        wait_ready(&place, &metrics_address(&process));
        running.push(process);
    }
}

#[cfg(unix)]
#[test]
fn command_is_alive_but_not_ready_while_it_starts() {
    let place = Place::open();
    // The password is read from stdin, which stays open.
    let process = start(&place, "sub m -c c --password-file /dev/stdin -l localhost:0 -r none --metrics 0");
    wait_alive_but_not_ready(&place, &metrics_address(&process), "starting");
}

#[cfg(unix)]
#[test]
fn worker_is_alive_but_not_ready_while_it_finishes_a_job() {
    let place = Place::open();
    let _ann = configure(&place, "m");
    let job = "echo started >&2; until [ -e done ]; do sleep 0.1; done";
    let mut worker = start(&place, &format!("consume -c c --group g --command '{job}' --metrics 0"));
    let address = metrics_address(&worker);
    wait_ready(&place, &address);
    enter(&place, "pub -c c job").expect(0, &[]);
    worker.wait_stderr("started", ONLINE);
    worker.terminate();
    worker.wait_stderr("waiting for 1 running job", ONLINE);
    wait_alive_but_not_ready(&place, &address, "stopping");
    place.secret("done", "");
    assert!(worker.wait_end(ONLINE).0.success());
}

#[cfg(unix)]
#[test]
fn lone_archive_notifies_systemd_and_is_probed_through_the_configuration() {
    use std::os::unix::net::UnixDatagram;

    let place = Place::open();
    let systemd = UnixDatagram::bind(place.path("notify")).unwrap();
    systemd.set_read_timeout(Some(5 * ONLINE)).unwrap();
    let mut command =
        super::typed(&place, "archive m --open --store history -l localhost:0 -r none --metrics 0");
    command.env("NOTIFY_SOCKET", place.path("notify"));
    let mut archive = crate::common::Proc::start("archive", command);
    archive.expect_text();
    let mut message = [0; 64];
    let length = systemd.recv(&mut message).unwrap();
    assert_eq!(&message[..length], b"READY=1\n");
    write_default_file(&place, &format!("service.metrics = '{}'", metrics_address(&archive)));
    wait_for(&place, "probe", 0, "ready");

    archive.signal("HUP");
    archive.wait_stderr("SIGHUP changes nothing", ONLINE);
    enter(&place, "probe").expect(0, &[]);
}

#[cfg(unix)]
#[test]
fn service_keeps_notifying_the_watchdog() {
    let place = Place::open();
    let systemd = std::os::unix::net::UnixDatagram::bind(place.path("notify")).unwrap();
    systemd.set_read_timeout(Some(5 * ONLINE)).unwrap();
    let line = r#"WATCHDOG_PID=$$ exec "$0" node m --open --json -l localhost:0 -r none"#;
    let mut command =
        crate::common::command_of("sh".as_ref(), ["-c", line, env!("CARGO_BIN_EXE_peerchannel")]);
    command.env("NOTIFY_SOCKET", place.path("notify")).env("WATCHDOG_USEC", "200000");
    let _node = crate::common::Proc::start("node", command);
    for expected in ["READY=1\n", "WATCHDOG=1\n", "WATCHDOG=1\n"] {
        let mut message = [0; 64];
        let length = systemd.recv(&mut message).unwrap();
        assert_eq!(&message[..length], expected.as_bytes());
    }
}

#[test]
fn probe_fails_without_an_address_or_a_proper_answer() {
    let place = Place::open();
    write_default_file(&place, "");
    enter(&place, "probe").expect(2, &["give the same --metrics"]);

    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = other.local_addr().unwrap().to_string();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let (mut stream, _) = other.accept().unwrap();
            BufReader::new(&stream).lines().find(|line| line.as_ref().unwrap().is_empty());
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\npage").unwrap();
        });
        probe(&place, &address, "-t 1m").expect(1, &["is another program"]);
    });
    probe(&place, &address, "-t 100ms").expect(1, &["no answer from"]);
}
