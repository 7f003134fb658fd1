//! Detection of changes to the machine's network, such as a new Wi-Fi network, cable or VPN.
//!
//! One task per node listens for OS events, and reads the interfaces after each burst of events. Without OS
//! events, it polls every ten seconds. If the last address disappears, the report is delayed in case the
//! address returns: connections survive a short outage, and peers need not learn of it. Each mesh's driver
//! decides how to react to a change.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use peerchannel_runtime::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use peerchannel_transport::Ticks;
use tokio::sync::watch;

use super::addresses;
use crate::types::log_target;

/// Quiet period that ends a burst of address events (a guess: less than a DHCP round trip).
const QUIET: Duration = Duration::from_millis(500);

/// Maximum wait for the end of a burst of address events from the OS.
const BURST_MAX: Duration = Duration::from_secs(3);

/// How long the machine must be without any address before the network watcher reports the loss. Shorter
/// outages need no report: connections survive 6 s of silence (docs/protocol.md section 1), and replugging a
/// cable takes two seconds.
const AWAY: Duration = Duration::from_secs(5);

/// Minimum interval between reported changes. It limits how often a flapping interface makes each mesh query
/// its resolvers and probe its neighbors (a guess).
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Interface poll interval when OS events are unavailable. A laptop that changed networks is reachable again
/// within this time, and a poll costs about 0.1 ms.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Returns whether network changes can affect a node bound to this address.
pub(crate) fn matters(listening: SocketAddr) -> bool {
    !listening.ip().is_loopback()
}

/// Increments `changes` on each network change, for as long as the node lives.
pub(crate) async fn watch(changes: watch::Sender<u64>, ticks: Ticks) {
    let mut interfaces = Interfaces::new(present, changes);
    let mut reported = false;
    loop {
        let error = match system_events() {
            Ok(mut watcher) => follow(&mut watcher, &mut interfaces).await,
            Err(error) => error,
        };
        if !std::mem::replace(&mut reported, true) {
            let every = POLL_INTERVAL.as_secs();
            tracing::info!(
                target: log_target::NETWORK,
                %error, "network change notifications are unavailable: polling every {every} s"
            );
        }
        let now = Instant::now();
        sleep_until(ticks.between(now, now + POLL_INTERVAL)).await;
        interfaces.poll();
    }
}

/// Returns the machine's routable addresses, or `None` if the interfaces cannot be read.
fn present() -> Option<BTreeSet<IpAddr>> {
    let all = addresses::of_machine();
    let usable = all.iter().copied().filter(|ip| addresses::is_usable(*ip)).collect();
    (!all.is_empty()).then_some(usable)
}

/// A source of interface change events.
trait Source {
    /// Waits until an address may have been added or removed. Cancel safe.
    async fn changed(&mut self) -> io::Result<()>;
}

#[cfg(not(peerchannel_omit = "network-events"))]
fn system_events() -> io::Result<if_watch::tokio::IfWatcher> {
    if_watch::tokio::IfWatcher::new()
}

#[cfg(not(peerchannel_omit = "network-events"))]
impl Source for if_watch::tokio::IfWatcher {
    /// Waits for the next OS event. Any event counts, including those for the addresses that are present at
    /// startup. The event's address is ignored, because on Linux a tunnel's event carries the remote end's
    /// address.
    async fn changed(&mut self) -> io::Result<()> {
        std::future::poll_fn(|context| self.poll_if_event(context)).await.map(drop)
    }
}

#[cfg(peerchannel_omit = "network-events")]
fn system_events() -> io::Result<std::convert::Infallible> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "built with `--cfg peerchannel_omit=\"network-events\"`"))
}

#[cfg(peerchannel_omit = "network-events")]
impl Source for std::convert::Infallible {
    async fn changed(&mut self) -> io::Result<()> {
        match *self {}
    }
}

/// Polls the interfaces after each burst of events, until the source fails.
async fn follow<R>(source: &mut impl Source, interfaces: &mut Interfaces<R>) -> io::Error
where
    R: FnMut() -> Option<BTreeSet<IpAddr>>,
{
    loop {
        let ended = match interfaces.away_until() {
            Some(until) => match timeout_at(until, source.changed()).await {
                Ok(changed) => burst(changed, source).await,
                Err(_) => Ok(()),
            },
            None => burst(source.changed().await, source).await,
        };
        let reported = interfaces.poll();
        if let Err(error) = ended {
            return error;
        }
        if reported == Change::NewAddresses {
            sleep(REPORT_INTERVAL).await;
        }
    }
}

/// Waits for the end of the burst of events that began with `first`.
async fn burst(first: io::Result<()>, source: &mut impl Source) -> io::Result<()> {
    first?;
    let latest = Instant::now() + BURST_MAX;
    while let Ok(next) = timeout(QUIET, source.changed()).await {
        next?;
        if Instant::now() >= latest {
            break;
        }
    }
    Ok(())
}

/// The change that a poll of the interfaces reported.
#[derive(Debug, PartialEq, Eq)]
enum Change {
    Nothing,
    /// The machine has different addresses than before.
    NewAddresses,
    /// The machine has had no address for `AWAY`.
    NoAddresses,
}

/// Compares the machine's addresses with those last reported to the node's meshes.
struct Interfaces<R> {
    read: R,
    known: BTreeSet<IpAddr>,
    // When the machine was first seen without any address.
    away_since: Option<Instant>,
    changes: watch::Sender<u64>,
}

