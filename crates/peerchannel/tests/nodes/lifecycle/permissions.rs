//! A randomized scenario in a mesh with rights and sealed channels, whose members are expelled during partitions and restarts.
//!
//! Sensors publish, two archives without the right to read store, and a reader resumes its cursor after each crash.
//! A rogue ignores its rights. The oracle requires that the reader gets every stored message once and nothing of the
//! rogue, and that the expelled members are out in the end, after everybody has restarted and the owner is gone.
//! With every message and keyring of the archives, the expelled guest must decrypt nothing that was published after its
//! publisher knew of the expulsion, and the archives nothing at all.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::PathBuf;

use chacha20::ChaCha8Rng;
use peerchannel::security::{MemberCredential, create_sealed_mesh};
use peerchannel::{Cursor, History, Incoming, Join, Mesh, PublishError, SimulatedDisk, StoreOptions};
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep, timeout};

use super::oracle::Verdict;
use super::world::{World, address, ms};
use crate::permissions::eavesdropper::Wiretap;
use crate::permissions::invitee;

const MEMBERS: [(&str, &str); 8] = [
    ("archive 0", "archive"),
    ("archive 1", "archive"),
    ("reader", "read:sensors/#"),
    ("sensor", "publish:sensors/1"),
    ("expelled sensor", "publish:sensors/2"),
    ("expelled guest", "read:#"),
    ("rogue", "read:# publish:other"),
    ("admin", "expel"),
];

/// The end of a message that the expelled guest must not read.
const SECRET: &str = " secret";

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
    wiretap: Wiretap,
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
            let mesh = self
                .wiretap
                .on(self.join(name))
                .store_with(StoreOptions::on_disk(disk.clone()))
                .await
                .unwrap();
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
                let knows = mesh.expelled().await.unwrap().iter().any(|it| it.as_str() == "expelled guest");
                let text = format!("{name} {number}{}", if knows { SECRET } else { "" });
                let published = match mesh.channel(channel).publish(text.clone()).await {
                    // A member cannot make keys once it is expelled, or for a channel in which it may not publish.
                    Err(PublishError::NoKey) if name != "sensor" => continue,
                    published => published.unwrap(),
                };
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
        wiretap: Wiretap::default(),
    };
    let credential = create_sealed_mesh("lifecycle", "owner", ["sensors/#".parse().unwrap()]).unwrap();
    credential.save_new(&site.file("owner")).unwrap();
    let owner = site.join("owner").await.unwrap();
    for (name, rights) in MEMBERS {
        let invitation = owner.invite_member(invitee(name, rights)).await.unwrap();
        site.world.kill(site.join(name).ticket(invitation.ticket()).await.unwrap());
    }
    // Without a member that has all rights, each publisher must change its own keys.
    let owner = if seed % 2 == 1 {
        site.world.kill(owner);
        site.join("admin").await.unwrap()
    } else {
        owner
    };
    let guest = site.join("expelled guest").ignore_own_rights().await.unwrap();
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
    let returns = async |name| site.join(name).ignore_own_rights().await.unwrap();
    let expelled = [returns("expelled sensor").await, returns("expelled guest").await];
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
    let files = ["expelled guest", "archive 0", "archive 1"].map(|name| site.file(name));
    for (file, forbidden) in files.iter().zip([SECRET, "", ""]) {
        let (credential, keyrings) =
            (MemberCredential::load(file).unwrap(), files.each_ref().map(AsRef::as_ref));
        let texts = site.wiretap.decrypt(archives[0].mesh_id(), &credential, &keyrings).into_iter();
        let leaked = texts.filter(|text| text.ends_with(forbidden));
        violations.extend(leaked.map(|text| format!("{} can decrypt {text:?}", credential.name())));
    }
    violations
        .extend(site.wiretap.contains("sensor").then(|| "the archives have seen plain text".to_owned()));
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
