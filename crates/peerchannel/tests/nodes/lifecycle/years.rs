//! A randomized scenario of three years in a mesh with rights, whose owner is online on one day in ninety.
//!
//! The clock jumps by 15 days at a time, and the members run for half a minute on each such day. MQTT clients publish
//! jobs, which a consumer group runs. Members restart and are partitioned, their rights change, and an administrator is
//! expelled.
//!
//! The oracle requires that:
//! * no member expires or stops, unless it is expelled, or never meets an inviter;
//! * each of those leaves by itself, and the one that expires is warned first;
//! * every member has rights that it was granted, and in the end the latest, also in the archive's roster;
//! * every acknowledged job runs, and none from a member without the right to publish it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::SystemTime;

use chacha20::ChaCha8Rng;
use mqtt_proto::QoS;
use peerchannel::error::SetRightsError;
use peerchannel::security::{
    CertificateRefusal, MemberRole, Rights, Standing, create_mesh, create_sealed_mesh,
};
use peerchannel::{Events, Join, Mesh, MeshEvent, SimulatedDisk, StoreOptions};
use peerchannel_mqtt::{Broker, BrokerOptions};
use peerchannel_work::{Consumer, ConsumerEvent, Group};
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{sleep, timeout};

use super::calendar::{Calendar, DAY};
use super::mqtt_client::{Client, clean};
use super::oracle::Verdict;
use super::world::{World, address, ms};
use crate::permissions::invitee;

const STEP_DAYS: u32 = 15;
const OWNER_EVERY_DAYS: u32 = 90;
const DAYS: u32 = 3 * 365;

/// The position of a member is its machine.
const MEMBERS: [&str; 8] = ["owner", "archive", "listener", "worker", "rogue", "admin", "guest", "hermit"];
const MACHINES: u16 = MEMBERS.len() as u16;
const PROCESSES_MAX: u16 = 400;

/// What the worker has seen.
#[derive(Default)]
struct Jobs {
    run: BTreeSet<String>,
    losses: Vec<String>,
}

struct Process {
    mesh: Mesh,
    events: Events,
    broker: Option<Broker>,
    _worker: JoinSet<()>,
}

struct Site {
    world: World,
    calendar: Calendar,
    folder: tempfile::TempDir,
    rng: ChaCha8Rng,
    processes: u16,
    disks: BTreeMap<&'static str, SimulatedDisk>,
    running: BTreeMap<&'static str, Process>,
    /// The rights that each member was granted, in order. It drops earlier ones once it has later ones.
    granted: BTreeMap<&'static str, Vec<Rights>>,
    warned: BTreeSet<&'static str>,
    /// The members that have left by themselves.
    departed: BTreeMap<&'static str, CertificateRefusal>,
    acknowledged: BTreeSet<String>,
    jobs: Rc<RefCell<Jobs>>,
    violations: Vec<String>,
}

impl Site {
    fn new(seed: u64) -> Self {
        Self {
            world: World::new(seed, 0.0, ms(0)),
            calendar: Calendar::open(),
            folder: tempfile::tempdir().unwrap(),
            rng: ChaCha8Rng::seed_from_u64(seed),
            processes: 0,
            disks: ["archive", "listener"].map(|name| (name, SimulatedDisk::default())).into(),
            running: BTreeMap::new(),
            granted: BTreeMap::new(),
            warned: BTreeSet::new(),
            departed: BTreeMap::new(),
            acknowledged: BTreeSet::new(),
            jobs: Rc::default(),
            violations: Vec::new(),
        }
    }

    fn join(&mut self, name: &str) -> Join {
        self.processes += 1;
        assert!(self.processes < PROCESSES_MAX);
        let host = self.processes * MACHINES + machine_of(name);
        self.world.join_without_credential(host).member_file(self.folder.path().join(name))
    }

    fn mesh(&self, name: &str) -> Mesh {
        self.running[name].mesh.clone()
    }

    async fn enroll(&mut self, inviter: &str, name: &'static str, roles: &[MemberRole], rights: &str) {
        let mut invitee = invitee(name, rights);
        for role in roles {
            invitee.rights = role.add_to(&invitee.rights).unwrap();
        }
        self.granted.insert(name, vec![invitee.rights.clone()]);
        let invitation = self.mesh(inviter).invite_member(invitee).await.unwrap();
        self.join(name).ticket(invitation.ticket()).await.unwrap().leave().await;
        self.start(name).await;
    }

    async fn start(&mut self, name: &'static str) {
        let mut join = match name {
            "listener" => self.join(name).standalone(),
            "rogue" => self.join(name).ignore_own_rights(),
            _ => self.join(name),
        };
        if let Some(disk) = self.disks.get(name) {
            join = join.store_with(StoreOptions::on_disk(disk.clone()));
        }
        let mesh = join.await.unwrap_or_else(|error| panic!("day {}: {name}: {error}", self.calendar.day()));
        let events = mesh.events();
        let mut broker = None;
        let mut worker = JoinSet::new();
        if name == "listener" {
            broker = Some(Broker::start(&mesh, BrokerOptions::default()).await.unwrap());
        }
        if name == "worker" {
            let consumer = Group::new(&mesh, "g").matching("jobs/#").join().unwrap();
            worker.spawn_local(work(consumer, self.jobs.clone()));
        }
        self.running.insert(name, Process { mesh, events, broker, _worker: worker });
    }

