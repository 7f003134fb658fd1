//! End-to-end tests of discovery, with one test per resolver. The nodes must form a mesh from only its name
//! and that resolver.
//!
//! Each test case is a `Row`. It gives a function that starts six nodes, and the expected output of `doctor`
//! for a mesh without members.

#[path = "../../../resolver/tests/resolvers/dns_server.rs"]
pub(crate) mod dns_server;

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

/// Time limit from starting six nodes until each has a message from every other.
const EXCHANGE_LIMIT: Duration = Duration::from_secs(10);

/// Time limit for six nodes to exchange messages when they meet through a DHT, where each step takes seconds.
const DHT_EXCHANGE_LIMIT: Duration = Duration::from_secs(30);

const NODES: usize = 6;

/// The output of `doctor` for a resolver that answers with no nodes.
const NO_NODES_FOUND: &[&str] = &["answers, but knows no other node of this mesh"];

/// The test case for one discovery method.
struct Row {
    /// The name of the discovery method.
    by: &'static str,
    heard: Duration,
    /// Creates the test environment, for either an open mesh or one with a password. A password also
    /// determines the key under which a resolver lists the mesh.
    place: fn() -> Place,
    /// Starts the nodes, or returns why this machine cannot.
    start: fn(&Place) -> Result<Six, String>,
    /// The expected output of `doctor` for a mesh without members.
    empty_mesh_output: &'static [&'static str],
}

/// Builds a command from arguments, to run on the nodes' network.
type CommandBuilder = Box<dyn Fn(&[&str]) -> Command>;

/// Six running nodes, and the servers and sockets through which they discover each other.
struct Six {
    nodes: Vec<Proc>,
    /// Builds the command for a node that joins after the first six.
    command: CommandBuilder,
    /// The resolver URIs for a node that joins after the first six.
    resolvers: Vec<String>,
    /// Servers and sockets that must stay alive during the test.
    needed: Vec<Box<dyn Any>>,
}

#[test]
fn mesh_forms_via_static_list() {
    let empty_mesh_output = &["returned 1 candidate", "check the mesh name"];
    check(&Row {
        by: "a list",
        heard: EXCHANGE_LIMIT,
        place: Place::open,
        start: by_list,
        empty_mesh_output,
    })
    .unwrap();
}

#[test]
fn mesh_forms_via_ticket() {
    let empty_mesh_output = &["the ticket is for the mesh \"m\", not \"nobodys\""];
    check(&Row {
        by: "a ticket",
        heard: EXCHANGE_LIMIT,
        place: Place::new,
        start: by_ticket,
        empty_mesh_output,
    })
    .unwrap();
}

#[cfg(target_os = "linux")]
#[test]
fn mesh_forms_via_lan_discovery() {
    let row = Row {
        by: "LAN",
        heard: EXCHANGE_LIMIT,
        place: Place::open,
        start: by_lan,
        empty_mesh_output: NO_NODES_FOUND,
    };
    if let Err(why) = check(&row) {
        common::skip("mesh_forms_via_lan_discovery", &why);
    }
}

#[test]
fn mesh_forms_via_dns() {
    let empty_mesh_output = &["returned 6 candidates", "check the mesh name"];
    check(&Row { by: "DNS", heard: EXCHANGE_LIMIT, place: Place::open, start: by_dns, empty_mesh_output })
        .unwrap();
}

#[test]
fn mesh_forms_via_dht() {
    check(&Row {
        by: "DHT",
        heard: DHT_EXCHANGE_LIMIT,
        place: Place::new,
        start: by_dht,
        empty_mesh_output: NO_NODES_FOUND,
    })
    .unwrap();
}

#[test]
fn mesh_forms_via_file_backed_directory() {
    let row = Row {
        by: "a directory with a file",
        heard: EXCHANGE_LIMIT,
        place: Place::new,
        start: by_file,
        empty_mesh_output: NO_NODES_FOUND,
    };
    check(&row).unwrap();
}

#[test]
fn mesh_forms_via_in_memory_directory() {
    let row = Row {
        by: "a directory in memory",
        heard: EXCHANGE_LIMIT,
        place: Place::open,
        start: by_memory,
        empty_mesh_output: NO_NODES_FOUND,
    };
    check(&row).unwrap();
}

#[cfg(unix)]
#[test]
fn mesh_forms_via_directories_sharing_a_database() {
    let row = Row {
        by: "directories with a database",
        heard: EXCHANGE_LIMIT,
        place: Place::open,
        start: by_database,
        empty_mesh_output: NO_NODES_FOUND,
    };
    if let Err(why) = check(&row) {
        common::skip("mesh_forms_via_directories_sharing_a_database", &why);
    }
}

#[test]
fn mesh_forms_despite_dead_resolvers() {
    let empty_mesh_output =
        &["directory at 127.0.0.1", "DHT entered by", "returned 6 candidates", "check the mesh name"];
    check(&Row {
        by: "DNS beside two that are dead",
        heard: EXCHANGE_LIMIT,
        place: Place::open,
        start: by_one_of_three,
        empty_mesh_output,
    })
    .unwrap();
}

