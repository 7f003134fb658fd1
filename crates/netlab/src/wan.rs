//! Scenarios that compare file transfers with TCP on the same emulated link.

use std::io::{self, Read as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use peerchannel::{CongestionControl, Mesh};
use socket2::{Domain, Socket, Type};

use crate::line::{ENDS, Line};
use crate::member::{MESH, Member, STEP_TIMEOUT};
use crate::{Discipline, Host, Lab, Result, Shape};

/// Timeout for one transfer.
const TRANSFER_MAX: Duration = Duration::from_secs(600);

/// The measurements of one file or TCP transfer over the emulated link.
#[derive(Debug, Clone, Copy)]
pub struct Transfer {
    /// Goodput, in Mbit/s.
    pub mbit: f64,
    /// Mean queueing delay of the transfer's packets.
    pub queued: Duration,
    /// The fraction of the transfer's packets that the queue dropped.
    pub overflow: f64,
}

/// Two hosts connected by an emulated link.
pub struct Wan {
    line: Line,
    hosts: [Host; 2],
    _lab: Lab,
}

impl Wan {
    /// Creates the two hosts and an emulated link whose queue drops packets only when it is full.
    pub fn new(shape: Shape) -> Result<Self> {
        Self::with_discipline(shape, Discipline::TailDrop)
    }

    /// Creates the two hosts and an emulated link with the given queue discipline.
    pub fn with_discipline(shape: Shape, discipline: Discipline) -> Result<Self> {
        let mut lab = Lab::new()?;
        let hosts = [lab.unplugged()?, lab.unplugged()?];
        Ok(Self { line: Line::new(hosts.clone(), shape, discipline)?, hosts, _lab: lab })
    }

    /// Sends `size` bytes by TCP, using the named congestion control algorithm of the kernel. The measured
    /// time includes connecting.
    pub fn tcp(&self, algorithm: &'static str, size: usize) -> Result<Transfer> {
        self.line.take_congestion();
        let (started, flow) = (Instant::now(), TcpFlow::start(&self.hosts, algorithm, size as u64)?);
        flow.sink.join().map_err(|_| "the TCP receiver panicked")??;
        Ok(self.transfer(size, started.elapsed()))
    }

    /// Sends a file between two linked members. The time runs from the offer to the verified file.
    pub fn file(&self, algorithm: CongestionControl, size: usize) -> Result<Transfer> {
        let [ann, bob] = link(&self.hosts, algorithm, ENDS[0].into())?;
        self.line.take_congestion();
        let took = ann.send_file(&bob, size, TRANSFER_MAX)?;
        Ok(self.transfer(size, took))
    }

    /// Returns a file transfer's share of the goodput when it competes with one TCP Cubic flow. A fair share
    /// is 0.5.
    pub fn share_beside_tcp(&self, algorithm: CongestionControl, size: usize) -> Result<f64> {
        let [ann, bob] = link(&self.hosts, algorithm, ENDS[0].into())?;
        let flow = TcpFlow::start(&self.hosts, "cubic", u64::MAX)?;
        // TCP has the link to itself while the file is written and hashed.
        let (received, mut head_start) = (|| flow.received.load(Ordering::Relaxed), 0);
        let sent = ann.send_file_with(&bob, size, TRANSFER_MAX, || head_start = received());
        let other = received() - head_start;
        flow.stream.shutdown(std::net::Shutdown::Both)?;
        sent.map(|_| size as f64 / (size as f64 + other as f64))
    }

    fn transfer(&self, size: usize, took: Duration) -> Transfer {
        let congestion = self.line.take_congestion();
        Transfer {
            mbit: mbit(size, took),
            queued: congestion.queued / congestion.forwarded.max(1),
            overflow: f64::from(congestion.dropped)
                / f64::from((congestion.dropped + congestion.forwarded).max(1)),
        }
    }
}

impl std::fmt::Debug for Wan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Wan").field("hosts", &self.hosts).finish_non_exhaustive()
    }
}

/// Returns the rate of a file transfer between two members on the same host, in Mbit/s.
pub fn loopback(algorithm: CongestionControl, size: usize) -> Result<f64> {
    let mut lab = Lab::new()?;
    let host = lab.unplugged()?;
    let [ann, bob] = link(&[host.clone(), host], algorithm, [127, 0, 0, 1].into())?;
    Ok(mbit(size, ann.send_file(&bob, size, TRANSFER_MAX)?))
}

fn mbit(size: usize, took: Duration) -> f64 {
    size as f64 * 8e-6 / took.as_secs_f64()
}

fn link(hosts: &[Host; 2], algorithm: CongestionControl, first: std::net::IpAddr) -> Result<[Member; 2]> {
    let join = |resolver: &str| Mesh::join(MESH).open().congestion_control(algorithm).resolver(resolver);
    let ann = Member::join_with(&hosts[0], join("none"))?;
    let bob =
        Member::join_with(&hosts[1], join(&format!("static:{first}:{}", ann.mesh().local_address().port())))?;
    ann.link_to(&bob, STEP_TIMEOUT)?;
    Ok([ann, bob])
}

/// A TCP connection that carries zeros from the first host to the second.
struct TcpFlow {
    stream: TcpStream,
    received: Arc<AtomicU64>,
    sink: thread::JoinHandle<Result<()>>,
}

impl TcpFlow {
    fn start(hosts: &[Host; 2], algorithm: &'static str, size: u64) -> Result<Self> {
        let listener = hosts[1].enter(|| Ok(TcpListener::bind((ENDS[1], 0))?))?;
        let address: SocketAddr = listener.local_addr()?;
        let stream: TcpStream = hosts[0].enter(move || {
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
            socket
                .set_tcp_congestion(algorithm.as_bytes())
                .map_err(|error| format!("TCP {algorithm}: {error}"))?;
            socket.connect_timeout(&address.into(), STEP_TIMEOUT)?;
            socket.set_write_timeout(Some(TRANSFER_MAX))?;
            Ok(socket.into())
        })?;
        let (mut source, received) = (stream.try_clone()?, Arc::new(AtomicU64::new(0)));
        thread::spawn(move || io::copy(&mut io::repeat(0).take(size), &mut source));
        let (counted, (mut sink, _)) = (received.clone(), listener.accept()?);
        sink.set_read_timeout(Some(STEP_TIMEOUT))?;
        let sink = thread::spawn(move || {
            let mut buffer = vec![0; 1 << 16];
            while counted.load(Ordering::Relaxed) < size {
                match sink.read(&mut buffer)? {
                    0 => return Err("the TCP connection ended early".into()),
                    length => counted.fetch_add(length as u64, Ordering::Relaxed),
                };
            }
            Ok(())
        });
        Ok(Self { stream, received, sink })
    }
}
