//! A randomized month at a small site.
//!
//! Three servers restart, crash, fill their disks and are replaced. A laptop is away for seconds to days, and a kiosk
//! reaches only one server. A power cut stops all but the laptop. A desk reads with a cursor, and has a right taken and
//! given back. A script's clock jumps back and forth between its calls. Of four consecutive seeds, two have archives, and two
//! have member files.
//!
//! The mesh gets time to recover after each failure. The oracle follows the copies of each message, and requires that
//! every reader gets every message that has one, once and in order, and reports a loss only if it lacks another.
//!
//! The nodes run for some hours. The other days pass as pauses of the whole site.

mod ledger;

use std::time::Duration;

use chacha20::ChaCha8Rng;
use peerchannel::security::MemberCredential;
use peerchannel::{Cursor, History, Incoming, Mesh, SimulatedDisk, StoreOptions, Subscription};
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, advance, timeout};

use self::ledger::{Ledger, ORDERS, Place, VALVES};
use super::calendar::DAY;
use super::oracle::Verdict;
use crate::permissions::invitee;
use crate::site::{Access, Site, wait};
use crate::world::within;

/// The machines whose processes subscribe to everything. The first two may be archives, and the third is the kiosk's
/// gateway.
const MACHINES: [&str; 5] = ["ann", "bob", "cy", "kiosk", "laptop"];
const SERVERS: usize = 3;
const LAPTOP: usize = 4;

/// Time in which the mesh notices a failure and restores its copies.
const RECOVERY_SECONDS: u64 = 90;

/// Time in which a machine that has returned finds the others and catches up.
const RETURN_SECONDS: u64 = 150;

#[derive(Debug, Clone, Copy)]
enum Step {
    Restart(usize),
    Crash(usize),
    /// Replaces a server with one that has an empty disk, and waits only until that is ready.
    Replace(usize),
    FillDisk(usize),
    PowerCut,
    ToggleLaptop,
    ToggleRight,
    Run(u64),
    Pause(Duration),
    Check,
}

/// A process that subscribes to everything.
struct Process {
    machine: &'static str,
    mesh: Mesh,
    subscription: Subscription,
    items: Vec<Incoming>,
    /// The number of the first message after its start.
    first: usize,
}

#[derive(Default)]
struct Desk {
    credential: Option<MemberCredential>,
    lacks_valves: bool,
    cursor: Option<Cursor>,
    items: Vec<Incoming>,
}

struct Month {
    site: Site,
    random: ChaCha8Rng,
    /// Draws how far the script's clock is behind.
    lags: ChaCha8Rng,
    ledger: Ledger,
    /// In the order of [`MACHINES`].
    processes: Vec<Process>,
    /// The disks of the servers that are archives.
    disks: Vec<SimulatedDisk>,
    is_laptop_away: bool,
    desk: Desk,
}

pub(super) async fn run(seed: u64) -> Verdict {
    let began = Instant::now();
    let mut month = Month::new(seed).await;
    while began.elapsed() < 30 * DAY && !month.ledger.has_failed() {
        let step = month.choose();
        tracing::info!(?step, next_message = month.ledger.len());
        month.take(step).await;
        month.publish().await;
    }
    if month.desk.lacks_valves {
        month.toggle_right().await;
    }
    if !month.ledger.has_failed() {
        month.check().await;
    }
    month.ledger.verdict()
}

impl Month {
    async fn new(seed: u64) -> Self {
        let access = if seed & 2 == 0 { Access::Open } else { Access::MemberFiles };
        let archives = if seed & 1 == 0 { 0 } else { 2 };
        let mut month = Self {
            site: Site::new(access).await,
            random: ChaCha8Rng::seed_from_u64(seed),
            lags: ChaCha8Rng::seed_from_u64(!seed),
            ledger: Ledger::default(),
            processes: Vec::new(),
            disks: (0..archives).map(|_| SimulatedDisk::default()).collect(),
            is_laptop_away: false,
            desk: Desk::default(),
        };
        month.site.put_behind("kiosk", "cy");
        for index in 0..MACHINES.len() {
            let process = month.start(index).await;
            month.processes.push(process);
            wait(3).await;
        }
        if let Some(owner) = month.site.start_owner().await {
            let invitation = owner.invite_member(invitee("desk", "read:site/#")).await.unwrap();
            let desk = month.site.prepare("desk").ticket(invitation.ticket()).await.unwrap();
            month.desk.credential = desk.credential();
            month.site.stop(desk).await;
            month.site.stop(owner).await;
        }
        wait(RECOVERY_SECONDS).await;
        month
    }

