//! End-to-end tests of nodes that discover each other only through a directory, including a crash of the
//! directory.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::common::{ONLINE, Place, Proc, peerchannel, run, timing};

/// Time limit for a directory to start serving.
const STARTUP_LIMIT: Duration = Duration::from_secs(2);

/// Starts a directory with its store and key in the test's folder.
fn directory(place: &Place, listen: &str) -> Proc {
    directory_with(place, listen, &[])
}

/// Starts a directory with the additional options in `more`.
fn directory_with(place: &Place, listen: &str, more: &[&str]) -> Proc {
    let mut command = peerchannel(["resolver", "serve", "--json", "--listen", listen, "--store"]);
    command.arg(place.path("directory.db")).arg("--identity").arg(place.path("directory.key")).args(more);
    Proc::start("directory", command)
}

fn resolver(directory: &Proc) -> String {
    directory.wait("listening", STARTUP_LIMIT).event["resolver"].as_str().unwrap().to_owned()
}

#[test]
fn directory_crash_preserves_registrations_and_links() {
    let place = Place::open();
    let address = place.reserve_address();
    let service = directory_with(&place, &address, &["--report", "100ms"]);
    let uri = resolver(&service);

    let mut ann = place.node_at("ann", &["--resolver", &uri]);
    let mut bob = place.node_at("bob", &["--resolver", &uri]);
    ann.wait_neighbors(1, ONLINE);
    bob.wait_neighbors(1, ONLINE);

    // Both may have found each other before the second registration was acknowledged.
    wait_stored(&service, 2);
    let formed = [ann.mark(), bob.mark()];
    service.crash();
    ann.send(&json!({ "cmd": "publish", "channel": "c", "payload": "without a directory" }));
    bob.wait_from(0, "message", ONLINE, |event| event["payload"] == "without a directory");

    let restarted = Instant::now();
    let service = directory(&place, &address);
    let ready = service.wait("listening", STARTUP_LIMIT);
    timing("directory serves again", STARTUP_LIMIT, ready.at - restarted);
    assert_eq!(ready.event["resolver"], json!(uri), "the same directory at the same place");
    assert_eq!(ready.event["registrations"], 2, "both registrations survived the crash");

    let mut cleo = place.node_at("cleo", &["--resolver", &uri]);
    let online = cleo.wait("online", ONLINE);
    timing("join through the restarted directory", ONLINE, online.at - cleo.started);
    for node in [&mut ann, &mut bob, &mut cleo] {
        node.wait_neighbors(2, ONLINE);
    }
    cleo.send(&json!({ "cmd": "publish", "channel": "c", "payload": "hello from cleo" }));
    for (node, formed) in [&ann, &bob].into_iter().zip(formed) {
        node.wait_from(0, "message", ONLINE, |event| event["payload"] == "hello from cleo");
        for seen in &node.events()[formed..] {
            assert_ne!(seen.event["event"], "offline", "{seen:?}");
            // After a simultaneous dial, one of the two links is closed.
            let lost = seen.event["event"] == "neighbor_down" && seen.event["node"] != json!(cleo.id());
            assert!(!lost, "{seen:?}");
        }
    }
}

#[test]
fn directory_prints_uri_and_exits_on_sigterm() {
    let place = Place::open();
    let mut command = peerchannel(["resolver", "serve", "--listen", "127.0.0.1:0", "--store", "memory"]);
    command.current_dir(place.path(""));
    let mut service = Proc::start_unread("directory", command);
    service.read();
    let said = service.wait("NOT JSON", STARTUP_LIMIT).event["line"].as_str().unwrap().to_owned();
    assert!(said.starts_with("service:") && said.contains("@127.0.0.1:"), "{said}");
    let mut ran = peerchannel(["resolver", "serve", "--listen", said.split_once('@').unwrap().1]);
    ran.args(["--store", "memory"]);
    run(ran, "", STARTUP_LIMIT).expect(1, &["is in use", "another port"]);
    service.expect_text();
    #[cfg(unix)]
    {
        service.terminate();
        let (status, _) = service.wait_end(Duration::from_secs(2));
        assert_eq!(status.code(), Some(0));
    }
}

