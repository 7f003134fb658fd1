//! Delay and random loss in the center of the star, through a TUN device, since kernels do not always have netem.

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use tun_rs::{DeviceBuilder, SyncDevice};

use crate::contender::Result;

pub(super) const DEVICE: &str = "delay";

/// A packet, and when it arrives.
type InFlight = (Instant, Vec<u8>);

/// Creates the [`DEVICE`], which returns each packet after `delay` or drops it. It lasts as long as the process.
pub(super) fn start(delay: Duration, loss_percent: u32) -> Result<()> {
    let device = DeviceBuilder::new().name(DEVICE).build_sync();
    let device = Arc::new(device.map_err(|error| format!("`rtt` and `loss` need a TUN device: {error}"))?);
    let (sender, receiver) = mpsc::channel();
    let output = device.clone();
    thread::spawn(move || exit_on_error(deliver(&output, &receiver)));
    thread::spawn(move || exit_on_error(admit(&device, delay, loss_percent, &sender)));
    Ok(())
}

/// The lines limit the rate at which packets arrive, and thereby the number in flight.
fn admit(
    device: &SyncDevice,
    delay: Duration,
    loss_percent: u32,
    line: &mpsc::Sender<InFlight>,
) -> Result<()> {
    let mut buffer = [0; 2048];
    loop {
        let length = device.recv(&mut buffer)?;
        if !rand::random_ratio(loss_percent, 100) {
            line.send((Instant::now() + delay, buffer[..length].to_vec()))?;
        }
    }
}

fn deliver(device: &SyncDevice, packets: &mpsc::Receiver<InFlight>) -> Result<()> {
    for (arrival, packet) in packets {
        thread::sleep(arrival.saturating_duration_since(Instant::now()));
        device.send(&packet)?;
    }
    Ok(())
}

/// Ends the run, whose figures would blame the measured system for the missing packets.
fn exit_on_error(result: Result<()>) {
    if let Err(error) = result {
        eprintln!("rivals: cannot delay packets: {error}");
        std::process::exit(1);
    }
}
