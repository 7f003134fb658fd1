//! Real processes that know a name and a resolver, and become one mesh: a row for each way.
//!
//! A row is a test, a function that starts six nodes, and what `doctor` says to somebody who looks
//! there for a mesh that nobody is in.

#[path = "../../../resolver/tests/resolvers/dns_server.rs"]
mod dns_server;

use std::any::Any;
use std::net::{Ipv4Addr, UdpSocket};
use std::process::Command;
use std::time::Duration;

use dns_server::{DnsServer, a, srv};
use mainline::Testnet;
use serde_json::json;

#[cfg(unix)]
use crate::common;
use crate::common::{ONLINE, Place, Proc, peerchannel, run, timing};

/// How long six nodes may take from their start until each heard each of the others.
const HEARD: Duration = Duration::from_secs(10);

/// The same through a DHT, where each step takes seconds.
const HEARD_BY_DHT: Duration = Duration::from_secs(30);

const NODES: usize = 6;

/// What `doctor` says of a resolver that answers and finds nobody.
const KNOWS_NOBODY: &[&str] = &["answers, but knows no other node of this mesh"];

/// One way to find a mesh.
struct Row {
    /// What the nodes find each other by.
    by: &'static str,
    heard: Duration,
    /// Open or with a password. The password also decides under which key a resolver lists the mesh.
    place: fn() -> Place,
    /// Starts them, or says why that cannot be here.
    start: fn(&Place) -> Result<Six, String>,
    /// What `doctor` says of it where a mesh has nobody.
    nobody: &'static [&'static str],
}

/// The command with arguments, where the nodes are.
type CommandThere = Box<dyn Fn(&[&str]) -> Command>;

/// Six nodes that were started.
struct Six {
    nodes: Vec<Proc>,
    /// For somebody who comes later.
    command: CommandThere,
    /// How he finds them.
    resolvers: Vec<String>,
    /// What has to be there all the while.
    needed: Vec<Box<dyn Any>>,
}

#[test]
fn six_that_know_a_list_become_one_mesh() {
    let nobody = &["returned 1 candidate", "check the mesh name"];
    check(&Row { by: "a list", heard: HEARD, place: Place::open, start: by_list, nobody }).unwrap();
}

#[test]
fn six_that_have_a_ticket_become_one_mesh() {
    let nobody = &["the ticket is for the mesh \"m\", not \"nobodys\""];
    check(&Row { by: "a ticket", heard: HEARD, place: Place::new, start: by_ticket, nobody }).unwrap();
}

#[cfg(target_os = "linux")]
#[test]
fn six_on_one_lan_become_one_mesh() {
    let row = Row { by: "LAN", heard: HEARD, place: Place::open, start: by_lan, nobody: KNOWS_NOBODY };
    if let Err(why) = check(&row) {
        common::skip("six_on_one_lan_become_one_mesh", &why);
    }
}

#[test]
fn six_that_know_a_name_of_the_dns_become_one_mesh() {
    let nobody = &["returned 6 candidates", "check the mesh name"];
    check(&Row { by: "DNS", heard: HEARD, place: Place::open, start: by_dns, nobody }).unwrap();
}

#[test]
fn six_that_know_a_dht_become_one_mesh() {
    check(&Row { by: "DHT", heard: HEARD_BY_DHT, place: Place::new, start: by_dht, nobody: KNOWS_NOBODY })
        .unwrap();
}

#[test]
fn six_that_know_a_directory_become_one_mesh() {
    let row = Row {
        by: "a directory with a file",
        heard: HEARD,
        place: Place::new,
        start: by_file,
        nobody: KNOWS_NOBODY,
    };
    check(&row).unwrap();
}

#[test]
fn six_that_know_a_directory_without_a_file_become_one_mesh() {
    let row = Row {
        by: "a directory in memory",
        heard: HEARD,
        place: Place::open,
        start: by_memory,
        nobody: KNOWS_NOBODY,
    };
    check(&row).unwrap();
}

