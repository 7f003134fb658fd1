//! A member of the lab's mesh, and the steps that scenarios are made of.

use std::time::{Duration, Instant};

use peerchannel::{Events, Incoming, IncomingDirect, Join, Mesh, MeshEvent, Path, Status};
use peerchannel_content::{ContentEvent, ContentOptions, Contents};
use tokio::time::sleep;

use crate::machine::{Machine, Pending};
use crate::{Host, Result};

/// Timeout for scenario steps whose duration is not measured. It only guards against hangs.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// The name of the mesh.
pub(crate) const MESH: &str = "lab";

/// A node on a lab host. Dropping it kills the node without a graceful leave.
pub(crate) struct Member {
    machine: Machine,
    mesh: Mesh,
    events: Events,
    pub(crate) started: Instant,
}

impl Member {
    /// Joins an open mesh with one resolver and otherwise default options.
    pub(crate) fn join(host: &Host, resolver: &str) -> Result<Self> {
        Self::join_with(host, Mesh::join(MESH).open().resolver(resolver))
    }

    pub(crate) fn join_with(host: &Host, join: Join) -> Result<Self> {
        let (machine, started) = (Machine::boot(host)?, Instant::now());
        let joined = machine.start("joining", STEP_TIMEOUT, async {
            let mesh = join.await?;
            Ok((mesh.events(), mesh))
        });
        let (events, mesh) = joined.wait()?;
        Ok(Self { machine, mesh, events, started })
    }

    pub(crate) const fn mesh(&self) -> &Mesh {
        &self.mesh
    }

    pub(crate) fn start<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
        &self,
        what: &'static str,
        limit: Duration,
        step: impl FnOnce(Mesh) -> F,
    ) -> Pending<T> {
        self.machine.start(what, limit, step(self.mesh.clone()))
    }

    /// Waits until the member's status satisfies `holds`.
    pub(crate) fn until(
        &self,
        what: &'static str,
        limit: Duration,
        holds: impl Fn(&Status) -> bool + Send + 'static,
    ) -> Result<Status> {
        let waited = self.start(what, limit, async move |mesh| {
            loop {
                let status = mesh.status().await?;
                if holds(&status) {
                    return Ok(status);
                }
                sleep(Duration::from_millis(20)).await;
            }
        });
        waited.wait()
    }

    /// Waits for a link to `other`. Returns the time since both members were running.
    pub(crate) fn link_to(&self, other: &Self, limit: Duration) -> Result<Duration> {
        for (one, node) in [(self, other.mesh.node_id()), (other, self.mesh.node_id())] {
            one.until("a link", limit, move |status| {
                status.neighbors.iter().any(|neighbor| neighbor.node == node)
            })?;
        }
        Ok(self.started.max(other.started).elapsed())
    }

    /// Returns the network path to the first neighbor.
    pub(crate) fn path(&self) -> Result<Path> {
        Ok(self.until("a status", STEP_TIMEOUT, |_| true)?.neighbors.first().ok_or("no neighbor")?.path)
    }

    /// Fails if a link has timed out or been reset.
    pub(crate) fn check_no_link_was_lost(&mut self) -> Result<()> {
        while let Some(event) = self.events.try_next() {
            if matches!(event, MeshEvent::MemberDown { .. } | MeshEvent::Offline) {
                return Err(format!("the link was lost: {event}").into());
            }
        }
        Ok(())
    }

    /// Sends another member a broadcast, a private message, a request and a file, and checks each.
    pub(crate) fn talk_to(&self, other: &Self) -> Result<()> {
        let (channel, to) = (other.mesh.channel("talk"), other.mesh.node_id());
        let (mut messages, mut directs, mut requests) =
            (channel.subscribe(), other.mesh.directs(), channel.requests());
        let heard = other.start("receiving", STEP_TIMEOUT, async move |_| {
            let is_right = matches!(messages.next().await, Some(Incoming::Message(message)) if message.payload == "to all")
                && matches!(directs.next().await, Some(IncomingDirect::Direct(direct)) if direct.payload == "to you");
            requests.next().await.ok_or("no request")?.reply("answer").await?;
            if is_right { Ok(()) } else { Err("other messages than were sent".into()) }
        });
        let said = self.start("sending", STEP_TIMEOUT, async move |mesh| {
            mesh.channel("talk").publish("to all").await?.committed().await?;
            mesh.send_direct(to, "to you").await?;
            let reply = mesh.channel("talk").request(to, "question").await?;
            if reply == "answer" { Ok(()) } else { Err("another reply than was sent".into()) }
        });
        said.wait().and(heard.wait())?;
        self.send_file(other, 600_000, STEP_TIMEOUT).map(drop)
    }

    /// Offers a file of random bytes, and returns the time from the offer until it is stored and verified.
    pub(crate) fn send_file(&self, other: &Self, size: usize, limit: Duration) -> Result<Duration> {
        self.send_file_with(other, size, limit, || ())
    }

    /// Sends a file like [`send_file`](Self::send_file), and calls `on_offer` when the measured time begins.
    pub(crate) fn send_file_with(
        &self,
        other: &Self,
        size: usize,
        limit: Duration,
        on_offer: impl FnOnce(),
    ) -> Result<Duration> {
        let (source, inbox) = (tempfile::tempdir()?, tempfile::tempdir()?);
        let (path, mut content) = (source.path().join("file"), vec![0; size]);
        rand::fill(&mut content[..]);
        std::fs::write(&path, &content)?;
        let (channel, options) =
            (format!("files{}", rand::random::<u32>()), ContentOptions::receive_into(inbox.path()));
        let name = channel.clone();
        let mut receiver = other
            .start("a folder", STEP_TIMEOUT, async move |mesh| Ok(Contents::new(mesh.channel(name), options)))
            .wait()?;
        let received = other.start("a file", limit, async move |_| {
            loop {
                match receiver.next().await.ok_or("the mesh was left")? {
                    ContentEvent::Received { path, .. } => return Ok((Instant::now(), path)),
                    ContentEvent::Failed { why, .. } => return Err(why.into()),
                    _ => {}
                }
            }
        });
        let to = other.mesh.node_id();
        let offered = self.start("an offer", STEP_TIMEOUT, async move |mesh| {
            let contents = Contents::new(mesh.channel(channel), ContentOptions::default());
            contents.offer_to(to, path).await?;
            Ok((Instant::now(), contents))
        });
        let (begun, _sender) = offered.wait()?;
        on_offer();
        let (done, path) = received.wait()?;
        if std::fs::read(path)? != content {
            return Err("the file arrived changed".into());
        }
        Ok(done - begun)
    }
}
