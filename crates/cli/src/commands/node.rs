//! `node --json`: a node driven by JSON lines on stdin, reporting on stdout.
//!
//! One task reads commands, events and messages, and writes the output. Slow operations run in separate
//! tasks: publishing, which is subject to backpressure, the workers of consumer groups, and whatever waits
//! for another member. Every queue between the tasks is bounded. They cannot deadlock, because the other
//! tasks write straight to stdout, never back to the task that feeds them.

mod command;
mod filter;
mod hints;
mod inbox;
mod permissions;
mod publisher;
mod requester;
mod responder;
mod selection;
#[cfg(test)]
pub(crate) mod words;
mod workers;

use std::pin::pin;
use std::time::Duration;

use peerchannel::{Directs, Events, Incoming, Mesh, MeshEvent, MetadataError, NodeId, ReloadError};
use peerchannel_mqtt::Broker;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, timeout};

use self::command::{Command, Malformed, Request};
use self::filter::{Rule, Rules};
use self::hints::Hints;
use self::inbox::Inbox;
use self::publisher::PublishRequest;
use self::responder::Responder;
use self::workers::Workers;
use super::mqtt;
use crate::args::{NodeArgs, Settings};
use crate::failure::Failure;
use crate::health;
use crate::input::{self, InputLine};
use crate::job_result::JobResult;
use crate::json::{Line, MqttLine, Reference, direct_error_word};
use crate::losses::{DRAIN_TIMEOUT, Losses};
use crate::output::{Closed, Lines};
use crate::session;
use crate::signals::Stop;
use crate::unsent::unsent;
use crate::watch::{ALONE_TIME, no_member_text, still_alone};

/// Maximum length of a JSON command, in bytes. It fits the largest message even if every payload byte is
/// written as a six-character escape, and leaves room for the other fields.
const COMMAND_BYTES_MAX: usize = 6 * 1024 * 1024 + 64 * 1024;

/// Maximum number of unacknowledged direct messages (a guess).
const DIRECTS_MAX: usize = 64;

/// Maximum number of `request` and `groups` commands that wait for other members (a guess).
const REQUESTS_MAX: usize = 1024;

/// How long the `leave` command waits for the messages, storage receipts and replies of earlier commands.
const LEAVE_DRAIN: Duration = Duration::from_secs(1);

/// How long a leaving node waits for space in the queue of stdout.
const LAST_LINE_TIMEOUT: Duration = Duration::from_millis(50);

/// Runs the node until a `leave` command or a signal.
pub(super) async fn run(args: NodeArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    let role = if args.transient { peerchannel::Role::Transient } else { peerchannel::Role::Custodian };
    let broker = args.mqtt.build(None)?;
    let mut options = args.options;
    if let Some(plan) = &broker {
        mqtt::check_user(plan)?;
        mqtt::prepare(&mut options, plan, settings, &stop)?;
    }
    let broker = broker.map(|plan| plan.options);
    let is_selective = session::config(&settings.complete(options.clone())).mesh.selective;
    let Some(mesh) = session::join_as(role, args.mesh.as_deref(), options, settings, &mut stop).await? else {
        return Ok(());
    };
    let (lines, written) = Lines::stdout();
    let (publish, publisher) = publisher::start(mesh.clone(), lines.clone());
    let mut node = Node {
        events: mesh.events(),
        inbox: Inbox::all(&mesh, args.lossless, is_selective),
        directs: mesh.directs(),
        input: input::lines(COMMAND_BYTES_MAX),
        input_ended: false,
        publish,
        pending: None,
        sending: JoinSet::new(),
        requesting: JoinSet::new(),
        responder: Responder::new(lines.clone()),
        workers: Workers::new(lines.clone()),
        rules: Rules::default(),
        hints: Hints::default(),
        leave_ref: None,
        flush_timeout: Duration::ZERO,
        losses: Losses::default(),
        unwritten: None,
        expulsion: None,
        lines: lines.clone(),
        broker: None,
        mesh,
    };
    if let Some(options) = broker {
        let Some(broker) = mqtt::start(&node.mesh, options, &mut stop).await? else { return Ok(()) };
        node.broker = Some(broker);
    }
    health::set_ready();
    let work = async {
        node.work().await?;
        if args.lossless { node.drain().await } else { Ok(()) }
    };
    let ended = tokio::select! {
        ended = work => ended,
        () = stop.requested() => Ok(()),
        () = lines.closed() => Err(Closed),
    };
    if ended.is_ok() && timeout(DRAIN_TIMEOUT, node.drain()).await.is_err() {
        node.losses.note_unprinted();
    }
    if node.inbox.has_recovered() {
        node.losses.note_recovered();
    }
    let complete = if args.lossless { node.losses.verdict() } else { Ok(()) };
    let complete = node.expulsion.take().map_or(complete, Err);
    if let Some(broker) = node.broker.take() {
        broker.stop().await;
    }
    let saved = node.workers.close().await;
    let result = node.end(ended, publisher).await.and(saved).and(complete);
    drop(lines);
    // Prefer the writer's error, which explains why stdout was closed.
    written.wait().await.and(result)
}