#[test]
fn directory_reports_a_locked_store_or_a_missing_path() {
    let place = Place::open();
    let _service = {
        let service = directory(&place, "127.0.0.1:0");
        resolver(&service);
        service
    };
    let mut second = peerchannel(["resolver", "serve", "--listen", "127.0.0.1:0", "--store"]);
    second.arg(place.path("directory.db"));
    run(second, "", STARTUP_LIMIT).expect(1, &["directory.db", "in use"]);
    let mut nowhere = peerchannel(["resolver", "serve", "--listen", "127.0.0.1:0", "--store"]);
    nowhere.arg(place.path("absent/directory.db")).arg("--identity").arg(place.path("other.key"));
    run(nowhere, "", STARTUP_LIMIT).expect(1, &["absent"]);
}

/// Lifetime of a registration that is not refreshed.
const LEASE: Duration = Duration::from_secs(3);

/// Interval at which a directory removes expired registrations.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Time limit for a leaving node to unregister.
const UNREGISTER_LIMIT: Duration = Duration::from_millis(500);

/// Waits until the directory reports `count` registrations, and returns the time of the report.
fn wait_registrations(service: &Proc, mark: usize, count: u64, promised: Duration) -> Instant {
    service.wait_from(mark, "metrics", promised, |event| event["registrations"] == json!(count)).at
}

/// Waits until the directory has committed `count` registrations.
fn wait_stored(service: &Proc, count: u64) {
    service.wait_from(0, "metrics", ONLINE, |event| {
        event["registrations"] == count && event["changes_committed"].as_u64() >= Some(count)
    });
}

#[test]
fn directory_lists_a_node_only_while_it_is_running() {
    let place = Place::open();
    let lease = format!("{}s", LEASE.as_secs());
    let service = directory_with(&place, "127.0.0.1:0", &["--refresh", &lease, "--report", "100ms"]);
    let uri = resolver(&service);
    let [mut leaves, crashes, sleeps] =
        ["leaves", "crashes", "sleeps"].map(|name| place.node_at(name, &["--resolver", &uri]));
    wait_registrations(&service, 0, 3, ONLINE);

    let (mark, left) = (service.mark(), Instant::now());
    leaves.send(&json!({ "cmd": "leave" }));
    leaves.wait("left", ONLINE);
    let gone = wait_registrations(&service, mark, 2, UNREGISTER_LIMIT);
    timing("a registration is gone after a leave", UNREGISTER_LIMIT, gone - left);

    let (mark, crashed) = (service.mark(), Instant::now());
    crashes.crash();
    let gone = wait_registrations(&service, mark, 1, LEASE + SWEEP_INTERVAL);
    timing("a registration is gone after a crash", LEASE + SWEEP_INTERVAL, gone - crashed);

    #[cfg(unix)]
    {
        let mark = service.mark();
        sleeps.signal("STOP");
        wait_registrations(&service, mark, 0, LEASE + SWEEP_INTERVAL);
        let (mark, woken) = (service.mark(), Instant::now());
        sleeps.signal("CONT");
        let back = wait_registrations(&service, mark, 1, ONLINE);
        timing("a registration is back after a sleep", Duration::from_secs(2), back - woken);
    }
    drop(sleeps);
}

#[test]
fn single_mesh_directory_refuses_other_meshes() {
    let place = Place::open();
    let service = directory_with(&place, "127.0.0.1:0", &["--mesh", "m"]);
    let uri = resolver(&service);
    for (mesh, answer) in
        [("m", "knows no other node of this mesh"), ("other", "it does not serve this mesh")]
    {
        let mut doctor = peerchannel(["doctor", mesh, "--open", "--timeout", "10s", "--resolver", &uri]);
        doctor.args(["--listen", "127.0.0.1:0"]);
        let ran = run(doctor, "", ONLINE);
        assert!(ran.stdout.contains(answer), "{mesh}: {}", ran.stdout);
    }
}

