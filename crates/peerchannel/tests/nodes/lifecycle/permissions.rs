//! A randomized scenario in a mesh with rights, whose members are expelled during partitions and restarts.
//!
//! Sensors publish, two archives without the right to read store, and a reader resumes its cursor after each crash.
//! A rogue ignores its rights. The oracle requires that the reader gets every stored message once and nothing of the
//! rogue, and that the expelled members are out in the end, after everybody has restarted and the owner is gone.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::PathBuf;

use peerchannel::security::create_mesh;
use peerchannel::{Cursor, History, Incoming, Join, Mesh, SimulatedDisk, StoreOptions};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use tokio::time::{Instant, sleep, timeout};

use super::oracle::Verdict;
use super::world::{World, address, ms};
use crate::permissions::invitee;

const MEMBERS: [(&str, &str); 7] = [
    ("archive 0", "archive"),
    ("archive 1", "archive"),
    ("reader", "read:sensors/#"),
    ("sensor", "publish:sensors/1"),
    ("expelled sensor", "publish:sensors/2"),
    ("expelled guest", "read:#"),
    ("rogue", "read:# publish:other"),
];

/// Each member has a machine, and the owner has the last one.
const MACHINES: u16 = MEMBERS.len() as u16 + 1;

struct Site {
    world: World,
    folder: tempfile::TempDir,
    rng: RefCell<ChaCha8Rng>,
    processes: Cell<u16>,
    end: Instant,
    stored: RefCell<BTreeSet<String>>,
    read: RefCell<Vec<Incoming>>,
}

impl Site {
    fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn join(&self, name: &str) -> Join {
        let machine =
            MEMBERS.iter().position(|(member, _)| *member == name).map_or(MACHINES - 1, |at| at as u16);
        let process = self.processes.replace(self.processes.get() + 1);
        self.world.join_without_credential(process * MACHINES + machine).member_file(self.file(name))
    }

    fn below(&self, end: u64) -> u64 {
        self.rng.borrow_mut().random_range(0..end)
    }

    async fn pause(&self, most_ms: u64) -> bool {
        sleep(ms(self.below(most_ms))).await;
        Instant::now() < self.end
    }

    /// Returns the disk after the last crash.
    async fn archive(&self, name: &str) -> SimulatedDisk {
        let mut disk = SimulatedDisk::default();
        loop {
            let mesh = self.join(name).store_with(StoreOptions::on_disk(disk.clone())).await.unwrap();
            sleep(ms(5000 + self.below(20_000))).await;
            if Instant::now() >= self.end {
                // The network has healed, and the owner is still there.
                sleep(ms(45_000)).await;
            }
            self.world.kill(mesh);
            disk = disk.crash(|| false);
            if Instant::now() >= self.end + ms(45_000) {
                return disk;
            }
        }
    }

    async fn sensor(&self, name: &str, channel: &str) {
        let mut numbers = 0..;
        while self.pause(2000).await {
            let mesh = self.join(name).ignore_own_rights().await.unwrap();
            for number in numbers.by_ref().take(self.below(8) as usize) {
                let text = format!("{name} {number}");
                let published = mesh.channel(channel).publish(text.clone()).await.unwrap();
                if published.stored_within(1, ms(2000)).await.is_ok() {
                    self.stored.borrow_mut().insert(text);
                }
                self.pause(1000).await;
            }
            self.world.kill(mesh);
        }
    }

    async fn read_for(&self, cursor: Option<Cursor>, time_ms: u64) -> Option<Cursor> {
        let mesh = self.join("reader").await.unwrap();
        let history = cursor.clone().map_or(History::Last(u32::MAX), History::From);
        let mut subscription =
            mesh.subscribe_matching("#").unwrap().lossless().history(history).await.unwrap();
        let _ = timeout(ms(time_ms), async {
            while let Some(item) = subscription.next().await {
                self.read.borrow_mut().push(item);
            }
        })
        .await;
        let cursor = subscription.cursor().or(cursor);
        self.world.kill(mesh);
        cursor
    }