    async fn stop(&mut self, name: &str) {
        self.running.remove(name).unwrap().mesh.leave().await;
    }

    async fn crash_and_restart(&mut self, name: &'static str) {
        let Some(process) = self.running.remove(name) else { return };
        self.world.kill(process.mesh);
        if let Some(disk) = self.disks.get_mut(name) {
            *disk = disk.crash(|| false);
        }
        self.start(name).await;
    }

    /// Cuts the machines with these bits off from the others.
    fn partition(&self, side: u32) {
        let hosts = (0..PROCESSES_MAX * MACHINES).filter(|host| side >> (host % MACHINES) & 1 == 1);
        self.world.network.partition(hosts.map(address));
    }

    /// The hermit is always cut off, with others only while no inviter is among them.
    fn choose_partition(&mut self, may_split: bool) {
        let hermit = 1 << machine_of("hermit");
        let mut side = 0;
        if may_split && self.rng.random_ratio(1, 3) {
            side = self.rng.random_range(0..hermit);
        }
        let inviters = 1 << machine_of("owner") | 1 << machine_of("admin");
        self.partition(side & !inviters | hermit);
    }

    async fn publish_jobs(&mut self) {
        let day = self.calendar.day();
        // It fails without a key, in a sealed channel.
        let _ = self.mesh("rogue").channel("jobs/rogue").publish(format!("rogue {day}")).await;
        let mut client = Client::open(self.running["listener"].broker.as_ref().unwrap());
        let text = format!("job {day}");
        let publish = async {
            client.send(clean("")).await;
            client.packet().await;
            let message = client.message("jobs/mqtt", text.clone(), QoS::Level1);
            client.try_publish(message).await
        };
        if timeout(ms(10_000), publish).await == Ok(Some(0)) {
            self.acknowledged.insert(text);
        }
    }

    /// Notes the warnings and departures, and checks the certificates of the others.
    fn inspect(&mut self) {
        let day = self.calendar.day();
        for (name, process) in &mut self.running {
            while let Some(event) = process.events.try_next() {
                match event {
                    MeshEvent::CertificateExpiring { .. } => _ = self.warned.insert(name),
                    MeshEvent::Expelled { node, reason, .. } if node == process.mesh.node_id() => {
                        self.departed.insert(name, reason);
                    }
                    _ => {}
                }
            }
            let credential = process.mesh.credential().unwrap();
            if let Some(granted) = self.granted.get_mut(name) {
                match granted.iter().position(|rights| rights == credential.rights()) {
                    Some(current) => _ = granted.drain(..current),
                    None => self
                        .violations
                        .push(format!("day {day}: {name} has the rights {}", credential.rights())),
                }
            }
            if *name != "hermit" && SystemTime::UNIX_EPOCH + credential.expires() < SystemTime::now() {
                self.violations.push(format!("day {day}: {name} has expired"));
            }
        }
        self.running.retain(|name, _| !self.departed.contains_key(name));
    }

    /// The owner gives a member its first rights and one more, in place of the last such right. The member may be cut off.
    async fn change_rights(&mut self) {
        let name = MEMBERS[self.rng.random_range(1..6)];
        if !self.running.contains_key(name) {
            return;
        }
        let latest = self.granted[name].last().unwrap().to_string();
        let mut rights: Vec<_> = latest.split(' ').filter(|right| !right.contains("day/")).collect();
        let extra = format!("read:day/{}", self.calendar.day());
        if name == "admin" {
            rights =
                vec!["publish:# read:# publish:$groups/# read:$groups/# publish:$dead/# publish:$mqtt/#"];
            rights.push("read:$mqtt/# archive invite expel");
        }
        rights.push(&extra);
        let rights: Rights = rights.join(" ").parse().unwrap();
        match self.mesh("owner").set_rights(name, &rights).await {
            Ok(_) => self.granted.get_mut(name).unwrap().push(rights),
            Err(SetRightsError::NoNeighbor) => {}
            Err(error) => self.violations.push(format!("the rights of {name} are unchanged: {error}")),
        }
    }

    /// The owner keeps the members that the administrator has invited or renewed, except for the guest.
    async fn expel_the_administrator(&mut self) {
        let owner = self.mesh("owner");
        owner.expel("admin").await.unwrap();
        let roster = owner.roster().await.into_iter();
        let out = roster.filter(|entry| entry.standing == Standing::InviterExpelled);
        owner
            .reinstate(out.map(|entry| entry.name.to_string()).filter(|name| name != "guest"))
            .await
            .unwrap();
    }