    fn choose(&mut self) -> Step {
        let server = self.random.random_range(0..SERVERS);
        match self.random.random_range(0..21) {
            0..3 => Step::Restart(server),
            3..6 => Step::Crash(server),
            6 => Step::Replace(server),
            7 => Step::FillDisk(server),
            8..11 => Step::ToggleLaptop,
            11 => Step::ToggleRight,
            // These end on both sides of the times after which a node forgets something.
            12..15 => Step::Run(*[5, 25, 100, 140, 550, 700, 3700].choose(&mut self.random).unwrap()),
            15..18 => Step::Pause(Duration::from_hours(self.random.random_range(1..200))),
            18 => Step::PowerCut,
            _ => Step::Check,
        }
    }

    async fn take(&mut self, step: Step) {
        match step {
            Step::Restart(server) => {
                self.site.stop(self.processes[server].mesh.clone()).await;
                self.publish_from_script().await;
                self.restart(server).await;
                wait(RECOVERY_SECONDS).await;
            }
            Step::Crash(server) => {
                self.site.kill(self.processes[server].mesh.clone());
                if let Some(disk) = self.disks.get_mut(server) {
                    *disk = disk.crash(|| false);
                }
                wait(self.random.random_range(0..40)).await;
                self.publish_from_script().await;
                self.restart(server).await;
                wait(RECOVERY_SECONDS).await;
            }
            Step::Replace(server) => self.replace(server).await,
            Step::FillDisk(server) => {
                let Some(disk) = self.disks.get(server).cloned() else { return };
                disk.set_full(true);
                self.publish().await;
                wait(self.random.random_range(0..900)).await;
                disk.set_full(false);
                wait(RECOVERY_SECONDS).await;
            }
            Step::PowerCut => self.cut_power().await,
            Step::ToggleLaptop => self.toggle_laptop().await,
            Step::ToggleRight => self.toggle_right().await,
            Step::Run(seconds) => wait(seconds).await,
            Step::Pause(time) => {
                advance(time).await;
                wait(RECOVERY_SECONDS).await;
            }
            Step::Check => self.check().await,
        }
    }

    async fn start(&mut self, index: usize) -> Process {
        let machine = MACHINES[index];
        let mut join = self.site.join(machine).echo(true);
        if let Some(disk) = self.disks.get(index) {
            join = join.store_with(StoreOptions::on_disk(disk.clone()));
        }
        let mesh = join.await.unwrap();
        tracing::info!(machine, node = %mesh.node_id().short(), "started");
        let subscription = mesh.subscribe_matching("site/#").unwrap();
        Process { machine, mesh, subscription, items: Vec::new(), first: self.ledger.len() }
    }

    async fn restart(&mut self, server: usize) {
        // A message from just before a join may count as live.
        wait(3).await;
        self.processes[server] = self.start(server).await;
    }

    async fn replace(&mut self, server: usize) {
        let Some(disk) = self.disks.get_mut(server) else { return };
        *disk = SimulatedDisk::default();
        self.site.stop(self.processes[server].mesh.clone()).await;
        self.restart(server).await;
        for _ in 0..RECOVERY_SECONDS {
            if self.processes[server].mesh.store_status().unwrap().is_caught_up {
                return;
            }
            wait(1).await;
        }
        self.ledger.fail(format!("the new {} has not caught up", MACHINES[server]));
    }