#[cfg(unix)]
#[test]
fn six_that_know_two_directories_of_one_database_become_one_mesh() {
    let row = Row {
        by: "directories with a database",
        heard: HEARD,
        place: Place::open,
        start: by_database,
        nobody: KNOWS_NOBODY,
    };
    if let Err(why) = check(&row) {
        common::skip("six_that_know_two_directories_of_one_database_become_one_mesh", &why);
    }
}

#[test]
fn a_dead_resolver_does_not_keep_six_from_finding_each_other_by_a_live_one() {
    let nobody =
        &["directory at 127.0.0.1", "DHT entered by", "returned 6 candidates", "check the mesh name"];
    check(&Row {
        by: "DNS beside two that are dead",
        heard: HEARD,
        place: Place::open,
        start: by_one_of_three,
        nobody,
    })
    .unwrap();
}

/// They become one mesh, each hears all the others, and who comes later is told by `doctor` whom it
/// found, or why nobody.
fn check(row: &Row) -> Result<(), String> {
    let place = (row.place)();
    let mut six = (row.start)(&place)?;
    talk(row, &mut six.nodes);

    let mut options = vec![place.credential().to_str().unwrap()];
    options.extend(six.resolvers.iter().flat_map(|resolver| ["--resolver", resolver]));
    let doctor = |mesh: &str| {
        // It ends as soon as it is admitted; of a mesh without members it waits all the time.
        let share = if mesh == "m" { 1 } else { 2 };
        let patience = format!("{}s", row.heard.as_secs() / share);
        let command = (six.command)(&[&["doctor", mesh, "--timeout", &patience], &options[..]].concat());
        run(command, "", row.heard)
    };
    let ran = doctor("m");
    assert!(ran.stdout.contains(" candidate") && ran.stdout.contains("admitted this node"), "{}", ran.stdout);
    let ran = doctor("nobodys");
    let said = ran.stdout + &ran.stderr;
    for part in row.nobody {
        assert!(said.contains(part), "{part:?} is missing in:\n{said}");
    }
    assert!(!ran.status.success(), "{said}");
    drop(six.needed);
    Ok(())
}

fn talk(row: &Row, nodes: &mut [Proc]) {
    let others = NODES as u64 - 1;
    for node in &mut *nodes {
        node.wait_neighbors(others, row.heard);
    }
    for (index, node) in nodes.iter_mut().enumerate() {
        node.send(&json!({ "cmd": "publish", "channel": "c", "payload": format!("from {index}") }));
    }
    for (index, node) in nodes.iter().enumerate() {
        for other in (0..NODES).filter(|&other| other != index) {
            let text = format!("from {other}");
            node.wait_from(0, "message", row.heard, |event| event["payload"] == json!(text));
        }
    }
    // The first may have been there before, for the others to be told of.
    timing(&format!("six nodes find each other by {}", row.by), row.heard, nodes[1].started.elapsed());
}

/// Nodes on loopback, started at once and all alike.
fn alike(place: &Place, count: usize, resolvers: &[String]) -> Vec<Proc> {
    let options: Vec<&str> = resolvers.iter().flat_map(|resolver| ["--resolver", resolver]).collect();
    (0..count).map(|index| place.node_at(&format!("n{index}"), &options)).collect()
}

fn six(nodes: Vec<Proc>, resolvers: Vec<String>, needed: impl Any) -> Result<Six, String> {
    let command = Box::new(|args: &[&str]| peerchannel([args, &["--listen", "127.0.0.1:0"]].concat()));
    Ok(Six { nodes, resolvers, command, needed: vec![Box::new(needed)] })
}

/// One that is there, and five that have its address.
fn by_list(place: &Place) -> Result<Six, String> {
    let first = place.node("first", &[]);
    let resolvers = vec![format!("static:{}", first.addr())];
    let mut nodes = vec![first];
    nodes.extend(alike(place, NODES - 1, &resolvers));
    six(nodes, resolvers, ())
}