#[test]
fn directory_can_arrange_nodes_in_a_line() {
    let place = Place::open();
    let service = directory_with(&place, "127.0.0.1:0", &["--control-shape", "line", "--report", "100ms"]);
    let uri = resolver(&service);
    let mut nodes = Vec::<Proc>::new();
    for index in 0..5u8 {
        let mut node = place.node_at(&format!("n{index}"), &["--resolver", &uri]);
        node.wait_neighbors(u64::from(index > 0), ONLINE);
        // The next node is attached to the last one registered, and a link may open before the registration
        // completes.
        wait_registrations(&service, 0, u64::from(index) + 1, ONLINE);
        nodes.push(node);
    }
    nodes[0].send(&json!({ "cmd": "publish", "channel": "c", "payload": "pass it on" }));
    for (links, node) in nodes.iter().enumerate().skip(1) {
        let heard = node.wait_from(0, "message", ONLINE, |event| event["payload"] == "pass it on");
        assert_eq!(heard.event["hops"], json!(links), "{}", heard.event);
    }
    for (index, node) in nodes.iter_mut().enumerate() {
        assert_eq!(node.stats()["neighbors"], json!(if index % 4 == 0 { 1 } else { 2 }), "node {index}");
    }
}

/// A restarted directory restores all stored registrations for one lease, including those of dead nodes.
#[test]
fn stale_registrations_do_not_block_join() {
    let place = Place::open();
    let address = place.reserve_address();
    let service = directory_with(&place, &address, &["--report", "100ms"]);
    let uri = resolver(&service);
    let mut nodes: Vec<Proc> =
        (0..8).map(|index| place.node_at(&format!("n{index}"), &["--resolver", &uri])).collect();
    wait_stored(&service, 8);
    let mut alive = nodes.pop().unwrap();
    alive.wait_neighbors(7, ONLINE);
    nodes.into_iter().for_each(Proc::crash);
    service.crash();
    let service = directory(&place, &address);
    let ready = service.wait("listening", STARTUP_LIMIT);
    assert_eq!(ready.event["registrations"], 8, "seven of them are of the dead");

    let late = place.node_at("late", &["--resolver", &uri]);
    let online = late.wait("online", ONLINE);
    timing("a join among seven dead", ONLINE, online.at - late.started);
    alive.send(&json!({ "cmd": "publish", "channel": "c", "payload": "still here" }));
    late.wait_from(0, "message", ONLINE, |event| event["payload"] == "still here");
}

/// No key is distributed: a member verifies the directory's name with the CA certificate.
#[test]
fn members_verify_directory_by_certificate_name() {
    let place = Place::open();
    let ca = place.path("ca");
    let cert = |args: &[&str]| run(peerchannel([&["cert"], args].concat()), "", ONLINE).expect(0, &[]);
    let folder = ca.to_str().unwrap().to_owned();
    cert(&["ca", &folder]);
    for name in ["directory.plant", "ann", "bob"] {
        cert(&["issue", &folder, name]);
    }
    let file = |name: &str| ca.join(name).to_str().unwrap().to_owned();
    let shown = [file("directory.plant.pem"), file("directory.plant.key")];
    let service = directory_with(&place, "127.0.0.1:0", &["--cert", &shown[0], "--key", &shown[1]]);
    let ready = service.wait("listening", STARTUP_LIMIT);
    let named = ready.event["named"].as_str().unwrap().to_owned();
    assert!(named.starts_with("service:directory.plant@127.0.0.1:"), "{named}");

    let node = |name: &str, directory: &str| {
        let mut command = peerchannel(["node", "plant", "--json", "--listen", "127.0.0.1:0", "--resolver"]);
        command.args([directory, "--ca", &file("ca.pem"), "--cert", &file(&format!("{name}.pem"))]);
        command.args(["--key", &file(&format!("{name}.key"))]);
        Proc::start(name, command)
    };
    let (ann, bob) = (node("ann", &named), node("bob", &named));
    ann.wait("online", ONLINE);
    bob.wait("online", ONLINE);
    let fooled = node("ann", &named.replace("directory", "other"));
    let failed = fooled.wait("resolver_failed", ONLINE);
    let why = failed.event["detail"].as_str().unwrap();
    assert!(why.contains("its certificate is for \"directory.plant\""), "{why}");

    // Without a CA, a name is treated as a mistyped key.
    let mut slip = peerchannel(["node", "m", "--json", "--open", "--listen", "127.0.0.1:0"]);
    slip.args(["--resolver", &named]);
    run(slip, "", ONLINE).expect(2, &["not a node key of 64 hex digits"]);
}