    async fn cut_power(&mut self) {
        for process in &self.processes[..LAPTOP] {
            self.site.kill(process.mesh.clone());
        }
        for disk in &mut self.disks {
            *disk = disk.crash(|| false);
        }
        self.ledger.note_wiped(Place::Site);
        wait(self.random.random_range(0..200)).await;
        for index in 0..LAPTOP {
            self.restart(index).await;
        }
        wait(RETURN_SECONDS).await;
        self.ledger.note_connected(&self.connected());
    }

    fn connected(&self) -> Vec<Place> {
        let laptop = (!self.is_laptop_away).then_some(Place::Laptop);
        let disks = (!self.disks.is_empty()).then_some(Place::Disks);
        [Place::Site].into_iter().chain(laptop).chain(disks).collect()
    }

    async fn toggle_laptop(&mut self) {
        self.is_laptop_away = !self.is_laptop_away;
        self.site.unplug(if self.is_laptop_away { &["laptop"] } else { &[] });
        wait(if self.is_laptop_away { RECOVERY_SECONDS } else { RETURN_SECONDS }).await;
        self.ledger.note_connected(&self.connected());
    }

    async fn bring_laptop_back(&mut self) {
        if self.is_laptop_away {
            self.toggle_laptop().await;
        }
    }

    async fn toggle_right(&mut self) {
        // The members have no files, so only the laptop keeps the roster through a power cut.
        self.bring_laptop_back().await;
        let Some(owner) = self.site.start_owner().await else { return };
        self.desk.lacks_valves = !self.desk.lacks_valves;
        let rights = if self.desk.lacks_valves { "read:site/orders" } else { "read:site/#" };
        owner.set_rights("desk", &rights.parse().unwrap()).await.unwrap();
        self.site.stop(owner).await;
        wait(5).await;
    }

    async fn publish(&mut self) {
        self.publish_from_script().await;
        let publisher = self.random.random_range(0..SERVERS);
        let (channel, text) = self.ledger.add(None, &self.connected());
        let published = self.processes[publisher].mesh.channel(channel).publish(text).await.unwrap();
        within(published.committed()).await.unwrap();
        wait(2).await;
    }

    async fn publish_from_script(&mut self) {
        let key =
            *[None, None, Some("inlet"), Some("outlet"), Some("drain")].choose(&mut self.random).unwrap();
        let (channel, text) = self.ledger.add(key, &self.connected());
        // Without an archive, a cursor allows for clocks that differ by a minute.
        self.site.script_lag = Duration::from_secs(self.lags.random_range(0..50));
        self.site.publish_once(channel, key, &text).await;
        self.ledger.note_call(text);
    }

    /// Checks the running subscriptions, the desk's cursor, and a new reader.
    async fn check(&mut self) {
        self.bring_laptop_back().await;
        wait(RECOVERY_SECONDS).await;
        for process in &mut self.processes {
            while let Ok(Some(item)) = timeout(Duration::from_millis(10), process.subscription.next()).await {
                process.items.push(item);
            }
            self.ledger.check_messages(process.machine, &process.items, &[ORDERS, VALVES], process.first);
        }
        self.read_at_desk().await;
        let channels: &[_] = if self.desk.lacks_valves { &[ORDERS] } else { &[ORDERS, VALVES] };
        self.ledger.check_messages("the desk", &self.desk.items, channels, 0);
        let values = self.site.read("visitor", VALVES, History::Latest).await;
        self.ledger.check_values(&values);
    }

    async fn read_at_desk(&mut self) {
        let mesh = match self.desk.credential.clone() {
            Some(credential) => self.site.prepare("desk").member(credential).await.unwrap(),
            None => self.site.join("desk").await.unwrap(),
        };
        // It gets its latest rights from the first member that it meets.
        wait(5).await;
        let history = self.desk.cursor.take().map_or(History::Since(40 * DAY), History::From);
        let mut subscription = mesh.subscribe_matching("site/#").unwrap().history(history).await.unwrap();
        while let Some(item) = within(subscription.next_in_history()).await {
            self.desk.items.push(item);
        }
        self.desk.cursor = subscription.cursor();
        self.desk.credential = mesh.credential();
        self.site.stop(mesh).await;
    }
}
