//! `demo --dashboard`: a mesh with some traffic that runs until it is stopped.
//!
//! The dashboard's member is one of the nodes and the seed of the others. Each other node runs in a task.
//! Killing a node aborts its task, which drops the socket without leaving the mesh.

use std::collections::{HashMap, HashSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use peerchannel::{Join, Mesh, NodeId, Role};
use peerchannel_dashboard::{DemoAction, DemoRequest};
use peerchannel_demo::member_name;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use crate::args::{DemoArgs, LIVE_DEMO_NODES_MAX};
use crate::commands::dashboard;
use crate::commands::key::random_passphrase;
use crate::failure::Failure;
use crate::signals::Stop;

/// Maximum number of demo nodes that publish. Every node tracks the streams of every publisher, and all nodes
/// run in this process. The limit is needed because two cores cannot run 200 nodes that all publish.
const PUBLISHERS_MAX: usize = 8;

/// Interval between a publisher's messages in a small mesh.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(500);

/// Mesh size at which a demo node's publish interval is twice `PUBLISH_INTERVAL`. The interval grows with the
/// number of nodes, so that the total delivery rate stays bounded.
const INTERVAL_DOUBLES_AT: f64 = 64.0;

const REMARKS: [&str; 4] = ["the kettle is on", "deploying the new build", "all green here", "back in five"];

pub(super) async fn run(args: &DemoArgs, mut stop: Stop) -> Result<(), Failure> {
    let mut page = dashboard::bind(&args.page).await?;
    let requests = page.demo_controls();
    let password = random_passphrase();
    let observer =
        join(&password).name(dashboard::NAME).resolver("none").role(Role::Transient).echo(true).await?;
    let nodes = Nodes {
        password,
        seed: observer.local_address(),
        pause: PUBLISH_INTERVAL.mul_f64(1.0 + f64::from(args.nodes) / INTERVAL_DOUBLES_AT),
        started: 0,
        running: HashMap::new(),
        publishers: HashSet::new(),
        tasks: JoinSet::new(),
    };
    tokio::select! {
        () = stop.requested() => Ok(()),
        result = dashboard::serve(page, observer) => result,
        result = nodes.run(args.nodes - 1, requests) => result,
    }
}

fn join(password: &str) -> Join {
    Mesh::join("demo").password(password).listen((Ipv4Addr::LOCALHOST, 0).into())
}

/// The demo's nodes, except for the one that serves the dashboard.
struct Nodes {
    password: String,
    seed: SocketAddr,
    // Interval between a publisher's messages.
    pause: Duration,
    started: usize,
    running: HashMap<NodeId, AbortHandle>,
    publishers: HashSet<NodeId>,
    tasks: JoinSet<()>,
}

impl Nodes {
    /// Starts the demo's nodes, and handles the dashboard page's buttons that kill and add nodes. Nodes start
    /// one at a time, because each runs the expensive password key derivation.
    async fn run(
        mut self,
        mut unstarted: u16,
        mut requests: mpsc::Receiver<DemoRequest>,
    ) -> Result<(), Failure> {
        loop {
            let request = match requests.try_recv() {
                Ok(request) => request,
                Err(_) if unstarted > 0 => {
                    unstarted -= 1;
                    self.start().await?;
                    continue;
                }
                Err(_) => match requests.recv().await {
                    Some(request) => request,
                    None => return Ok(()),
                },
            };
            let outcome = match request.action {
                DemoAction::Kill(node) => self.kill(node),
                DemoAction::Add
                    if self.running.len() + usize::from(unstarted) + 1 >= LIVE_DEMO_NODES_MAX.into() =>
                {
                    Err(format!("a demo has at most {LIVE_DEMO_NODES_MAX} nodes"))
                }
                DemoAction::Add => self.start().await.map_err(|failure| failure.to_string()),
            };
            // The page may have been closed.
            let _ = request.reply.send(outcome);
        }
    }

    async fn start(&mut self) -> Result<(), Failure> {
        let join =
            join(&self.password).name(member_name(self.started)).resolver(format!("static:{}", self.seed));
        let mesh = join.await?;
        let node = mesh.node_id();
        let publishes = self.publishers.len() < PUBLISHERS_MAX && self.publishers.insert(node);
        self.running.insert(node, self.tasks.spawn(chatter(mesh, publishes, self.pause)));
        self.started += 1;
        Ok(())
    }

    fn kill(&mut self, node: NodeId) -> Result<(), String> {
        self.running.remove(&node).ok_or("that is not a running node of the demo")?.abort();
        self.publishers.remove(&node);
        while self.tasks.try_join_next().is_some() {}
        Ok(())
    }
}

/// Subscribes to all channels and, if `publishes` is set, publishes sample traffic.
async fn chatter(mesh: Mesh, publishes: bool, pause: Duration) {
    let mut inbox = mesh.subscribe_all();
    let mut ticks = interval_at(Instant::now() + pause.mul_f64(rand::random()), pause);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            incoming = inbox.next() => if incoming.is_none() { return },
            _ = ticks.tick(), if publishes => {
                let (channel, text) = match rand::random_range(0..20) {
                    0 => ("chat", REMARKS[rand::random_range(..REMARKS.len())].to_owned()),
                    1..=4 => ("jobs", format!(r#"{{"job":{},"state":"done"}}"#, rand::random::<u16>())),
                    5..=10 => ("sensors/humidity", format!("{} %", rand::random_range(40..60))),
                    _ => ("sensors/temperature", format!("{:.1} °C", rand::random_range(19.0..23.0))),
                };
                // If all of a node's peers were killed, its buffer fills up and it skips messages.
                let _ = mesh.channel(channel).try_publish(text).await;
            }
        }
    }
}
