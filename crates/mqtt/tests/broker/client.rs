//! An MQTT 5 client on a pipe, which sends and receives single packets.

#![allow(dead_code, reason = "the facade's lifecycle test uses only a part of it")]

use std::time::Duration;

use mqtt_proto::v5::{self, Connack, Connect, Packet, Publish, SubscribeReasonCode, SubscriptionOptions};
use mqtt_proto::{Pid, QoS, QosPid};
use peerchannel_mqtt::Broker;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::time::timeout;

/// It exceeds the detection of a failed member, and a listener's wait for its archives.
pub(crate) const PATIENCE: Duration = Duration::from_secs(90);

pub(crate) struct Client {
    stream: DuplexStream,
    input: Vec<u8>,
    last_pid: Pid,
    /// Messages that arrived while the client waited for a reply.
    inbox: std::collections::VecDeque<Publish>,
}

/// Returns a CONNECT for a clean session without a keep-alive.
pub(crate) fn clean(id: &str) -> Connect {
    Connect::new(id.into(), 0)
}

pub(crate) fn persistent(id: &str) -> Connect {
    let mut connect = Connect { clean_start: false, ..clean(id) };
    connect.properties.session_expiry_interval = Some(u32::MAX);
    connect
}

pub(crate) fn text(publish: &Publish) -> String {
    String::from_utf8_lossy(&publish.payload).into_owned()
}

impl Client {
    pub(crate) fn open(broker: &Broker) -> Self {
        let (stream, far) = tokio::io::duplex(64 << 10);
        broker.serve(far, "pipe");
        Self { stream, input: Vec::new(), last_pid: Pid::default(), inbox: Default::default() }
    }

    pub(crate) async fn try_connect(broker: &Broker, connect: Connect) -> (Self, Connack) {
        let mut client = Self::open(broker);
        client.send(connect).await;
        match client.packet().await {
            Some(Packet::Connack(connack)) => (client, connack),
            other => unreachable!("expected a CONNACK, not {other:?}"),
        }
    }

    pub(crate) async fn connect(broker: &Broker, connect: Connect) -> Self {
        let (client, connack) = Self::try_connect(broker, connect).await;
        assert_eq!(connack.reason_code, v5::ConnectReasonCode::Success);
        client
    }

    /// Connects to a persistent session that must exist.
    pub(crate) async fn resume(broker: &Broker, id: &str) -> Self {
        let (client, connack) = Self::try_connect(broker, persistent(id)).await;
        assert!(connack.session_present, "{connack:?}");
        client
    }

    pub(crate) async fn subscriber(broker: &Broker, connect: Connect, filter: &str, qos: QoS) -> Self {
        let mut client = Self::connect(broker, connect).await;
        assert!((client.subscribe(filter, SubscriptionOptions::new(qos)).await as u8) < 0x80);
        client
    }

    pub(crate) async fn send(&mut self, packet: impl Into<Packet>) {
        self.send_bytes(packet.into().encode().unwrap().as_ref()).await;
    }

    /// Ignores errors, because the next read shows a closed connection.
    pub(crate) async fn send_bytes(&mut self, bytes: &[u8]) {
        let _ = self.stream.write_all(bytes).await;
    }

