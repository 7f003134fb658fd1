//! The passing of packets between the two connections of a bridge.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use bytes::Buf as _;
use mqtt_proto::v5::{
    Connack, Packet, Puback, Publish, RetainHandling, Subscribe, SubscriptionOptions, Unsubscribe,
};
use mqtt_proto::{Pid, QoS, QosPid, TopicFilter, TopicName};
use tokio::time::{Instant, sleep_until};

use super::local::{self, Local};
use super::remote::{Received, Remote, SendError};
use super::wire::Wire;
use crate::mosquitto::bridge::{BridgeConf, StartType};
use crate::mosquitto::rule::{self, Direction, Rule};

/// Unsent bytes for one side at which the other side is no longer read.
const OUTPUT_MAX: usize = 1 << 20;

pub(super) struct Relay {
    local: Local,
    remote: Remote,
    name: String,
    rules: Vec<Rule>,
    sends_retain: bool,
    /// The highest QoS that the other broker takes.
    qos_max: QoS,
    /// Whether this listener has yet to acknowledge the bridge's state. That is its first PUBACK.
    awaits_local_state: bool,
    /// The packet identifier of the bridge's state, until the other broker has acknowledged it.
    remote_state: Option<Pid>,
    /// The filters of the subscriptions that the other broker has yet to answer.
    subscribing: BTreeMap<Pid, TopicFilter>,
    /// Whether the next local message waits, because a request has its packet identifier.
    is_blocked: bool,
    /// `None` unless the bridge is lazy.
    idle_timeout: Option<Duration>,
    /// When the last packet other than a ping has arrived from either side.
    active_at: Instant,
}

/// Why a relay has ended.
pub(super) enum Ending {
    Idle,
    Failed(String),
}

impl Relay {
    /// Subscribes at both brokers, and reports in the topic `state` that the bridge is connected.
    pub(super) fn new(
        local: Local,
        remote: Remote,
        (conf, state): (&BridgeConf, Option<&TopicName>),
        connack: &Connack,
    ) -> Result<Self, String> {
        let Connack { session_present, properties, .. } = connack;
        local.shared.with(|engine| {
            engine.gauges().bridges += 1;
            if !session_present {
                engine.bridges().forget_inbound(local.id());
            }
        });
        let qos_max = properties.max_qos.unwrap_or(QoS::Level2);
        let mut relay = Self {
            local,
            remote,
            name: conf.name.clone(),
            rules: conf.rules.clone(),
            sends_retain: conf.sends_retain && properties.retain_available != Some(false),
            qos_max,
            awaits_local_state: state.is_some(),
            remote_state: None,
            subscribing: BTreeMap::new(),
            is_blocked: false,
            idle_timeout: (conf.start_type == StartType::Lazy).then_some(conf.idle_timeout),
            active_at: Instant::now(),
        };
        relay.local.subscribe(conf, qos_max, RetainHandling::SendAtSubscribe);
        // Sessions count up from 1, so these identifiers are rarely in use.
        let mut pid = Pid::default();
        let is_incoming = |filter: &TopicFilter| {
            conf.rules.iter().any(|rule| rule.applies(Direction::In) && rule.source(Direction::In) == filter)
        };
        for rule in &conf.rules {
            let filter = rule.source(Direction::In).clone();
            pid -= 1;
            if rule.applies(Direction::In) {
                let no_local = !filter.is_shared();
                let options = SubscriptionOptions {
                    no_local,
                    retain_as_published: true,
                    ..SubscriptionOptions::new(rule.qos)
                };
                relay.subscribing.insert(pid, filter.clone());
                relay.request(pid, Subscribe::new(pid, vec![(filter, options)]).into())?;
            } else if conf.unsubscribes && !is_incoming(&filter) {
                relay.request(pid, Unsubscribe::new(pid, vec![filter]).into())?;
            }
        }
        if let Some(topic) = state {
            relay.local.send_state(topic, "1");
            if !conf.notifies_only_locally {
                relay.send_state(topic, takes_state_with_qos1(connack).then_some(pid - 1))?;
            }
        }
        Ok(relay)
    }

