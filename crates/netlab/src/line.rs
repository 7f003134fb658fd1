//! An emulated link between two hosts, with a rate, a queue with its discipline, a delay and random loss.
//!
//! It runs between two TUN devices, since kernels do not always have netem.

use std::net::Ipv4Addr;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tun_rs::{DeviceBuilder, SyncDevice};

use crate::discipline::{Arrival, Dropper};
use crate::{Discipline, Host, Result};

/// The IP addresses of the two hosts at the ends of the emulated link.
pub(crate) const ENDS: [Ipv4Addr; 2] = [Ipv4Addr::new(11, 0, 1, 1), Ipv4Addr::new(11, 0, 1, 2)];

/// Maximum number of packets in flight per direction: more than a second at 100 Mbit/s.
const IN_FLIGHT_MAX: usize = 32_768;

/// Size of the largest IP packet, in bytes.
const MTU: usize = 1500;

/// The characteristics of an emulated link, in each direction.
#[derive(Debug, Clone, Copy)]
pub struct Shape {
    /// The round-trip time without queueing.
    pub rtt: Duration,
    /// The rate, in Mbit/s of IP packets.
    pub mbit: f64,
    /// The share of packets that are lost at random.
    pub loss: f64,
    /// A packet that would wait longer than this is dropped.
    pub queue: Duration,
}

/// Queueing statistics of the emulated link, in the direction from its first host to its second.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Congestion {
    pub(crate) forwarded: u32,
    pub(crate) dropped: u32,
    /// Total queueing delay of the forwarded packets.
    pub(crate) queued: Duration,
}

/// An emulated link between two TUN devices. Dropping it removes the devices, which ends the threads that
/// forward its packets.
pub(crate) struct Line {
    hosts: [Host; 2],
    congestion: Arc<Mutex<Congestion>>,
}

impl Line {
    pub(crate) fn new(hosts: [Host; 2], shape: Shape, discipline: Discipline) -> Result<Self> {
        let line = Self { hosts, congestion: Arc::default() };
        let open = |end: usize| -> Result<Arc<SyncDevice>> {
            let device = line.hosts[end].enter(|| Ok(DeviceBuilder::new().name("wan").build_sync()?))?;
            line.hosts[end].ip(&format!(
                "addr add {}/24 dev wan\nlink set wan mtu {MTU} txqueuelen 10000 up",
                ENDS[end]
            ))?;
            Ok(Arc::new(device))
        };
        let devices = [open(0)?, open(1)?];
        for (seed, from, to, congestion) in [(1, 0, 1, line.congestion.clone()), (2, 1, 0, Arc::default())] {
            let (from, to, (sender, receiver)) =
                (devices[from].clone(), devices[to].clone(), mpsc::sync_channel(IN_FLIGHT_MAX));
            let (dropper, rng) = (Dropper::new(discipline, Instant::now()), StdRng::seed_from_u64(seed));
            thread::spawn(move || admit(&from, shape, dropper, rng, &sender, &congestion));
            thread::spawn(move || deliver(&to, &receiver));
        }
        Ok(line)
    }

    /// Returns the link's queueing statistics since the previous call.
    pub(crate) fn take_congestion(&self) -> Congestion {
        std::mem::take(&mut *self.congestion.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        for host in &self.hosts {
            let _ = host.ip("link del wan");
        }
    }
}

/// A packet, and when it arrives.
type InFlight = (Instant, Vec<u8>);

fn admit(
    from: &SyncDevice,
    shape: Shape,
    mut dropper: Dropper,
    mut rng: StdRng,
    line: &SyncSender<InFlight>,
    congestion: &Mutex<Congestion>,
) {
    let (mut buffer, mut free_at) = ([0; 2048], Instant::now());
    let time_to_send = |length: usize| Duration::from_secs_f64(length as f64 * 8e-6 / shape.mbit);
    while let Ok(length) = from.recv(&mut buffer) {
        let now = Instant::now();
        let wait = free_at.saturating_duration_since(now);
        let mut congestion = congestion.lock().unwrap_or_else(PoisonError::into_inner);
        let arrival = Arrival { now, free_at, packet_time: time_to_send(MTU) };
        if dropper.drops(arrival, &mut rng) || wait > shape.queue {
            congestion.dropped += 1;
            continue;
        }
        congestion.forwarded += 1;
        congestion.queued += wait;
        free_at = now + wait + time_to_send(length);
        if !rng.random_bool(shape.loss) {
            let _ = line.try_send((free_at + shape.rtt / 2, buffer[..length].to_vec()));
        }
    }
}

fn deliver(to: &SyncDevice, line: &Receiver<InFlight>) {
    for (arrival, packet) in line {
        thread::sleep(arrival.saturating_duration_since(Instant::now()));
        let _ = to.send(&packet);
    }
}
