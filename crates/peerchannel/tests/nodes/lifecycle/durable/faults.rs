//! The archives in the randomized test of durable channels, and the faults injected into them.

use std::sync::atomic::Ordering;

use peerchannel::{Disk as _, Limits, Mesh, SimulatedDisk, StoreOptions};
use tokio::time::Instant;

use super::{MACHINES, READERS, SKEW_MAX_S, Site};

pub(super) struct Archives<'a> {
    site: &'a Site,
    running: [Option<Mesh>; 3],
    disks: [SimulatedDisk; 3],
    _unrelated: Vec<Mesh>,
}

impl<'a> Archives<'a> {
    /// Starts three archives for all channels, and `unrelated` archives that store only unused channels.
    pub(super) async fn start(site: &'a Site, unrelated: u16) -> Self {
        let mut others = Vec::new();
        for index in 0..unrelated {
            let pattern = format!("unused/{index}").parse().unwrap();
            let store = StoreOptions::on_disk(SimulatedDisk::default()).keep(pattern, Limits::default());
            others.push(site.join(index % 3).store_with(store).await.unwrap());
        }
        let mut archives =
            Self { site, running: Default::default(), disks: Default::default(), _unrelated: others };
        archives.restart().await;
        archives
    }

    pub(super) async fn inject_faults(&mut self) {
        let site = self.site;
        site.pause(8000).await;
        // A backup or an empty disk, used once: two confirmed copies survive the loss of one store.
        self.kill(0);
        let [backup, original] = [(); 2].map(|()| self.disks[0].crash(|| false));
        let mut spare = Some(if site.below(2) == 0 { backup } else { SimulatedDisk::default() });
        self.disks[0] = original;
        self.restart().await;
        while site.pause(3000).await {
            let (fault, index) = (site.below(8), usize::from(site.below(3)));
            tracing::info!(fault, index, "fault");
            if site.damages_store {
                self.flip_byte();
            }
            let began = Instant::now();
            match fault {
                0 => self.kill(index),
                1 => (0..3).for_each(|index| self.kill(index)),
                2 => self.running[index].take().unwrap().leave().await,
                3 => self.disks[index].set_full(true),
                4 => site.partition(&[(); 3].map(|()| site.below(MACHINES))),
                5 => {
                    self.kill(0);
                    if let Some(disk) = spare.take() {
                        self.disks[0] = disk;
                        site.oracle.store_lost();
                    }
                }
                _ => site.partition(&[READERS]),
            }
            site.pause(20_000).await;
            if fault >= 6 {
                // After the restart, the messages that the readers missed exist only on disk.
                (0..3).for_each(|index| self.kill(index));
            }
            self.disks[index].set_full(false);
            self.restart().await;
            if fault == 1 || fault >= 5 || site.damages_store {
                site.outages.lock().unwrap().push((began, Instant::now()));
            }
            site.partition(&[]);
        }
    }

    /// Corrupts a nonzero byte in the first archive's store. The test damages only this store, so that a
    /// second copy of each confirmed message survives.
    fn flip_byte(&self) {
        let disk = &self.disks[0];
        let mut content = vec![0; usize::try_from(disk.size().unwrap()).unwrap()];
        disk.read(0, &mut content).unwrap();
        let used: Vec<_> = (0..).zip(content).filter(|(_, byte)| *byte != 0).collect();
        let (offset, byte) =
            used[usize::from(self.site.below(u16::MAX)) * used.len() / usize::from(u16::MAX)];
        tracing::info!(offset, "flipped byte");
        disk.write(offset, &[!byte]).and_then(|()| disk.sync()).unwrap();
        self.site.oracle.store_lost();
    }

    fn kill(&mut self, index: usize) {
        self.site.world.kill(self.running[index].take().unwrap());
        self.disks[index] = self.disks[index].crash(|| false);
    }

    async fn restart(&mut self) {
        tracing::info!("archives restart");
        for ((running, disk), machine) in self.running.iter_mut().zip(&self.disks).zip(0..) {
            if running.is_none() {
                *running = Some(
                    self.site.join(machine).store_with(StoreOptions::on_disk(disk.clone())).await.unwrap(),
                );
            }
        }
    }
}

/// Steps the clocks of random machines forward, backward or back to the correct time.
pub(super) async fn step_clocks(site: &Site, is_enabled: bool) {
    while is_enabled && site.pause(12_000).await {
        let skew = [0, 90, 3600, SKEW_MAX_S][usize::from(site.below(4))];
        let ahead = if site.below(2) == 0 { SKEW_MAX_S + skew } else { SKEW_MAX_S - skew };
        let machine = site.below(MACHINES);
        tracing::info!(machine, seconds = ahead.wrapping_sub(SKEW_MAX_S).cast_signed(), "clock step");
        site.oracle.clock_stepped(machine);
        site.clocks[usize::from(machine)].store(ahead, Ordering::Relaxed);
    }
}