struct Node {
    mesh: Mesh,
    events: Events,
    inbox: Inbox,
    directs: Directs,
    input: mpsc::Receiver<InputLine>,
    input_ended: bool,
    publish: mpsc::Sender<PublishRequest>,
    // A publish waiting for queue capacity. No further command is read meanwhile.
    pending: Option<PublishRequest>,
    sending: JoinSet<()>,
    requesting: JoinSet<()>,
    responder: Responder,
    workers: Workers,
    rules: Rules,
    hints: Hints,
    // The `ref` of the `leave` command.
    leave_ref: Option<Reference>,
    /// How long the `leave` command waits for other members to get the messages.
    flush_timeout: Duration,
    losses: Losses,
    // A line taken from the inbox but not yet queued for stdout.
    unwritten: Option<String>,
    expulsion: Option<Failure>,
    broker: Option<Broker>,
    lines: Lines,
}

impl Node {
    /// Runs the event loop until a `leave` command.
    async fn work(&mut self) -> Result<(), Closed> {
        let listening = Line::Listening {
            node: self.mesh.node_id().to_string(),
            addr: self.mesh.local_address(),
            mesh: self.mesh.mesh_name().as_str().to_owned(),
            epoch: self.mesh.epoch().get(),
        };
        self.say(listening).await?;
        if let Some(broker) = &self.broker {
            self.lines.line(MqttLine::listening(broker).text()).await?;
        }
        let publish = self.publish.clone();
        let mesh = self.mesh.clone();
        // The flag prevents polling `alone` again after it has completed.
        let mut reported_alone = false;
        let mut alone = pin!(still_alone(&mesh));
        loop {
            tokio::select! {
                Some(event) = self.events.next() => {
                    self.expulsion = crate::refusals::own_expulsion(&self.mesh, &event);
                    if let Some(line) = Line::from_event(event, self.mesh.epoch()) {
                        self.say(line).await?;
                    }
                    if self.expulsion.is_some() {
                        return Ok(());
                    }
                }
                () = &mut alone, if !reported_alone => {
                    reported_alone = true;
                    self.report_alone().await?;
                }
                Some(direct) = self.directs.next() => self.say(Line::from_direct(direct)).await?,
                Some(_) = self.sending.join_next() => {}
                Some(_) = self.requesting.join_next() => {}
                (channel, request) = self.responder.next() => self.responder.report(&channel, request).await?,
                permit = publish.reserve(), if self.pending.is_some() => {
                    if let (Ok(permit), Some(order)) = (permit, self.pending.take()) {
                        permit.send(order);
                    }
                }
                line = self.input.recv(), if !self.input_ended && self.pending.is_none() => match line {
                    Some(line) => {
                        if self.execute(line).await? {
                            return Ok(());
                        }
                    }
                    // Keep running: a client that closed stdin may still read the output.
                    None => self.input_ended = true,
                },
                Some(incoming) = self.inbox.next() => self.print(incoming).await?,
            }
        }
    }

    async fn print(&mut self, incoming: Incoming) -> Result<(), Closed> {
        self.losses.note(&incoming);
        let text = self.unwritten.insert(Line::from_incoming(incoming).text()).clone();
        self.lines.line(text).await?;
        self.unwritten = None;
        Ok(())
    }

    /// Writes every message received so far. Cancel safe.
    async fn drain(&mut self) -> Result<(), Closed> {
        self.inbox.close();
        if let Some(text) = self.unwritten.clone() {
            self.lines.line(text).await?;
            self.unwritten = None;
        }
        while let Some(incoming) = self.inbox.next().await {
            self.print(incoming).await?;
        }
        self.lines.flushed().await
    }