impl<R: FnMut() -> Option<BTreeSet<IpAddr>>> Interfaces<R> {
    fn new(mut read: R, changes: watch::Sender<u64>) -> Self {
        let known = read().unwrap_or_default();
        Self { read, known, away_since: None, changes }
    }

    /// Returns when the machine will have been without an address for `AWAY`, or `None` if it has an address.
    /// The watcher must poll the interfaces at that time, even without an OS event.
    fn away_until(&self) -> Option<Instant> {
        self.away_since.map(|since| since + AWAY)
    }

    fn poll(&mut self) -> Change {
        let Some(present) = (self.read)() else { return Change::Nothing };
        if present == self.known {
            self.away_since = None;
            return Change::Nothing;
        }
        let nowhere = present.is_empty();
        if nowhere {
            let now = Instant::now();
            if now < *self.away_since.get_or_insert(now) + AWAY {
                return Change::Nothing;
            }
        }
        self.away_since = None;
        self.known = present;
        self.changes.send_modify(|count| *count += 1);
        if nowhere { Change::NoAddresses } else { Change::NewAddresses }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use tokio::sync::mpsc::{Receiver, Sender, channel};
    use tokio::task::JoinHandle;

    use super::*;

    impl Source for Receiver<io::Result<()>> {
        async fn changed(&mut self) -> io::Result<()> {
            match self.recv().await {
                Some(event) => event,
                None => std::future::pending().await,
            }
        }
    }

    /// A machine whose addresses the test sets, and a task that watches them.
    struct Machine {
        addresses: Arc<Mutex<Option<BTreeSet<IpAddr>>>>,
        events: Sender<io::Result<()>>,
        reported: watch::Receiver<u64>,
        watching: JoinHandle<io::Error>,
    }

    impl Machine {
        fn new(addresses: &[&str]) -> Self {
            let addresses = Arc::new(Mutex::new(Some(set(addresses))));
            let (events, mut source) = channel(16);
            let (changes, reported) = watch::channel(0);
            let shared = addresses.clone();
            let watching = tokio::spawn(async move {
                let read = || shared.lock().unwrap().clone();
                follow(&mut source, &mut Interfaces::new(read, changes)).await
            });
            Self { addresses, events, reported, watching }
        }

        /// Sets the addresses, emits an event, and returns the number of reported changes after `then_ms`.
        async fn has(&self, addresses: &[&str], then_ms: u64) -> u64 {
            *self.addresses.lock().unwrap() = Some(set(addresses));
            self.events.try_send(Ok(())).unwrap();
            self.after(then_ms).await
        }

        /// Returns the number of reported changes after `ms` milliseconds.
        async fn after(&self, ms: u64) -> u64 {
            sleep(Duration::from_millis(ms)).await;
            *self.reported.borrow()
        }
    }

    fn set(addresses: &[&str]) -> BTreeSet<IpAddr> {
        addresses.iter().map(|address| address.parse().unwrap()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn events_without_address_change_are_not_reported() {
        let machine = Machine::new(&["192.0.2.7"]);
        // Like the events at startup, when the OS lists the existing addresses.
        tokio::task::yield_now().await;
        for _ in 0..20 {
            assert_eq!(machine.has(&["192.0.2.7"], 1500).await, 0);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn new_address_is_reported_after_a_burst_of_network_events_ends() {
        let machine = Machine::new(&["192.0.2.7"]);
        tokio::task::yield_now().await;
        assert_eq!(machine.has(&[], 100).await, 0);
        assert_eq!(machine.has(&["192.0.2.8"], 100).await, 0);
        assert_eq!(machine.after(500).await, 1);
        assert_eq!(machine.has(&["192.0.2.9"], 1000).await, 1, "at most every five seconds");
        assert_eq!(machine.after(5000).await, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn brief_address_loss_is_not_reported() {
        let machine = Machine::new(&["192.0.2.7"]);
        tokio::task::yield_now().await;
        for _ in 0..3 {
            assert_eq!(machine.has(&[], 4000).await, 0);
            assert_eq!(machine.has(&["192.0.2.7"], 10_000).await, 0);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn lasting_address_loss_and_recovery_are_reported() {
        let machine = Machine::new(&["192.0.2.7"]);
        tokio::task::yield_now().await;
        assert_eq!(machine.has(&[], 5000).await, 0);
        assert_eq!(machine.after(600).await, 1);
        assert_eq!(machine.has(&["192.0.2.7"], 600).await, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn losing_one_of_two_addresses_is_reported_promptly() {
        let machine = Machine::new(&["192.0.2.7", "198.51.100.1"]);
        tokio::task::yield_now().await;
        assert_eq!(machine.has(&["198.51.100.1"], 600).await, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn pending_address_change_is_reported_when_the_event_source_fails() {
        let machine = Machine::new(&["192.0.2.7"]);
        tokio::task::yield_now().await;
        assert_eq!(machine.has(&["192.0.2.8"], 100).await, 0);
        machine.events.try_send(Err(io::Error::other("no room"))).unwrap();
        assert_eq!(machine.after(1).await, 1);
        assert_eq!(machine.watching.await.unwrap().to_string(), "no room");
    }

    #[tokio::test(start_paused = true)]
    async fn failure_to_read_the_addresses_is_not_reported_as_a_network_change() {
        let machine = Machine::new(&["192.0.2.7"]);
        tokio::task::yield_now().await;
        *machine.addresses.lock().unwrap() = None;
        machine.events.try_send(Ok(())).unwrap();
        assert_eq!(machine.after(60_000).await, 0);
    }
}
