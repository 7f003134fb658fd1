//! A userspace UDP relay that can partition processes on loopback. Nodes reach each other only through the
//! relay.
//!
//! The relay has one address `R_X` for each node X. When node Y sends a datagram to `R_X`, the relay forwards
//! it to X with the source address `R_Y`. Both ends thus agree on each other's addresses, and a partition
//! affects both directions.

use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

/// A relay between nodes, each assigned to one side of a partition.
pub(crate) struct Relay {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

struct Shared {
    // Per node index: the relay socket that represents the node, and the node's side.
    ports: Vec<(UdpSocket, usize)>,
    nodes: Mutex<Nodes>,
    cut: AtomicBool,
    over: AtomicBool,
}

#[derive(Default)]
struct Nodes {
    addresses: BTreeMap<usize, SocketAddr>,
    indices: BTreeMap<SocketAddr, usize>,
}

impl Relay {
    /// Creates a relay with one node per entry of `sides`.
    pub(crate) fn new(sides: &[usize]) -> Self {
        let port = |side: &usize| {
            let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
            socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
            (socket, *side)
        };
        let shared = Arc::new(Shared {
            ports: sides.iter().map(port).collect(),
            nodes: Mutex::default(),
            cut: AtomicBool::new(false),
            over: AtomicBool::new(false),
        });
        let threads = (0..sides.len())
            .map(|index| {
                let shared = shared.clone();
                std::thread::spawn(move || shared.forward(index))
            })
            .collect();
        Self { shared, threads }
    }

    /// Returns the address by which other nodes reach node `index`.
    pub(crate) fn address(&self, index: usize) -> String {
        self.shared.ports[index].0.local_addr().unwrap().to_string()
    }

    /// Registers the real address of node `index`. Its traffic is dropped until then.
    pub(crate) fn attach(&self, index: usize, address: &str) {
        let address: SocketAddr = address.parse().unwrap();
        let mut nodes = self.shared.nodes.lock().unwrap();
        nodes.addresses.insert(index, address);
        nodes.indices.insert(address, index);
    }

    /// Partitions the nodes into their assigned sides if `cut` is true, and otherwise ends the partition.
    pub(crate) fn cut(&self, cut: bool) {
        self.shared.cut.store(cut, Ordering::Relaxed);
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.shared.over.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

impl Shared {
    /// Forwards the datagrams addressed to node `to`.
    fn forward(&self, to: usize) {
        let (socket, side) = &self.ports[to];
        let mut datagram = vec![0; 65_536];
        while !self.over.load(Ordering::Relaxed) {
            // A read timeout, or an ICMP error for an earlier datagram.
            let Ok((length, sender)) = socket.recv_from(&mut datagram) else { continue };
            let nodes = self.nodes.lock().unwrap();
            let (Some(from), Some(target)) =
                (nodes.indices.get(&sender).copied(), nodes.addresses.get(&to).copied())
            else {
                continue;
            };
            drop(nodes);
            let (way, side_of_sender) = &self.ports[from];
            if side == side_of_sender || !self.cut.load(Ordering::Relaxed) {
                let _ = way.send_to(&datagram[..length], target);
            }
        }
    }
}