    /// Emits the `alone` event, which reports that no member was found.
    async fn report_alone(&self) -> Result<(), Closed> {
        let lasted_ms = u64::try_from(ALONE_TIME.as_millis()).unwrap_or(u64::MAX);
        let detail = no_member_text(&self.mesh, ALONE_TIME).await;
        self.say(Line::Alone { lasted_ms, detail }).await
    }

    async fn say(&self, line: Line) -> Result<(), Closed> {
        self.lines.line(line.text()).await
    }

    /// Executes one command line. Returns `true` for `leave`.
    async fn execute(&mut self, line: InputLine) -> Result<bool, Closed> {
        let bytes = match line {
            InputLine::Bytes(bytes) if bytes.iter().all(u8::is_ascii_whitespace) => return Ok(false),
            InputLine::Bytes(bytes) => bytes,
            InputLine::TooLong => {
                let detail = format!("a command is limited to {COMMAND_BYTES_MAX} bytes");
                return self.fail(None, "malformed", &detail).await.map(|()| false);
            }
            InputLine::Failed(why) => {
                return self.fail(None, "stdin", &why).await.map(|()| false);
            }
        };
        match Request::parse(&bytes) {
            Ok(request) => self.dispatch(request).await,
            Err(Malformed { reference, detail }) => {
                self.fail(reference, "malformed", &detail).await.map(|()| false)
            }
        }
    }