    fn send_state(&mut self, topic: &TopicName, pid: Option<Pid>) -> Result<(), String> {
        let mut message = Publish::new(QosPid::Level0, topic.clone(), "1".into());
        message.retain = self.sends_retain;
        if let Some(pid) = pid {
            message.qos_pid = QosPid::Level1(pid);
            self.remote_state = Some(pid);
            self.remote.reserve(pid);
        }
        self.send(message.into())
    }

    /// Runs until a connection fails, or a lazy bridge is idle.
    pub(super) async fn run(mut self) -> Ending {
        loop {
            if let Err(problem) = self.step().await {
                return Ending::Failed(problem);
            }
            if self.idle_deadline().is_some_and(|deadline| deadline <= Instant::now()) {
                return Ending::Idle;
            }
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Returns when a lazy bridge disconnects. It does not while a packet is on its way through.
    fn idle_deadline(&self) -> Option<Instant> {
        let timeout = self.idle_timeout?;
        let is_empty = |wire: &Wire| wire.input.is_empty() && wire.output.is_empty();
        (is_empty(&self.local.wire) && is_empty(&self.remote.wire)).then(|| self.active_at + timeout)
    }

    async fn step(&mut self) -> Result<(), String> {
        while let Some(received) = self.remote.receive()? {
            self.active_at = Instant::now();
            match received {
                Received::Packet(packet) => self.on_remote(packet)?,
                Received::Dropped { topic, problem } => {
                    self.report_loss(format_args!("the one on {topic:?} {problem}"));
                }
            }
        }
        self.is_blocked = false;
        while !self.is_blocked
            && let Some((packet, len)) = self.local.peek()?
        {
            self.active_at = Instant::now();
            self.on_local(packet)?;
            if !self.is_blocked {
                self.local.wire.input.advance(len);
            }
        }
        let reads_local = !self.is_blocked && self.remote.wire.output.len() < OUTPUT_MAX;
        let reads_remote = self.local.wire.output.len() < OUTPUT_MAX;
        let deadline = self.remote.deadline();
        let idle_deadline = self.idle_deadline();
        let progress = poll_fn(|cx| {
            let remote = self.remote.wire.poll(cx, reads_remote).map_err(|error| match error.kind() {
                std::io::ErrorKind::UnexpectedEof => "the other broker has closed the connection".to_owned(),
                _ => error.to_string(),
            })?;
            let local = self.local.wire.poll(cx, reads_local).map_err(|_| local::CLOSED.to_owned())?;
            if remote.is_ready() || local.is_ready() { Poll::Ready(Ok(())) } else { Poll::Pending }
        });
        tokio::select! {
            biased;
            () = wait_until(deadline) => self.remote.on_timeout(reads_remote),
            result = progress => result,
            () = wait_until(idle_deadline) => Ok(()),
        }
    }

    fn on_remote(&mut self, packet: Packet) -> Result<(), String> {
        match &packet {
            Packet::Publish(publish) => {
                // The engine refuses and reports a topic that is too long.
                let mapped = rule::map(&self.rules, Direction::In, &publish.topic_name);
                let mut publish =
                    Publish { topic_name: mapped.unwrap_or(publish.topic_name.clone()), ..publish.clone() };
                publish.properties.subscription_id = None;
                self.local.send(publish);
                return Ok(());
            }
            Packet::Puback(puback) if self.remote_state == Some(puback.pid) => {
                self.remote_state = None;
                return Ok(());
            }
            Packet::Suback(suback) => {
                let filter = self.subscribing.remove(&suback.pid);
                if let Some((filter, code)) =
                    filter.zip(suback.topics.first()).filter(|(_, code)| **code as u8 >= 0x80)
                {
                    let (bridge, filter) = (&self.name, &*filter);
                    tracing::warn!(
                        bridge,
                        "the other broker refuses the subscription to {filter:?}: {code:?}"
                    );
                }
                return Ok(());
            }
            Packet::Disconnect(disconnect) => {
                return Err(format!("the other broker disconnects with {:?}", disconnect.reason_code));
            }
            _ => self.report_refusal(&packet, "the other broker"),
        }
        self.local.send(packet);
        Ok(())
    }

    fn on_local(&mut self, packet: Packet) -> Result<(), String> {
        match packet {
            Packet::Publish(publish) => self.forward(publish),
            // The engine has logged the subscriptions that it refuses.
            Packet::Suback(_) => Ok(()),
            Packet::Puback(_) if self.awaits_local_state => {
                self.awaits_local_state = false;
                Ok(())
            }
            Packet::Disconnect(disconnect) => Err(format!("{}: {:?}", local::CLOSED, disconnect.reason_code)),
            acknowledgement => {
                self.report_refusal(&acknowledgement, "this listener");
                self.send(acknowledgement)
            }
        }
    }

    fn forward(&mut self, mut publish: Publish) -> Result<(), String> {
        let (local_qos, topic) = (publish.qos_pid, publish.topic_name.clone());
        // A message can have been queued before the other broker's limit was known. The engine takes a PUBACK for any QoS.
        publish.qos_pid = match (local_qos, self.qos_max) {
            (_, QoS::Level0) => QosPid::Level0,
            (QosPid::Level2(pid), QoS::Level1) => QosPid::Level1(pid),
            _ => local_qos,
        };
        let remote_pid = publish.qos_pid.pid();
        if remote_pid.is_some_and(|pid| !self.remote.reserve(pid)) {
            self.is_blocked = true;
            return Ok(());
        }
        publish.dup &= remote_pid.is_some();
        publish.retain &= self.sends_retain;
        let problem = match rule::map(&self.rules, Direction::Out, &topic) {
            Some(topic_name) => match self.remote.send(Publish { topic_name, ..publish }.into()) {
                Ok(()) if remote_pid.is_some() => return Ok(()),
                Ok(()) => None,
                Err(SendError::TooLarge) => {
                    Some("exceeds bridge_max_packet_size, or the other broker's limit")
                }
                Err(SendError::Failed(problem)) => return Err(problem),
            },
            None => Some("has no valid topic at the other broker"),
        };
        if let Some(problem) = problem {
            self.report_loss(format_args!("the one on {:?} {problem}", &*topic));
        }
        // The other broker will not acknowledge it.
        if let Some(pid) = local_qos.pid() {
            self.local.send(Puback::new_success(pid));
        }
        if let Some(pid) = remote_pid {
            self.remote.release(pid);
        }
        Ok(())
    }

    fn request(&mut self, pid: Pid, packet: Packet) -> Result<(), String> {
        self.remote.reserve(pid);
        self.send(packet)
    }

    fn send(&mut self, packet: Packet) -> Result<(), String> {
        self.remote.send(packet).map_err(|error| match error {
            SendError::TooLarge => "a request exceeds the other broker's Maximum Packet Size".to_owned(),
            SendError::Failed(problem) => problem,
        })
    }

    fn report_refusal(&self, acknowledgement: &Packet, broker: &str) {
        let code = match acknowledgement {
            Packet::Puback(puback) => puback.reason_code as u8,
            Packet::Pubrec(pubrec) => pubrec.reason_code as u8,
            _ => 0,
        };
        if code >= 0x80 {
            self.report_loss(format_args!("{broker} refuses it with {code:#x}"));
        }
    }

    fn report_loss(&self, cause: std::fmt::Arguments<'_>) {
        let cause = format!("the bridge {:?} cannot pass on a message: {cause}", self.name);
        self.local.shared.with(|engine| engine.on_loss(1, &cause));
    }
}

async fn wait_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

/// Returns whether a broker has room for the bridge's state with QoS 1 beside another message.
pub(super) fn takes_state_with_qos1(connack: &Connack) -> bool {
    let properties = &connack.properties;
    properties.max_qos != Some(QoS::Level0) && properties.receive_max.is_none_or(|max| max > 1)
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.local.shared.with(|engine| engine.gauges().bridges -= 1);
    }
}