    async fn run_day(&mut self, expulsion_day: u32) {
        self.calendar.advance(STEP_DAYS);
        self.world.step_clock(STEP_DAYS * DAY);
        let day = self.calendar.day();
        tracing::info!(day, "a day begins");
        let has_owner = day.is_multiple_of(OWNER_EVERY_DAYS);
        // Half a lifetime has two visits of the owner, and every member has a path to it on one of them.
        self.choose_partition(!day.is_multiple_of(2 * OWNER_EVERY_DAYS));
        if self.rng.random_ratio(1, 3) {
            let name = MEMBERS[self.rng.random_range(1..5)];
            self.crash_and_restart(name).await;
        }
        if has_owner {
            self.start("owner").await;
        }
        sleep(ms(if has_owner { 90_000 } else { 10_000 })).await;
        if day == expulsion_day {
            self.expel_the_administrator().await;
        } else if has_owner {
            self.change_rights().await;
        }
        self.publish_jobs().await;
        sleep(ms(15_000)).await;
        if has_owner {
            self.stop("owner").await;
        }
        self.inspect();
    }

    async fn verdict(mut self) -> Verdict {
        let expected = [
            ("admin", CertificateRefusal::Revoked),
            ("guest", CertificateRefusal::Revoked),
            ("hermit", CertificateRefusal::Expired),
        ];
        if self.departed != expected.into() || !self.warned.contains("hermit") {
            self.violations.push(format!("{:?} have left, and {:?} were warned", self.departed, self.warned));
        }
        let roster = self.mesh("archive").roster().await;
        let active = roster.into_iter().filter(|entry| entry.standing.is_active() && !entry.is_owner);
        let listed: Vec<_> = active.map(|entry| (entry.name.to_string(), entry.rights)).collect();
        self.granted.retain(|name, _| !self.departed.contains_key(name));
        // A member that lacks its latest rights has several.
        let granted =
            self.granted.iter().flat_map(|(name, all)| all.iter().map(|it| (name.to_string(), it.clone())));
        let granted: Vec<_> = granted.collect();
        if listed != granted {
            self.violations.push(format!("the roster lists {listed:?}, not {granted:?}"));
        }
        let jobs = self.jobs.take();
        let missing = self.acknowledged.difference(&jobs.run);
        self.violations.extend(missing.map(|text| format!("{text:?} has not run: {:?}", jobs.losses)));
        let forbidden = jobs.run.iter().filter(|text| text.starts_with("rogue"));
        self.violations.extend(forbidden.map(|text| format!("{text:?} has run")));
        if self.acknowledged.len() < (DAYS / STEP_DAYS / 2) as usize {
            self.violations.push(format!("only {} jobs were acknowledged", self.acknowledged.len()));
        }
        Verdict { delivered: jobs.run.len(), gaps: 0, transcript: 0, violations: self.violations }
    }
}

fn machine_of(name: &str) -> u16 {
    MEMBERS.iter().position(|member| *member == name).unwrap() as u16
}

async fn work(mut consumer: Consumer, jobs: Rc<RefCell<Jobs>>) {
    while let Some(event) = consumer.next().await {
        match event {
            ConsumerEvent::Job(job) => {
                jobs.borrow_mut().run.insert(job.text().into_owned());
                job.ack();
            }
            event => jobs.borrow_mut().losses.push(event.to_string()),
        }
    }
}

pub(super) async fn run(seed: u64) -> Verdict {
    LocalSet::new().run_until(run_locally(seed)).await
}

async fn run_locally(seed: u64) -> Verdict {
    let mut site = Site::new(seed);
    let credential = if seed % 2 == 1 {
        create_sealed_mesh("lifecycle", "owner", ["jobs/#".parse().unwrap()])
    } else {
        create_mesh("lifecycle", "owner")
    };
    credential.unwrap().save_new(&site.folder.path().join("owner")).unwrap();
    site.start("owner").await;
    site.enroll("owner", "archive", &[MemberRole::Archive], "none").await;
    site.enroll("owner", "rogue", &[], "read:#").await;
    site.enroll("owner", "admin", &[], "all").await;
    site.enroll("owner", "hermit", &[], "read:news").await;
    sleep(ms(10_000)).await;
    site.stop("owner").await;
    // These certificates are cut short by the administrator's own.
    let delay = STEP_DAYS * site.rng.random_range(0..5);
    site.calendar.advance(delay);
    site.world.step_clock(delay * DAY);
    site.enroll("admin", "listener", &[MemberRole::Mqtt, MemberRole::Archive], "publish:jobs/#").await;
    site.enroll("admin", "worker", &[MemberRole::Worker], "read:jobs/#").await;
    site.enroll("admin", "guest", &[], "read:jobs/#").await;
    sleep(ms(10_000)).await;

    let expulsion_day = 2 * OWNER_EVERY_DAYS * site.rng.random_range(1..6);
    while site.calendar.day() < DAYS && site.violations.is_empty() {
        site.run_day(expulsion_day).await;
    }
    site.choose_partition(false);
    sleep(ms(120_000)).await;
    site.inspect();
    site.verdict().await
}