    /// Returns the next packet, or `None` once the connection is closed. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<Packet> {
        loop {
            if let Some(packet) = Packet::decode(&self.input).unwrap() {
                let length_len = 1 + self.input[1..].iter().take_while(|byte| **byte >= 0x80).count();
                let remaining = self.input[1..=length_len]
                    .iter()
                    .rev()
                    .fold(0, |sum, byte| sum << 7 | usize::from(byte & 0x7f));
                self.input.drain(..1 + length_len + remaining);
                return Some(packet);
            }
            self.input.reserve(4096);
            self.stream.read_buf(&mut self.input).await.ok().filter(|count| *count > 0)?;
        }
    }

    pub(crate) async fn packet(&mut self) -> Option<Packet> {
        timeout(PATIENCE, self.next()).await.expect("a packet in time")
    }

    /// Returns everything that arrives until the connection is closed.
    pub(crate) async fn bytes(&mut self) -> Vec<u8> {
        timeout(PATIENCE, self.stream.read_to_end(&mut self.input)).await.unwrap().unwrap();
        std::mem::take(&mut self.input)
    }

    /// Returns the next packet other than a PUBLISH.
    pub(crate) async fn reply(&mut self) -> Option<Packet> {
        loop {
            match self.packet().await? {
                Packet::Publish(publish) => self.inbox.push_back(publish),
                packet => return Some(packet),
            }
        }
    }

    pub(crate) fn pid(&mut self) -> Pid {
        self.last_pid += 1;
        self.last_pid
    }

    pub(crate) async fn subscribe(
        &mut self,
        filter: &str,
        options: SubscriptionOptions,
    ) -> SubscribeReasonCode {
        let pid = self.pid();
        self.send(v5::Subscribe::new(pid, vec![(filter.try_into().unwrap(), options)])).await;
        let Some(Packet::Suback(suback)) = self.reply().await else { unreachable!("expected a SUBACK") };
        suback.topics[0]
    }

    pub(crate) fn message(&mut self, topic: &str, payload: impl Into<String>, qos: QoS) -> Publish {
        let qos_pid =
            [QosPid::Level0, QosPid::Level1(self.pid()), QosPid::Level2(self.last_pid)][qos as usize];
        Publish::new(qos_pid, topic.try_into().unwrap(), payload.into().into())
    }

    /// Sends a message, completes its exchange, and returns the reason code. `None` if the connection ends first.
    pub(crate) async fn try_publish(&mut self, publish: Publish) -> Option<u8> {
        let qos = publish.qos_pid.qos();
        self.send(publish).await;
        if qos == QoS::Level0 {
            return Some(0);
        }
        match self.reply().await? {
            Packet::Puback(puback) => Some(puback.reason_code as u8),
            Packet::Pubrec(pubrec) if pubrec.reason_code as u8 >= 0x80 => Some(pubrec.reason_code as u8),
            Packet::Pubrec(pubrec) => {
                self.send(v5::Pubrel::new_success(pubrec.pid)).await;
                matches!(self.reply().await?, Packet::Pubcomp(_)).then_some(0)
            }
            _ => None,
        }
    }

    pub(crate) async fn publish(&mut self, topic: &str, payload: impl Into<String>, qos: QoS) {
        let publish = self.message(topic, payload, qos);
        assert_eq!(self.try_publish(publish).await, Some(0));
    }

    pub(crate) async fn retain(&mut self, topic: &str, payload: &str) {
        let publish = Publish { retain: true, ..self.message(topic, payload, QoS::Level1) };
        assert_eq!(self.try_publish(publish).await, Some(0));
    }

    /// Returns the next message without acknowledging it, and completes earlier QoS 2 exchanges meanwhile.
    pub(crate) async fn peek(&mut self) -> Option<Publish> {
        while self.inbox.is_empty() {
            match self.next().await? {
                Packet::Publish(publish) => return Some(publish),
                Packet::Pubrel(pubrel) => self.send(v5::Pubcomp::new_success(pubrel.pid)).await,
                _ => {}
            }
        }
        self.inbox.pop_front()
    }

    pub(crate) async fn acknowledge(&mut self, publish: &Publish) {
        match publish.qos_pid {
            QosPid::Level0 => {}
            QosPid::Level1(pid) => self.send(v5::Puback::new_success(pid)).await,
            QosPid::Level2(pid) => self.send(v5::Pubrec::new_success(pid)).await,
        }
    }

    pub(crate) async fn receive(&mut self) -> Publish {
        let publish =
            timeout(PATIENCE, self.peek()).await.expect("a message in time").expect("an open connection");
        self.acknowledge(&publish).await;
        publish
    }

    pub(crate) async fn texts(&mut self, count: usize) -> Vec<String> {
        let mut texts = Vec::new();
        for _ in 0..count {
            texts.push(text(&self.receive().await));
        }
        texts
    }

    /// Returns the messages that arrive until none has for ten seconds.
    pub(crate) async fn rest(&mut self) -> Vec<String> {
        let mut texts = Vec::new();
        while let Ok(Some(publish)) = timeout(Duration::from_secs(10), self.peek()).await {
            self.acknowledge(&publish).await;
            texts.push(text(&publish));
        }
        texts
    }

    /// Returns the reason code with which the listener closes the connection.
    pub(crate) async fn dismissal(&mut self) -> u8 {
        let Some(Packet::Disconnect(disconnect)) = self.reply().await else {
            unreachable!("expected a DISCONNECT")
        };
        assert_eq!(self.packet().await, None);
        disconnect.reason_code as u8
    }

    pub(crate) async fn disconnect(mut self) {
        self.send(v5::Disconnect::new_normal()).await;
        while self.packet().await.is_some() {}
    }
}
