//! Port mapping on UPnP gateways that grant only permanent leases or have other restrictions.

use std::net::{SocketAddr, UdpSocket};
use std::thread::sleep;
use std::time::Duration;

use peerchannel::Mesh;
use peerchannel_netlab::{Access, Host, Lab};
use tokio::runtime::{Builder, Runtime};

use crate::gateway::{Entry, Gateway, Quirks, Table};
use crate::has_lab;

const PORT: u16 = 4555;

fn permanent() -> Quirks {
    Quirks { timed_lease_error: Some(725), ..Quirks::default() }
}

/// Runs `test` on a host behind a gateway with these quirks.
fn check(quirks: Quirks, test: impl FnOnce(&Host, &Gateway) + Send + 'static) {
    if has_lab() {
        let mut lab = Lab::new().unwrap();
        let host = lab.host(Access::Home).unwrap();
        let gateway = Gateway::start(&host, quirks).unwrap();
        let result = host.clone().enter(move || {
            test(&host, &gateway);
            Ok(())
        });
        assert!(result.is_ok(), "{quirks:?}");
    }
}

/// A node in the current namespace.
struct Node {
    runtime: Runtime,
    mesh: Mesh,
}

impl Node {
    fn start(port: u16) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let join = Mesh::join("lab").open().resolver("none").listen(SocketAddr::from(([0; 4], port)));
        Self { mesh: runtime.block_on(join.port_mapping(true).into_future()).unwrap(), runtime }
    }

    fn mapped_port(&self) -> Option<u16> {
        self.runtime.block_on(self.mesh.status()).unwrap().mapped.map(|mapped| mapped.port())
    }

    fn await_mapping(&self) -> u16 {
        until("a mapping", || self.mapped_port().is_some());
        self.mapped_port().unwrap()
    }

    /// Stops the node without a leave once it has a mapping, and returns the external port.
    fn crash_when_mapped(self) -> u16 {
        let (port, local) = (self.await_mapping(), self.mesh.local_address());
        drop(self);
        until("the socket to close", || UdpSocket::bind(local).is_ok());
        port
    }

    fn leave(self) {
        self.runtime.block_on(self.mesh.leave());
    }
}

fn until(what: &str, holds: impl Fn() -> bool) {
    let mut polls = (0..1500).inspect(|_| sleep(Duration::from_millis(20)));
    assert!(polls.any(|_| holds()), "timed out waiting for {what}");
}

fn entry(target: impl Into<SocketAddr>, description: &str) -> Entry {
    Entry { target: target.into(), description: description.into(), seconds: 0 }
}

/// Returns a table in which a node on another host has `PORT`.
fn foreign_table() -> Table {
    Table::from([(PORT, entry(([192, 168, 0, 99], PORT), "peerchannel"))])
}

#[test]
fn lease_is_permanent_only_if_required_and_removed_on_leave() {
    for (timed_lease_error, seconds) in [(None, 600), (Some(725), 0), (Some(402), 0)] {
        check(Quirks { timed_lease_error, ..Quirks::default() }, move |host, gateway| {
            let node = Node::start(PORT);
            assert_eq!(node.await_mapping(), PORT);
            assert_eq!(
                *gateway.table(),
                [(PORT, Entry { seconds, ..entry((host.ip, PORT), "peerchannel") })].into()
            );
            node.leave();
            until("the removal", || gateway.table().is_empty());
        });
    }
}

#[test]
fn leave_during_the_request_removes_the_permanent_mapping() {
    check(Quirks { delay: Duration::from_millis(500), ..permanent() }, |_, gateway| {
        let node = Node::start(PORT);
        until("the request", || !gateway.table().is_empty());
        node.leave();
        assert_eq!(*gateway.table(), Table::new());
    });
}

#[test]
fn only_mappings_of_crashed_local_nodes_are_removed() {
    check(permanent(), |host, gateway| {
        let mut expected = foreign_table();
        expected.insert(7000, entry((host.ip, 7000), "a game"));
        gateway.table().clone_from(&expected);
        let running = Node::start(5000);
        running.await_mapping();
        for port in [5001, 5002, 5003, 5003] {
            assert_eq!(Node::start(port).crash_when_mapped(), port);
        }
        expected.extend([5000, 5003].map(|port| (port, entry((host.ip, port), "peerchannel"))));
        assert_eq!(*gateway.table(), expected);
    });
}

#[test]
fn taken_port_is_avoided_and_restarts_reuse_one_mapping() {
    for quirks in [
        permanent(),
        Quirks { hides_table: true, ..permanent() },
        Quirks { overwrites: true, ..permanent() },
        Quirks { overwrites: true, ..Quirks::default() },
    ] {
        check(quirks, |_, gateway| {
            *gateway.table() = foreign_table();
            let port = Node::start(PORT).crash_when_mapped();
            assert_ne!(port, PORT);
            let restarted = Node::start(PORT);
            assert_eq!(restarted.await_mapping(), port);
            restarted.leave();
            until("the removal", || *gateway.table() == foreign_table());
        });
    }
}

#[test]
fn gateway_that_needs_equal_ports_maps_only_a_free_one() {
    check(Quirks { needs_same_port: true, ..permanent() }, |_, gateway| {
        *gateway.table() = foreign_table();
        let (refused, mapped) = (Node::start(PORT), Node::start(5000));
        assert_eq!(mapped.await_mapping(), 5000);
        until("the refusal", || gateway.has_refused_with(724));
        assert_eq!(refused.mapped_port(), None);
        refused.leave();
        mapped.leave();
        assert_eq!(*gateway.table(), foreign_table());
    });
}

#[test]
fn leave_spares_a_port_that_the_gateway_has_reassigned() {
    for quirks in [Quirks { overwrites: true, ..permanent() }, Quirks { hides_table: true, ..permanent() }] {
        check(quirks, |_, gateway| {
            let node = Node::start(PORT);
            node.await_mapping();
            *gateway.table() = foreign_table();
            node.leave();
            assert_eq!(*gateway.table(), foreign_table());
        });
    }
}

#[test]
fn permanent_mapping_follows_a_new_local_address() {
    check(permanent(), |host, gateway| {
        let node = Node::start(PORT);
        node.await_mapping();
        let [a, b, c, _] = host.ip.octets();
        let renumber = format!(
            "addr flush dev e0\naddr add {a}.{b}.{c}.77/24 dev e0\nroute replace default via {a}.{b}.{c}.1"
        );
        host.ip(&renumber).unwrap();
        let expected = Table::from([(PORT, entry(([a, b, c, 77], PORT), "peerchannel"))]);
        until("the new mapping", || *gateway.table() == expected);
    });
}
