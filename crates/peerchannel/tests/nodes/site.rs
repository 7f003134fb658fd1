//! A test fixture for a few machines on a simulated LAN, whose processes come and go.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use peerchannel::resolver::{BoxFuture, Found, MeshKey, Resolver, ResolverError};
use peerchannel::security::{MemberCredential, create_mesh};
use peerchannel::{History, Incoming, Join, Mesh, Subscription};
use peerchannel_simnet::{Conditions, Network};
use tokio::time::{Instant, sleep, timeout};

use crate::permissions::invitee;
use crate::world::within;

/// What admits the nodes of a site.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Open,
    MemberFiles,
}

/// The address of each machine's latest process. It serves as the resolver.
#[derive(Debug, Clone, Default)]
struct Directory(Arc<Mutex<BTreeMap<&'static str, SocketAddr>>>);

pub(crate) struct Site {
    pub(crate) network: Network,
    began: (Instant, SystemTime),
    /// The addresses of all processes so far, with their machines.
    processes: Vec<(&'static str, SocketAddr)>,
    directory: Directory,
    /// The credentials of the owner, and of all other machines that have none of their own.
    credentials: Option<(MemberCredential, MemberCredential)>,
    /// Each machine that can reach only one other, with that gateway.
    gateways: BTreeMap<&'static str, &'static str>,
    unplugged: Vec<&'static str>,
    /// The state folder of the script's runs.
    script_home: tempfile::TempDir,
    /// How far the clock of the script's next run is behind.
    pub(crate) script_lag: Duration,
}

impl Site {
    pub(crate) async fn new(access: Access) -> Self {
        let mut site = Self {
            network: Network::new(1, Conditions::default(), |_, _| Duration::from_millis(5)),
            began: (Instant::now(), SystemTime::now()),
            processes: Vec::new(),
            directory: Directory::default(),
            credentials: None,
            gateways: BTreeMap::new(),
            unplugged: Vec::new(),
            script_home: tempfile::tempdir().unwrap(),
            script_lag: Duration::ZERO,
        };
        if access == Access::MemberFiles {
            let owner = site.prepare("owner").member(create_mesh("m", "owner").unwrap()).await.unwrap();
            let rights = "read:# publish:# archive";
            let invitation = owner.invite_member(invitee("device", rights)).await.unwrap();
            let device = site.prepare("device").ticket(invitation.ticket()).await.unwrap();
            site.credentials = owner.credential().zip(device.credential());
            site.stop(device).await;
            site.stop(owner).await;
        }
        site
    }

    /// Prepares a new process on a machine.
    pub(crate) fn join(&mut self, machine: &'static str) -> Join {
        let join = self.prepare(machine);
        match &self.credentials {
            Some((_, device)) => join.member(device.clone()),
            None => join.open(),
        }
    }

    /// Starts the owner, if the site has member files.
    pub(crate) async fn start_owner(&mut self) -> Option<Mesh> {
        let (owner, _) = self.credentials.clone()?;
        let owner = self.prepare("owner").member(owner).await.unwrap();
        within(owner.wait_members()).await.unwrap();
        Some(owner)
    }

    /// Like [`join`](Self::join), without a credential.
    pub(crate) fn prepare(&mut self, machine: &'static str) -> Join {
        let [high, low] = u16::try_from(self.processes.len() + 1).unwrap().to_be_bytes();
        let address = SocketAddr::from(([10, high, low, 1], 4000));
        for (other, at) in &self.processes {
            let bars = |one, other| self.gateways.get(one).is_some_and(|gateway| *gateway != other);
            if bars(machine, *other) || bars(*other, machine) {
                self.network.block(address, *at);
            }
        }
        self.processes.push((machine, address));
        self.directory.0.lock().unwrap().insert(machine, address);
        self.update_partition();
        let (instant, time) = self.began;
        Mesh::join("m")
            .socket(self.network.socket(address))
            .custom_resolver(self.directory.clone())
            .wall_clock(move || time + instant.elapsed())
    }

    /// Starts a process, and gives it time to find the others and to become a custodian.
    pub(crate) async fn start(&mut self, machine: &'static str) -> Mesh {
        let mesh = self.join(machine).await.unwrap();
        wait(3).await;
        mesh
    }

    pub(crate) async fn stop(&self, mesh: Mesh) {
        self.unlist(&mesh);
        mesh.leave().await;
    }

    pub(crate) fn kill(&self, mesh: Mesh) {
        self.unlist(&mesh);
        self.network.silence(mesh.local_address());
        drop(mesh);
    }

    fn unlist(&self, mesh: &Mesh) {
        self.directory.0.lock().unwrap().retain(|_, address| *address != mesh.local_address());
    }

    /// Lets the later processes of `machine` reach only those of `gateway`.
    pub(crate) fn put_behind(&mut self, machine: &'static str, gateway: &'static str) {
        self.gateways.insert(machine, gateway);
    }

    /// Cuts these machines off from the others, and reconnects all that were cut off before.
    pub(crate) fn unplug(&mut self, machines: &[&'static str]) {
        self.unplugged = machines.to_vec();
        self.update_partition();
    }

    fn update_partition(&self) {
        let apart = self.processes.iter().filter(|(machine, _)| self.unplugged.contains(machine));
        self.network.partition(apart.map(|(_, address)| *address));
    }

    /// Publishes a message from a process of its own, as a script does. It sets a value if `key` is given.
    pub(crate) async fn publish_once(&mut self, channel: &str, key: Option<&str>, text: &str) {
        let (instant, time) = self.began;
        let time = time - self.script_lag;
        let join = self.join("script").wall_clock(move || time + instant.elapsed());
        let join = join.role(peerchannel::Role::Transient);
        let mesh = join.state_folder(self.script_home.path()).await.unwrap();
        within(mesh.wait_online()).await.unwrap();
        let channel = mesh.channel(channel);
        let published = match key {
            Some(key) => channel.publish_keyed(key.to_owned(), text.to_owned()).await,
            None => channel.publish(text.to_owned()).await,
        };
        within(published.unwrap().committed()).await.unwrap();
        self.stop(mesh).await;
    }

    /// Returns the sorted items of a history, as a new process on `machine` reads them.
    pub(crate) async fn read(
        &mut self,
        machine: &'static str,
        channel: &str,
        history: History,
    ) -> Vec<String> {
        let mesh = self.join(machine).await.unwrap();
        let mut subscription = mesh.channel(channel).subscribe().history(history).await.unwrap();
        let mut items = Vec::new();
        while let Some(item) = within(subscription.next_in_history()).await {
            items.push(describe(&item));
        }
        self.stop(mesh).await;
        items.sort();
        items
    }
}

impl Resolver for Directory {
    fn resolve(&self, _: MeshKey, _: usize) -> BoxFuture<'_, Result<Vec<Found>, ResolverError>> {
        let found = self.0.lock().unwrap().values().copied().map(Found::at).collect();
        Box::pin(std::future::ready(Ok(found)))
    }

    fn describe(&self) -> String {
        "the machines of the site".to_owned()
    }
}

pub(crate) async fn wait(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

/// Returns the sorted items that a subscription has ready. Messages are given as their text.
pub(crate) async fn ready_items(subscription: &mut Subscription) -> Vec<String> {
    let mut items = Vec::new();
    while let Ok(Some(item)) = timeout(Duration::from_millis(10), subscription.next()).await {
        items.push(describe(&item));
    }
    items.sort();
    items
}

pub(crate) fn describe(item: &Incoming) -> String {
    match item {
        Incoming::Message(message) => message.text().into_owned(),
        report => format!("loss: {report}"),
    }
}