    async fn partitions(&self) {
        while self.pause(10_000).await {
            let side = self.below(1 << MACHINES) * self.below(2);
            let hosts = (0..400 * MACHINES).filter(|host| side >> (host % MACHINES) & 1 == 1);
            self.world.network.partition(hosts.map(address));
        }
        self.world.network.partition([]);
    }
}

pub(super) async fn run(seed: u64) -> Verdict {
    let site = Site {
        world: World::new(seed, if seed % 4 == 3 { 0.02 } else { 0.0 }, ms(0)),
        folder: tempfile::tempdir().unwrap(),
        rng: RefCell::new(ChaCha8Rng::seed_from_u64(seed)),
        processes: Cell::new(0),
        end: Instant::now() + ms(60_000),
        stored: RefCell::default(),
        read: RefCell::default(),
    };
    create_mesh("lifecycle", "owner").unwrap().save_new(&site.file("owner")).unwrap();
    let owner = site.join("owner").await.unwrap();
    for (name, rights) in MEMBERS {
        let invitation = owner.invite_member(invitee(name, rights)).await.unwrap();
        site.world.kill(site.join(name).ticket(invitation.ticket()).await.unwrap());
    }
    let guest = site.join("expelled guest").await.unwrap();
    let expulsions = async {
        for name in ["expelled sensor", "expelled guest"] {
            site.pause(25_000).await;
            owner.expel(name).await.unwrap();
        }
    };
    let reader = async {
        let mut cursor = None;
        while site.pause(3000).await {
            cursor = site.read_for(cursor, site.below(12_000)).await;
        }
        cursor
    };
    let (first, second, cursor, ..) = tokio::join!(
        site.archive("archive 0"),
        site.archive("archive 1"),
        reader,
        site.sensor("sensor", "sensors/1"),
        site.sensor("expelled sensor", "sensors/2"),
        site.sensor("rogue", "sensors/1"),
        site.partitions(),
        expulsions,
    );
    [owner, guest].into_iter().for_each(|mesh| site.world.kill(mesh));

    let mut archives = Vec::new();
    for (name, disk) in [("archive 0", first), ("archive 1", second)] {
        archives.push(site.join(name).store_with(StoreOptions::on_disk(disk)).await.unwrap());
    }
    let expelled = [site.join("expelled sensor").await.unwrap(), site.join("expelled guest").await.unwrap()];
    site.read_for(cursor, 40_000).await;
    verdict(&site, &expelled, &archives).await
}

async fn verdict(site: &Site, expelled: &[Mesh], archives: &[Mesh]) -> Verdict {
    let mut violations = Vec::new();
    for archive in archives {
        let members = archive.members().await.unwrap();
        let is_expelled =
            |member: &&peerchannel::MemberInfo| expelled.iter().any(|mesh| mesh.node_id() == member.node);
        violations
            .extend(members.iter().filter(is_expelled).map(|member| format!("{} is back", member.name)));
    }
    let (read, stored) = (site.read.take(), site.stored.take());
    let gaps = read.iter().filter(|item| matches!(item, Incoming::Gap(_))).count();
    let texts: Vec<_> =
        read.into_iter().filter_map(Incoming::message).map(|it| it.text().into_owned()).collect();
    let distinct: BTreeSet<_> = texts.iter().cloned().collect();
    violations.extend(stored.difference(&distinct).map(|text| format!("{text:?} was stored, but not read")));
    violations.extend(
        distinct
            .union(&stored)
            .filter(|text| text.starts_with("rogue"))
            .map(|text| format!("{text:?} was accepted")),
    );
    violations.extend((distinct.len() < texts.len()).then(|| format!("there are duplicates: {texts:?}")));
    Verdict { delivered: texts.len(), gaps, transcript: 0, violations }
}
