//! Tests of a process that is suspended and resumed, with expired timers and unread datagrams.
//!
//! Each of the two nodes has its own runtime with a paused clock. A suspended node's clock stands still, then
//! jumps before the node is notified of received datagrams.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use peerchannel_security::Identity;
use peerchannel_transport::{Connection, DatagramSocket, Endpoint, EndpointConfig};
use tokio::runtime::{Builder, Runtime};
use tokio::time::{advance, sleep};

const TICK: Duration = Duration::from_millis(10);

/// A socket's receive queue and its waker.
#[derive(Debug, Default)]
struct Mailbox {
    datagrams: VecDeque<(SocketAddr, Vec<u8>)>,
    waker: Option<Waker>,
    // While set, arriving datagrams do not wake the owner.
    stopped: bool,
}

/// One of two sockets that are each other's only peer.
#[derive(Debug)]
struct Wire {
    address: SocketAddr,
    own: Arc<Mutex<Mailbox>>,
    other: Arc<Mutex<Mailbox>>,
}

impl DatagramSocket for Wire {
    fn local_address(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    fn send(&self, _: SocketAddr, datagram: &[u8]) {
        let mut other = self.other.lock().unwrap();
        other.datagrams.push_back((self.address, datagram.to_vec()));
        if !other.stopped {
            other.waker.take().into_iter().for_each(Waker::wake);
        }
    }

    fn poll_recv(&self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<(usize, SocketAddr)>> {
        let mut own = self.own.lock().unwrap();
        let Some((from, bytes)) = own.datagrams.pop_front() else {
            own.waker = Some(cx.waker().clone());
            return Poll::Pending;
        };
        buffer[..bytes.len()].copy_from_slice(&bytes);
        Poll::Ready(Ok((bytes.len(), from)))
    }
}

/// A node with a clock of its own.
struct Node {
    runtime: Runtime,
    mailbox: Arc<Mutex<Mailbox>>,
    endpoint: Endpoint,
}

/// Two connected nodes. The first is the dialer.
struct Pair {
    nodes: [Node; 2],
    connections: Vec<Connection>,
}

impl Pair {
    fn new() -> Self {
        let identities = [1, 2].map(|seed| Identity::from_seed(&[seed; 32]));
        let mailboxes = [(); 2].map(|()| Arc::<Mutex<Mailbox>>::default());
        let nodes = [0, 1].map(|index| {
            let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
            let address = SocketAddr::from(([10, 0, 0, 1 + u8::try_from(index).unwrap()], 4000));
            let [own, other] = [index, 1 - index].map(|of: usize| mailboxes[of].clone());
            let mailbox = own.clone();
            let socket = Arc::new(Wire { address, own, other });
            let entered = runtime.enter();
            let endpoint =
                Endpoint::with_socket(&identities[index], EndpointConfig::default(), socket).unwrap();
            drop(entered);
            Node { runtime, mailbox, endpoint }
        });
        let mut pair = Self { nodes, connections: Vec::new() };
        let (dialer, acceptor) = (pair.nodes[0].endpoint.clone(), pair.nodes[1].endpoint.clone());
        let address = acceptor.local_address();
        let dial = pair.nodes[0].runtime.spawn(async move { dialer.connect(address, None).await.unwrap() });
        let accept = pair.nodes[1].runtime.spawn(async move { acceptor.accept().await.unwrap() });
        pair.run(Duration::from_secs(1), &[0, 1]);
        for (node, task) in pair.nodes.iter().zip([dial, accept]) {
            pair.connections.push(node.runtime.block_on(task).unwrap());
        }
        pair
    }

    /// Runs the nodes with the indexes in `who`, and advances their clocks by `time`.
    fn run(&self, time: Duration, who: &[usize]) {
        for _ in 0..time.as_millis() / TICK.as_millis() {
            for index in who {
                self.nodes[*index].runtime.block_on(async { sleep(TICK).await });
            }
        }
    }

    /// Suspends one node for `time`, then advances its clock before waking it for received datagrams.
    fn stop(&self, who: usize, time: Duration) {
        let node = &self.nodes[who];
        node.mailbox.lock().unwrap().stopped = true;
        self.run(time, &[1 - who]);
        node.runtime.block_on(async {
            advance(time).await;
            sleep(Duration::from_millis(1)).await;
        });
        let mut mailbox = node.mailbox.lock().unwrap();
        mailbox.stopped = false;
        mailbox.waker.take().into_iter().for_each(Waker::wake);
    }
}

#[test]
fn connection_survives_six_second_suspend() {
    for who in [0, 1] {
        for phase in 0..9 {
            let pair = Pair::new();
            pair.run(Duration::from_secs(10) + phase * Duration::from_millis(300), &[0, 1]);
            pair.stop(who, Duration::from_secs(6));
            pair.run(Duration::from_secs(10), &[0, 1]);
            for (index, connection) in pair.connections.iter().enumerate() {
                assert!(!connection.is_closed(), "{who} stopped in phase {phase}, {index} gave up");
            }
        }
    }
}
