//! A bridge's connection to its own listener.

use std::sync::Arc;

use bytes::Buf as _;
use mqtt_proto::v5::{
    Connect, ConnectReasonCode, Disconnect, Packet, Publish, RetainHandling, Suback, Subscribe,
    SubscriptionOptions,
};
use mqtt_proto::{Pid, QoS, QosPid, TopicName};

use super::wire::Wire;
use crate::auth::PolicyId;
use crate::codec::{Frame, Version};
use crate::driver::connection::{self, Registration};
use crate::driver::shared::Shared;
use crate::engine::ConnectionId;
use crate::limits::Limits;
use crate::mosquitto::bridge::BridgeConf;
use crate::mosquitto::rule::Direction;

/// Capacity of the pipe to the engine in bytes.
const PIPE_BYTES: usize = 64 << 10;

pub(super) const CLOSED: &str = "this listener has closed its connection";

pub(super) struct Local {
    pub(super) shared: Arc<Shared>,
    pub(super) wire: Wire,
    /// The connection in the engine. Its id is not reused while the registration lives.
    registration: Arc<Registration>,
}

impl Local {
    pub(super) async fn connect(
        shared: &Arc<Shared>,
        policy: PolicyId,
        conf: &BridgeConf,
        connect: Connect,
    ) -> Result<Self, String> {
        let (near, far) = tokio::io::duplex(PIPE_BYTES);
        let limits = Arc::new(Limits { queue: conf.queue, ..Limits::default() });
        let address = format!("bridge {}", conf.name);
        let registration = Arc::new(Registration::with_limits(shared, policy, &address, limits));
        let (served, user) = (registration.clone(), conf.name.as_str().into());
        shared.spawn_connection(async move { connection::run(&served, Box::new(far), Some(user)).await });
        let mut local = Self { shared: shared.clone(), wire: Wire::new(Box::new(near)), registration };
        local.send(connect);
        match local.receive().await? {
            Packet::Connack(connack) if connack.reason_code == ConnectReasonCode::Success => {}
            Packet::Connack(connack) => {
                return Err(format!("this listener refuses it: {:?}", connack.reason_code));
            }
            _ => return Err(CLOSED.to_owned()),
        }
        let outgoing = conf.rules.iter().filter(|rule| rule.applies(Direction::Out));
        let filters: Vec<_> = outgoing.map(|rule| rule.source(Direction::Out).clone()).collect();
        shared.with(|engine| engine.bridges().attach(local.id(), &filters));
        Ok(local)
    }

    pub(super) fn id(&self) -> ConnectionId {
        self.registration.id
    }

    /// Subscribes to the outgoing topics. Returns `false` if there are none.
    pub(super) fn subscribe(
        &mut self,
        conf: &BridgeConf,
        qos_max: QoS,
        retain_handling: RetainHandling,
    ) -> bool {
        let outgoing = conf.rules.iter().filter(|rule| rule.applies(Direction::Out));
        let options =
            |qos: QoS| SubscriptionOptions { retain_handling, ..SubscriptionOptions::new(qos.min(qos_max)) };
        let topics: Vec<_> =
            outgoing.map(|rule| (rule.source(Direction::Out).clone(), options(rule.qos))).collect();
        if topics.is_empty() {
            return false;
        }
        self.send(Subscribe::new(Pid::default(), topics));
        true
    }

    /// Subscribes, reports that the bridge is down, and disconnects.
    pub(super) async fn subscribe_and_leave(
        mut self,
        conf: &BridgeConf,
        state: Option<&TopicName>,
    ) -> Result<(), String> {
        if let Some(topic) = state {
            self.send_state(topic, "0");
        }
        if self.subscribe(conf, QoS::Level2, RetainHandling::DoNotSend) {
            // Messages that arrive meanwhile are not acknowledged, and so come again.
            while !matches!(self.receive().await?, Packet::Suback(Suback { .. })) {}
        }
        self.send(Disconnect::new_normal());
        while self.receive().await.is_ok() {}
        Ok(())
    }

    /// Publishes whether the bridge is connected. The listener answers with a PUBACK.
    pub(super) fn send_state(&mut self, topic: &TopicName, state: &'static str) {
        let message = Publish::new(QosPid::Level1(Pid::default()), topic.clone(), state.into());
        self.send(Publish { retain: true, ..message });
    }

    pub(super) fn send(&mut self, packet: impl Into<Packet>) {
        // Encoding fails only above 256 MiB, which no broker's packet reaches.
        if let Ok(bytes) = packet.into().encode() {
            self.wire.output.extend_from_slice(bytes.as_ref());
        }
    }

    /// Returns the next packet of the input if it is complete, with its length. It stays in the input.
    pub(super) fn peek(&self) -> Result<Option<(Packet, usize)>, String> {
        let input = &self.wire.input;
        let frame = Frame::parse(input).map_err(|fault| fault.text)?;
        let Some(frame) = frame.filter(|frame| frame.len <= input.len()) else { return Ok(None) };
        Ok(Some((frame.decode(input, Version::V5).map_err(|fault| fault.text)?, frame.len)))
    }

    async fn receive(&mut self) -> Result<Packet, String> {
        loop {
            if let Some((packet, len)) = self.peek()? {
                self.wire.input.advance(len);
                return Ok(packet);
            }
            self.wire.progress().await.map_err(|_| CLOSED)?;
        }
    }
}