/// One that is there, and five that were invited.
fn by_ticket(place: &Place) -> Result<Six, String> {
    let first = place.node("first", &[]);
    let mut invite = peerchannel(["invite", "m", "--listen", "127.0.0.1:0", "--password-file"]);
    invite.arg(place.path("password")).args(["--resolver", &format!("static:{}", first.addr())]);
    let ran = run(invite, "", ONLINE);
    ran.expect(0, &[]);
    let resolvers = vec![format!("ticket:{}", ran.stdout.trim())];
    let mut nodes = vec![first];
    nodes.extend(alike(place, NODES - 1, &resolvers));
    six(nodes, resolvers, ())
}

/// Three nodes on each of two hosts that a cable joins, told nothing but the mesh's name.
#[cfg(target_os = "linux")]
fn by_lan(place: &Place) -> Result<Six, String> {
    let cable = common::cable::Cable::new()?;
    let nodes = (0..NODES).map(|index| cable.node(index % 2, &format!("n{index}"), place, &[])).collect();
    let command = Box::new(move |args: &[&str]| cable.command(0, args));
    Ok(Six { nodes, resolvers: Vec::new(), command, needed: Vec::new() })
}

/// A name server that lists the nodes as they start, as an orchestrator's does.
fn by_dns(place: &Place) -> Result<Six, String> {
    by_dns_beside(place, &[])
}

fn by_dns_beside(place: &Place, dead: &[String]) -> Result<Six, String> {
    let server = DnsServer::start();
    let resolvers = [dead, &[format!("dns:mesh.test@{}", server.address)]].concat();
    let nodes = alike(place, NODES, &resolvers);
    let port = |node: &Proc| node.addr().rsplit_once(':').unwrap().1.parse().unwrap();
    let listed = nodes.iter().map(|node| srv("_peerchannel._udp.mesh.test.", 1, 0, port(node), "host.test."));
    server.serve(listed.chain([a("host.test.", 1, 1)]));
    six(nodes, resolvers, server)
}

/// A DHT of twenty nodes, of which two are known.
fn by_dht(place: &Place) -> Result<Six, String> {
    let testnet = Testnet::builder(20).bind_address(Ipv4Addr::LOCALHOST).build().unwrap();
    let resolvers = vec![format!("dht:{},{}", testnet.bootstrap[0], testnet.bootstrap[1])];
    six(alike(place, NODES, &resolvers), resolvers, testnet)
}

fn by_file(place: &Place) -> Result<Six, String> {
    by_directory(place, place.path("directory.db").to_str().unwrap(), NODES)
}

fn by_memory(place: &Place) -> Result<Six, String> {
    by_directory(place, "memory", NODES)
}

fn by_directory(place: &Place, store: &str, count: usize) -> Result<Six, String> {
    let serve = ["resolver", "serve", "--json", "--listen", "127.0.0.1:0", "--store", store, "--identity"];
    let mut serve = peerchannel(serve);
    serve.arg(place.path("directory.key"));
    let service = Proc::start("directory", serve);
    let resolvers = vec![service.wait("listening", ONLINE).event["resolver"].as_str().unwrap().to_owned()];
    six(alike(place, count, &resolvers), resolvers, service)
}

/// Half of the nodes know one directory and half another; what joins these is their database.
#[cfg(unix)]
fn by_database(place: &Place) -> Result<Six, String> {
    let postgres = common::postgres::Postgres::start()?;
    let mut one = by_directory(place, &postgres.url(), NODES / 2)?;
    let other = by_directory(place, &postgres.url(), NODES - NODES / 2)?;
    one.nodes.extend(other.nodes);
    one.needed.extend(other.needed);
    one.needed.push(Box::new(postgres));
    Ok(one)
}

/// Nobody at one address, somebody who never answers at another, and the DNS.
fn by_one_of_three(place: &Place) -> Result<Six, String> {
    let closed = place.reserve_address();
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let dead = [format!("service:{closed}"), format!("dht:{}", silent.local_addr().unwrap())];
    let mut six = by_dns_beside(place, &dead)?;
    six.needed.push(Box::new(silent));
    Ok(six)
}