    /// Executes a valid command. Returns `true` for `leave`.
    async fn dispatch(&mut self, Request { reference, command }: Request) -> Result<bool, Closed> {
        if let Some(detail) = self.hints.check(&command) {
            self.say(Line::Warning { detail }).await?;
        }
        if let Some((cmd, missing)) = command::missing_right(&self.mesh, &command) {
            let line = Line::error_because(reference, cmd, "forbidden", &missing);
            return self.say(line).await.map(|()| false);
        }
        match command {
            Command::Publish(message) => self.pending = Some(PublishRequest { message, reference }),
            Command::Subscribe(channels, history) => {
                let subscribed = match history {
                    None => self.inbox.subscribe(&self.mesh, &channels),
                    Some(history) => self.inbox.begin(&self.mesh, &channels, history).await,
                };
                self.conclude(reference, "subscribe", subscribed).await?;
            }
            Command::Unsubscribe(channels) => {
                let unsubscribed = self.inbox.unsubscribe(&channels);
                self.conclude(reference, "unsubscribe", unsubscribed).await?;
            }
            Command::Request(request) => {
                let send = requester::send(self.mesh.clone(), request, reference.clone());
                self.spawn_query(reference, send).await?;
            }
            Command::Serve { channel, concurrency } => {
                let served = self.responder.serve(&self.mesh, channel, concurrency);
                self.conclude(reference, "serve", served).await?;
            }
            Command::StopServing(channel) => {
                let stopped = self.responder.stop_serving(&channel);
                self.conclude(reference, "stop_serving", stopped).await?;
            }
            Command::Answer { request, result } => self.responder.answer(request, result, reference).await?,
            Command::Consume(group) => {
                if let Err(line) = self.workers.start(&self.mesh, group, reference) {
                    self.say(*line).await?;
                }
            }
            Command::StopConsuming(group) => {
                let stopped = self.workers.stop(&group);
                self.conclude(reference, "stop_consuming", stopped).await?;
            }
            Command::Finish { job, result } => {
                let cmd = match result {
                    JobResult::Acknowledged => "ack",
                    JobResult::Failed(..) => "fail",
                    JobResult::Released => "release",
                };
                match self.workers.finish_job(job, result) {
                    Ok(()) => self.done(reference, cmd).await?,
                    Err(why) => self.say(Line::error_because(reference, cmd, "unknown_job", &why)).await?,
                }
            }
            Command::Groups { backlog_max } => {
                let list = workers::list_groups(self.mesh.clone(), backlog_max, reference.clone());
                self.spawn_query(reference, list).await?;
            }
            Command::Group(action) => {
                let answer = workers::manage_group(self.mesh.clone(), action, reference.clone());
                self.spawn_query(reference, answer).await?;
            }
            Command::Permission(command) => {
                let run = command.run(self.mesh.clone(), self.lines.clone(), reference.clone());
                self.spawn_query(reference, run).await?;
            }
            Command::Channels(channels) => {
                let list = super::channels::list_as_json(self.mesh.clone(), channels, reference.clone());
                self.spawn_query(reference, list).await?;
            }
            Command::Direct { to, payload } => self.direct(reference, to, payload).await?,
            Command::Members => match (self.mesh.members().await, self.mesh.size().await) {
                (Ok(members), Ok(size)) => self.say(Line::members(reference, &members, size)).await?,
                (Err(left), _) | (_, Err(left)) => self.fail(reference, "left", &left).await?,
            },
            Command::Suspend => match self.mesh.suspend().await {
                Ok(()) => self.say(Line::Suspended { reference }).await?,
                Err(left) => self.fail(reference, "left", &left).await?,
            },
            Command::Resume => match self.mesh.resume().await {
                Ok(()) => self.say(Line::Resumed { reference }).await?,
                Err(left) => self.fail(reference, "left", &left).await?,
            },
            Command::Ban { node, lasts } => match self.mesh.ban(node, lasts).await {
                Ok(()) => self.done(reference, "ban").await?,
                Err(error) => self.fail(reference, "ban", &error).await?,
            },
            Command::Unban(node) => match self.mesh.unban(node).await {
                Ok(true) => self.done(reference, "unban").await?,
                Ok(false) => self.fail(reference, "unban", &"there is no ban on that node").await?,
                Err(left) => self.fail(reference, "left", &left).await?,
            },
            Command::Bans => match self.mesh.bans().await {
                Ok(bans) => self.say(Line::bans(reference, &bans)).await?,
                Err(left) => self.fail(reference, "left", &left).await?,
            },
            Command::Metadata(metadata) => match self.mesh.set_metadata(metadata).await {
                Ok(()) => self.say(Line::MetadataSet { reference }).await?,
                Err(MetadataError::TooLong(why)) => self.fail(reference, "too_large", &why).await?,
                Err(left) => self.fail(reference, "left", &left).await?,
            },
            Command::Stats => match self.mesh.stats().await {
                Ok(stats) => {
                    if let Some(broker) = &self.broker {
                        self.lines.line(MqttLine::stats(&broker.stats()).text()).await?;
                    }
                    self.say(Line::stats(reference, &stats)).await?;
                }
                Err(left) => self.fail(reference, "left", &left).await?,
            },
            Command::Filter(rule) => self.filter(reference, rule).await?,
            Command::Refresh => match self.mesh.reload_certificates().await {
                Err(ReloadError::Files(error)) => self.fail(reference, "certificates", &error).await?,
                _ => match self.mesh.refresh().await {
                    Ok(()) => self.done(reference, "refresh").await?,
                    Err(left) => self.fail(reference, "left", &left).await?,
                },
            },
            Command::Leave(flush_timeout) => {
                self.flush_timeout = flush_timeout;
                self.leave_ref = reference;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Acknowledges a successful command if it had a `ref`.
    async fn done(&self, reference: Option<Reference>, cmd: &'static str) -> Result<(), Closed> {
        match reference {
            Some(reference) => self.say(Line::Ok { reference, cmd }).await,
            None => Ok(()),
        }
    }

    /// Reports the outcome of a command whose error code is its name.
    async fn conclude(
        &self,
        reference: Option<Reference>,
        cmd: &'static str,
        outcome: Result<(), String>,
    ) -> Result<(), Closed> {
        match outcome {
            Ok(()) => self.done(reference, cmd).await,
            Err(why) => self.fail(reference, cmd, &why).await,
        }
    }

    async fn fail(
        &self,
        reference: Option<Reference>,
        error: &'static str,
        detail: &(dyn std::fmt::Display + Sync),
    ) -> Result<(), Closed> {
        let line = Line::error(reference, error, detail);
        self.say(line).await
    }

    /// Sends a direct message in the background, and reports the outcome in a separate line.
    async fn direct(
        &mut self,
        reference: Option<Reference>,
        to: NodeId,
        payload: Vec<u8>,
    ) -> Result<(), Closed> {
        if self.sending.len() >= DIRECTS_MAX {
            let why = format!(
                "{DIRECTS_MAX} direct messages are unacknowledged, which is the limit: try again later"
            );
            return self.fail(reference, "busy", &why).await;
        }
        let mesh = self.mesh.clone();
        let lines = self.lines.clone();
        self.sending.spawn(async move {
            let line = match mesh.send_direct(to, payload).await {
                Ok(()) => Line::DirectSent { reference, to: to.to_string() },
                Err(error) => {
                    let (reason, detail) = unsent(&mesh, to, &error).await;
                    Line::error_because(reference, direct_error_word(&error), reason, &detail)
                }
            };
            // If stdout is closed, the main task stops the node.
            let _ = lines.line(line.text()).await;
        });
        Ok(())
    }

    /// Runs a command that waits for other members in the background, and writes the line that it returns.
    async fn spawn_query(
        &mut self,
        reference: Option<Reference>,
        query: impl Future<Output = String> + Send + 'static,
    ) -> Result<(), Closed> {
        if self.requesting.len() >= REQUESTS_MAX {
            let why = format!("{REQUESTS_MAX} requests are unanswered, which is the limit: try again later");
            return self.fail(reference, "busy", &why).await;
        }
        let lines = self.lines.clone();
        self.requesting.spawn(async move {
            // If stdout is closed, the main task stops the node.
            let _ = lines.line(query.await).await;
        });
        Ok(())
    }

    /// Sets a filter rule.
    async fn filter(&mut self, reference: Option<Reference>, rule: Rule) -> Result<(), Closed> {
        if let Err(why) = self.rules.set(rule) {
            return self.fail(reference, "filter", &why).await;
        }
        let set = if self.rules.is_empty() {
            self.mesh.clear_filter().await
        } else {
            self.mesh.set_filter(self.rules.clone()).await
        };
        // With a `ref`, make a round trip to the mesh task, so that the reply means the filter is in effect.
        let set = match (set, &reference) {
            (Ok(()), Some(_)) => self.mesh.size().await.map(|_| ()),
            (set, _) => set,
        };
        match set {
            Ok(()) => self.done(reference, "filter").await,
            Err(left) => self.fail(reference, "left", &left).await,
        }
    }

    /// Leaves the mesh and writes the final events.
    async fn end(self, ended: Result<(), Closed>, publisher: JoinHandle<JoinSet<()>>) -> Result<(), Failure> {
        let Self {
            mesh,
            mut events,
            publish,
            pending,
            mut sending,
            mut requesting,
            mut responder,
            leave_ref,
            flush_timeout,
            lines,
            ..
        } = self;
        // Finish the commands that came before `leave`, within a timeout.
        let began = Instant::now();
        let mut receipts = None;
        let publishing = async {
            if let Some(order) = pending {
                let _ = publish.send(order).await;
            }
            drop(publish);
            join_all(receipts.insert(publisher.await.unwrap_or_default())).await;
        };
        if ended.is_ok() {
            let _ = timeout(flush_timeout.max(LEAVE_DRAIN), async {
                tokio::join!(publishing, responder.finish())
            })
            .await;
        } else {
            drop(publishing);
        }
        if ended.is_ok() && receipts.is_none() {
            tracing::warn!("the neighbors are busy: not everything was published before leaving");
        }
        // The events below name what is still missing.
        let _ = timeout(flush_timeout.saturating_sub(began.elapsed()), mesh.flush()).await;
        mesh.leave().await;
        // Receipts and requests have failed by now, which their tasks report.
        for tasks in [&mut receipts.unwrap_or_default(), &mut requesting] {
            let _ = timeout(LAST_LINE_TIMEOUT, join_all(tasks)).await;
            tasks.shutdown().await;
        }
        sending.shutdown().await;
        responder.shutdown().await;
        let mut lost = 0u64;
        let mut writable = true;
        while let Some(event) = events.try_next() {
            if let MeshEvent::Uncommitted { first, last, .. } = &event {
                lost = lost.saturating_add(last.get().saturating_sub(first.get()).saturating_add(1));
            }
            let line = match event {
                MeshEvent::Left => Some(Line::Left { reference: leave_ref.clone() }),
                event => Line::from_event(event, mesh.epoch()),
            };
            if writable
                && let Some(line) = line
                && timeout(LAST_LINE_TIMEOUT, lines.line(line.text())).await.is_err()
            {
                writable = false;
            }
        }
        ended.map_err(|Closed| Failure::runtime("stdout was closed: left the mesh"))?;
        match lost {
            0 => Ok(()),
            1 => Err(Failure::runtime("left with 1 message unacknowledged: it may be lost")),
            _ => Err(Failure::runtime(format!("left with {lost} messages unacknowledged: they may be lost"))),
        }
    }
}

/// Waits until all tasks have ended. Cancel safe.
async fn join_all(tasks: &mut JoinSet<()>) {
    while tasks.join_next().await.is_some() {}
}
