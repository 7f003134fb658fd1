//! Port mapping on UPnP gateways that grant only permanent leases or have other restrictions.
//!
//! A release has short timeouts, so the tests freeze tokio's clock for it and advance the clock themselves.

use std::net::{SocketAddr, UdpSocket};
use std::sync::mpsc;
use std::time::Duration;

use peerchannel::Mesh;
use peerchannel_nat::PortMapper;
use peerchannel_netlab::{Access, Host, Lab};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::advance;

use crate::gateway::{Entry, Gateway, Quirks, READ, Table, UNPARSABLE};
use crate::has_lab;

const PORT: u16 = 4555;

/// The description of the mappings that nodes request.
const NODE: &str = "peerchannel-autoremove";

fn permanent() -> Quirks {
    Quirks { timed_lease_error: Some(725), ..Quirks::default() }
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// Runs `test` on a host behind a gateway with these quirks.
fn check(quirks: Quirks, test: impl AsyncFnOnce(&Host, &Gateway) + Send + 'static) {
    if has_lab() {
        let mut lab = Lab::new().unwrap();
        let host = lab.host(Access::Home).unwrap();
        let gateway = Gateway::start(&host, quirks).unwrap();
        let result = host.clone().enter(move || {
            runtime().block_on(test(&host, &gateway));
            Ok(())
        });
        assert!(result.is_ok(), "{quirks:?}");
    }
}

/// The socket and the port mapper of a node.
struct Node {
    mapper: PortMapper,
    network: watch::Sender<u64>,
    socket: UdpSocket,
}

impl Node {
    fn start(port: u16) -> Self {
        let (network, changes) = watch::channel(0);
        let socket = UdpSocket::bind(("0.0.0.0", port)).unwrap();
        Self { mapper: PortMapper::start(port.try_into().unwrap(), changes), network, socket }
    }

    /// Starts a node and waits for its mapping.
    async fn mapped(port: u16) -> Self {
        let node = Self::start(port);
        until("a mapping", || node.port().is_some()).await;
        node
    }

    /// Returns the external port.
    fn port(&self) -> Option<u16> {
        self.mapper.mapping().borrow().map(|mapping| mapping.external.port())
    }

    /// Reports a network change, and waits until the renewal has led to another external port or to none.
    async fn remap(&self) {
        let port = self.port();
        self.network.send_replace(0);
        until("another mapping", || self.port() != port).await;
    }

    /// Stops the node without releasing its mapping, and returns the external port.
    async fn crash(self) -> Option<u16> {
        let (port, local) = (self.port(), self.socket.local_addr().unwrap());
        drop(self);
        // A child process of another test holds a copy of the socket between its fork and its exec. Binding
        // to check for that could create another copy, so the kernel's list of sockets is read instead.
        let address = format!(" 00000000:{:04X} ", local.port());
        let sockets = || std::fs::read_to_string("/proc/thread-self/net/udp").unwrap();
        until("the socket to close", || !sockets().contains(&address)).await;
        port
    }

    /// Closes the port mapper. No timeout expires meanwhile.
    async fn close(self) {
        let _clock = FrozenClock::new();
        finish(self.mapper.close()).await;
    }
}

/// Stops tokio's clock until it is dropped. A paused clock alone would skip to the next timer whenever the
/// runtime waits for the gateway, but it does not while a blocking task runs.
struct FrozenClock {
    _blocker: mpsc::Sender<()>,
}

impl FrozenClock {
    fn new() -> Self {
        let (blocker, blocked) = mpsc::channel();
        tokio::time::pause();
        spawn_blocking(move || blocked.recv());
        Self { _blocker: blocker }
    }
}

impl Drop for FrozenClock {
    fn drop(&mut self) {
        tokio::time::resume();
    }
}

/// Waits for a condition, in real time.
async fn until(what: &str, holds: impl Fn() -> bool) {
    for _ in 0..1500 {
        if holds() {
            return;
        }
        spawn_blocking(|| std::thread::sleep(Duration::from_millis(20))).await.unwrap();
    }
    panic!("timed out waiting for {what}");
}

async fn finish(work: impl Future<Output = ()> + Send + 'static) {
    let task = tokio::spawn(work);
    until("the task to end", || task.is_finished()).await;
    task.await.unwrap();
}

fn entry(target: impl Into<SocketAddr>, description: &str) -> Entry {
    Entry { target: target.into(), description: description.into(), seconds: 0 }
}

/// Returns a table in which a node on another host has `PORT`.
fn foreign_table() -> Table {
    Table::from([(PORT, entry(([192, 168, 0, 99], PORT), NODE))])
}

/// Returns entries that map `ports` to another host.
fn others(ports: std::ops::Range<u16>, description: &str) -> Table {
    ports.map(|port| (port, entry(([192, 168, 0, 99], port), description))).collect()
}

/// Gives the host another address on its network, and returns its socket address for `PORT`.
fn renumber(host: &Host) -> SocketAddr {
    let [a, b, c, _] = host.ip.octets();
    let commands = format!(
        "addr flush dev e0\naddr add {a}.{b}.{c}.77/24 dev e0\nroute replace default via {a}.{b}.{c}.1"
    );
    host.ip(&commands).unwrap();
    ([a, b, c, 77], PORT).into()
}

/// Joins a mesh at `PORT` and waits for its mapping.
async fn join(gateway: &Gateway) -> Mesh {
    let join = Mesh::join("lab").open().resolver("none").listen(SocketAddr::from(([0; 4], PORT)));
    let mesh = join.port_mapping(true).await.unwrap();
    for _ in 0..1500 {
        if mesh.status().await.unwrap().mapped.is_some() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(gateway.table().contains_key(&PORT));
    mesh
}

#[test]
fn lease_is_permanent_only_if_required_and_removed_on_leave() {
    for (timed_lease_error, seconds) in [(None, 600), (Some(725), 0), (Some(402), 0)] {
        check(Quirks { timed_lease_error, ..Quirks::default() }, async move |host, gateway| {
            let mesh = join(gateway).await;
            let granted = gateway.table()[&PORT].clone();
            assert_eq!((granted.target, granted.seconds), ((host.ip, PORT).into(), seconds));
            let _clock = FrozenClock::new();
            tokio::spawn(async move { mesh.leave().await });
            until("the removal", || gateway.table().is_empty()).await;
        });
    }
}

#[test]
fn slow_leave_removes_the_mapping_from_a_slow_gateway() {
    check(permanent(), async |host, gateway| {
        let mesh = join(gateway).await;
        // The neighbor's runtime stops once it has joined, so the leave waits 1 s for a custodian.
        let resolver = format!("static:{}:{PORT}", host.ip);
        let neighbor = host.thread(move || {
            let runtime = runtime();
            let mesh = runtime.block_on(async {
                let mesh = Mesh::join("lab").open().resolver(resolver.as_str()).await.unwrap();
                tokio::time::timeout(Duration::from_secs(30), mesh.wait_online()).await.unwrap().unwrap();
                mesh
            });
            Ok((mesh, runtime))
        });
        until("the neighbor", || neighbor.is_finished()).await;
        let neighbor = neighbor.join().unwrap().unwrap();
        drop(mesh.channel("lab").publish("never committed").await.unwrap());

        gateway.stall(READ);
        let (clock, reads) = (FrozenClock::new(), gateway.count(READ));
        let leaving = mesh.clone();
        tokio::spawn(async move { leaving.leave().await });
        for _ in 0..110 {
            advance(Duration::from_millis(10)).await;
        }
        until("the check", || gateway.count(READ) > reads).await;
        advance(Duration::from_millis(300)).await;
        until("the removal", || gateway.table().is_empty()).await;
        drop(clock);
        neighbor.1.shutdown_background();
    });
}

#[test]
fn slow_reads_do_not_prevent_the_removal() {
    check(permanent(), async |_, gateway| {
        let node = Node::mapped(PORT).await;
        gateway.stall(READ);
        let (_clock, reads) = (FrozenClock::new(), gateway.count(READ));
        let closed = tokio::spawn(node.mapper.close());
        until("the check", || gateway.count(READ) > reads).await;
        advance(Duration::from_millis(300)).await;
        until("the close", || closed.is_finished()).await;
        assert_eq!(*gateway.table(), Table::new());
    });
}

#[test]
fn silent_gateway_delays_the_close_by_under_a_second() {
    check(permanent(), async |_, gateway| {
        let node = Node::mapped(PORT).await;
        gateway.stall("DeletePortMapping");
        let _clock = FrozenClock::new();
        let closed = tokio::spawn(node.mapper.close());
        until("the removal", || gateway.table().is_empty()).await;
        advance(Duration::from_millis(800)).await;
        until("the close", || closed.is_finished()).await;
    });
}

#[test]
fn release_reads_the_table_only_up_to_its_entry() {
    check(permanent(), async |_, gateway| {
        *gateway.table() = others(7000..7010, "a game");
        let node = Node::mapped(PORT).await;
        let reads = gateway.count(READ);
        node.close().await;
        assert_eq!(gateway.count(READ), reads + 1);
        assert_eq!(*gateway.table(), others(7000..7010, "a game"));
    });
}

#[test]
fn close_during_the_request_removes_the_permanent_mapping() {
    check(permanent(), async |_, gateway| {
        gateway.stall("AddPortMapping");
        let node = Node::start(PORT);
        until("the request", || !gateway.table().is_empty()).await;
        node.close().await;
        assert_eq!(*gateway.table(), Table::new());
    });
}

#[test]
fn only_mappings_of_crashed_local_nodes_are_removed() {
    check(permanent(), async |host, gateway| {
        let mut expected = foreign_table();
        expected.insert(7000, entry((host.ip, 7000), "a game"));
        gateway.table().clone_from(&expected);
        let _running = Node::mapped(5000).await;
        for port in [5001, 5002, 5003, 5003] {
            assert_eq!(Node::mapped(port).await.crash().await, Some(port));
        }
        expected.extend([5000, 5003].map(|port| (port, entry((host.ip, port), NODE))));
        assert_eq!(*gateway.table(), expected);
    });
}

#[test]
fn manual_forwards_named_after_the_program_are_spared() {
    for quirks in [permanent(), Quirks::default()] {
        check(quirks, async |host, gateway| {
            let manual = Table::from([PORT, 7000].map(|port| (port, entry((host.ip, port), "peerchannel"))));
            gateway.table().clone_from(&manual);
            Node::mapped(PORT).await.close().await;
            assert_eq!(*gateway.table(), manual);
        });
    }
}

#[test]
fn taken_port_is_avoided_and_restarts_reuse_one_mapping() {
    for quirks in [
        permanent(),
        Quirks { hides_table: true, ..permanent() },
        Quirks { overwrites: true, ..permanent() },
        Quirks { overwrites: true, ..Quirks::default() },
    ] {
        check(quirks, async |_, gateway| {
            *gateway.table() = foreign_table();
            let port = Node::mapped(PORT).await.crash().await;
            assert_ne!(port, Some(PORT));
            let restarted = Node::mapped(PORT).await;
            assert_eq!(restarted.port(), port);
            restarted.close().await;
            assert_eq!(*gateway.table(), foreign_table());
        });
    }
}

#[test]
fn unparsable_entry_does_not_hide_the_next_ones() {
    check(Quirks { overwrites: true, ..permanent() }, async |_, gateway| {
        let mut table = foreign_table();
        table.extend(others(80..82, UNPARSABLE));
        gateway.table().clone_from(&table);
        let node = Node::mapped(PORT).await;
        assert_ne!(node.port(), Some(PORT));
        node.close().await;
        assert_eq!(*gateway.table(), table);
    });
}

#[test]
fn renewal_restores_a_permanent_mapping_only_if_it_is_absent() {
    for (unparsable, is_restored) in [(0, true), (1, false), (40, false)] {
        check(Quirks { overwrites: true, ..permanent() }, async move |_, gateway| {
            let node = Node::mapped(PORT).await;
            let mut table = others(80..81, "a server");
            table.extend(others(PORT..PORT + unparsable, UNPARSABLE));
            gateway.table().clone_from(&table);
            let (_clock, renewals) = (FrozenClock::new(), gateway.count("GetExternalIPAddress"));
            node.network.send_replace(0);
            until("the renewal", || gateway.count("GetExternalIPAddress") > renewals).await;
            assert_eq!(*gateway.table() != table, is_restored);
            assert!(gateway.count(READ) < 40);
        });
    }
}

#[test]
fn gateway_that_needs_equal_ports_maps_only_a_free_one() {
    check(Quirks { needs_same_port: true, ..permanent() }, async |_, gateway| {
        *gateway.table() = foreign_table();
        let (refused, mapped) = (Node::start(PORT), Node::mapped(5000).await);
        until("the refusal", || gateway.has_refused_with(724)).await;
        assert_eq!((refused.port(), mapped.port()), (None, Some(5000)));
        refused.close().await;
        mapped.close().await;
        assert_eq!(*gateway.table(), foreign_table());
    });
}

#[test]
fn close_spares_a_port_that_the_gateway_has_reassigned() {
    for quirks in [
        Quirks { overwrites: true, ..permanent() },
        Quirks { hides_table: true, ..permanent() },
        Quirks::default(),
    ] {
        check(quirks, async |_, gateway| {
            let node = Node::mapped(PORT).await;
            *gateway.table() = foreign_table();
            node.close().await;
            assert_eq!(*gateway.table(), foreign_table());
        });
    }
}

#[test]
fn expired_lease_is_not_deleted() {
    check(Quirks::default(), async |_, gateway| {
        let node = Node::mapped(PORT).await;
        *gateway.table() = foreign_table();
        gateway.stall(READ);
        let _clock = FrozenClock::new();
        advance(Duration::from_secs(601)).await;
        finish(node.mapper.close()).await;
        assert_eq!(*gateway.table(), foreign_table());
    });
}

#[test]
fn timed_lease_of_a_former_address_is_not_deleted() {
    check(Quirks::default(), async |host, gateway| {
        let node = Node::mapped(PORT).await;
        *gateway.table() = foreign_table();
        renumber(host);
        node.network.send_replace(0);
        until("the new mapping", || gateway.count("AddPortMapping") > 1).await;
        assert_eq!(gateway.table()[&PORT], foreign_table()[&PORT]);
    });
}

#[test]
fn permanent_mapping_follows_a_new_local_address() {
    for is_interrupted in [false, true] {
        check(permanent(), async move |host, gateway| {
            let node = Node::mapped(PORT).await;
            let expected = Table::from([(PORT, entry(renumber(host), NODE))]);
            if is_interrupted {
                gateway.set_down(true);
                node.remap().await;
                gateway.set_down(false);
            }
            node.network.send_replace(0);
            until("the new mapping", || *gateway.table() == expected).await;
        });
    }
}

#[test]
fn permanent_lease_is_released_after_a_failed_renewal() {
    check(Quirks { hides_table: true, ..permanent() }, async |_, gateway| {
        *gateway.table() = foreign_table();
        let node = Node::mapped(PORT).await;
        // The gateway fails the renewal but retains the mapping. The next request gets the preferred port.
        gateway.table().remove(&PORT);
        gateway.fail_next("AddPortMapping");
        node.remap().await;
        assert_eq!((node.port(), gateway.table().len()), (Some(PORT), 2));
        node.close().await;
        assert_eq!(*gateway.table(), Table::new());
    });
}