/// Checks that the nodes form one mesh and exchange messages, and that `doctor` reports the members it found,
/// or why it found none.
fn check(row: &Row) -> Result<(), String> {
    let place = (row.place)();
    let mut six = (row.start)(&place)?;
    exchange_messages(row, &mut six.nodes);

    let mut options = vec![place.credential().to_str().unwrap()];
    options.extend(six.resolvers.iter().flat_map(|resolver| ["--resolver", resolver]));
    let doctor = |mesh: &str| {
        // `doctor` exits as soon as it is admitted, but waits for the whole timeout if the mesh has no
        // members.
        let share = if mesh == "m" { 1 } else { 2 };
        let patience = format!("{}s", row.heard.as_secs() / share);
        let command = (six.command)(&[&["doctor", mesh, "--timeout", &patience], &options[..]].concat());
        run(command, "", row.heard)
    };
    let ran = doctor("m");
    assert!(ran.stdout.contains(" candidate") && ran.stdout.contains("admitted this node"), "{}", ran.stdout);
    let ran = doctor("nobodys");
    let said = ran.stdout + &ran.stderr;
    for part in row.empty_mesh_output {
        assert!(said.contains(part), "{part:?} is missing in:\n{said}");
    }
    assert!(!ran.status.success(), "{said}");
    drop(six.needed);
    Ok(())
}

fn exchange_messages(row: &Row, nodes: &mut [Proc]) {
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
    // Measure from the second node: the first may have been started earlier, as the seed.
    timing(&format!("six nodes find each other by {}", row.by), row.heard, nodes[1].started.elapsed());
}

/// Starts `count` identically configured nodes on loopback.
fn start_nodes(place: &Place, count: usize, resolvers: &[String]) -> Vec<Proc> {
    let options: Vec<&str> = resolvers.iter().flat_map(|resolver| ["--resolver", resolver]).collect();
    (0..count).map(|index| place.node_at(&format!("n{index}"), &options)).collect()
}

fn six(nodes: Vec<Proc>, resolvers: Vec<String>, needed: impl Any) -> Result<Six, String> {
    let command = Box::new(|args: &[&str]| peerchannel([args, &["--listen", "127.0.0.1:0"]].concat()));
    Ok(Six { nodes, resolvers, command, needed: vec![Box::new(needed)] })
}

/// Starts one seed node, and five that have its address.
fn by_list(place: &Place) -> Result<Six, String> {
    let first = place.node("first", &[]);
    let resolvers = vec![format!("static:{}", first.addr())];
    let mut nodes = vec![first];
    nodes.extend(start_nodes(place, NODES - 1, &resolvers));
    six(nodes, resolvers, ())
}

/// Starts one node, and five that have a ticket to its mesh.
fn by_ticket(place: &Place) -> Result<Six, String> {
    let first = place.node("first", &[]);
    let mut invite = peerchannel(["invite", "m", "--listen", "127.0.0.1:0", "--password-file"]);
    invite.arg(place.path("password")).args(["--resolver", &format!("static:{}", first.addr())]);
    let ran = run(invite, "", ONLINE);
    ran.expect(0, &[]);
    let resolvers = vec![format!("ticket:{}", ran.stdout.trim())];
    let mut nodes = vec![first];
    nodes.extend(start_nodes(place, NODES - 1, &resolvers));
    six(nodes, resolvers, ())
}

/// Starts three nodes on each of two connected hosts, with no resolver option.
#[cfg(target_os = "linux")]
fn by_lan(place: &Place) -> Result<Six, String> {
    let cable = common::cable::Cable::new()?;
    let nodes = (0..NODES).map(|index| cable.node(index % 2, &format!("n{index}"), place, &[])).collect();
    let command = Box::new(move |args: &[&str]| cable.command(0, args));
    Ok(Six { nodes, resolvers: Vec::new(), command, needed: Vec::new() })
}

/// Starts six nodes and a DNS server. The server lists the nodes once they are running, as a container
/// orchestrator's DNS would.
fn by_dns(place: &Place) -> Result<Six, String> {
    by_dns_beside(place, &[])
}

fn by_dns_beside(place: &Place, dead: &[String]) -> Result<Six, String> {
    let server = DnsServer::start();
    let resolvers = [dead, &[format!("dns:mesh.test@{}", server.address)]].concat();
    let nodes = start_nodes(place, NODES, &resolvers);
    let port = |node: &Proc| node.addr().rsplit_once(':').unwrap().1.parse().unwrap();
    let listed = nodes.iter().map(|node| srv("_peerchannel._udp.mesh.test.", 1, 0, port(node), "host.test."));
    server.serve(listed.chain([a("host.test.", 1, 1)]));
    six(nodes, resolvers, server)
}

/// Starts six nodes and a DHT of twenty nodes, two of which are the bootstrap nodes.
fn by_dht(place: &Place) -> Result<Six, String> {
    let testnet = Testnet::builder(20).bind_address(Ipv4Addr::LOCALHOST).build().unwrap();
    let resolvers = vec![format!("dht:{},{}", testnet.bootstrap[0], testnet.bootstrap[1])];
    six(start_nodes(place, NODES, &resolvers), resolvers, testnet)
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
    six(start_nodes(place, count, &resolvers), resolvers, service)
}

/// Starts two directories that share a database, with half of the nodes on each.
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

/// Starts six nodes with three resolvers: a closed port, a socket that never answers, and working DNS.
fn by_one_of_three(place: &Place) -> Result<Six, String> {
    let closed = place.reserve_address();
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let dead = [format!("service:{closed}"), format!("dht:{}", silent.local_addr().unwrap())];
    let mut six = by_dns_beside(place, &dead)?;
    six.needed.push(Box::new(silent));
    Ok(six)
}
