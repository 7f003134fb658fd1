//! A blocking client of MQTT 3.1.1 or 5, which records what it observes. It shares no code with the listener.

use std::collections::BTreeSet;
use std::io::{self, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use super::script::{Action, Message, READINGS, uses_version_5};

const CONNECT: u8 = 0x10;
const CONNACK: u8 = 0x20;
const PUBLISH: u8 = 0x30;
const PUBACK: u8 = 0x40;
const PUBREC: u8 = 0x50;
const PUBREL: u8 = 0x62;
const PUBCOMP: u8 = 0x70;
const SUBSCRIBE: u8 = 0x82;
const SUBACK: u8 = 0x90;
const UNSUBSCRIBE: u8 = 0xa2;
const UNSUBACK: u8 = 0xb0;
const PINGREQ: u8 = 0xc0;
const PINGRESP: u8 = 0xd0;
const DISCONNECT: u8 = 0xe0;

const MESSAGE_EXPIRY: u8 = 0x02;
const SESSION_EXPIRY: u8 = 0x11;
const NO_MATCHING_SUBSCRIBERS: u8 = 0x10;

/// How long a broker may be silent while it owes a packet.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Observation {
    Connected { is_present: bool, code: u8 },
    Reply { kind: u8, code: u8 },
    Message { topic: String, payload: String, qos: u8, retain: bool, has_expiry: bool },
}

impl Observation {
    /// Returns the topic and the payload of a message.
    pub(super) fn content(&self) -> Option<(&str, &str)> {
        if let Self::Message { topic, payload, .. } = self { Some((topic, payload)) } else { None }
    }
}

pub(super) struct Client {
    index: usize,
    stream: Option<BufReader<TcpStream>>,
    last_pid: u16,
    /// The packet identifiers of this client's requests that are not complete.
    requests: BTreeSet<[u8; 2]>,
    /// Those of the broker's QoS 2 messages that await their PUBREL.
    unreleased: BTreeSet<[u8; 2]>,
    /// The number of the last marker that was sent, and whether it has come back.
    marker: u64,
    has_marker: bool,
    /// The number of the last marker before the session subscribed to them.
    early_marker: u64,
    observations: Vec<Observation>,
}

impl Client {
    pub(super) const fn new(index: usize) -> Self {
        Self {
            index,
            stream: None,
            last_pid: 0,
            requests: BTreeSet::new(),
            unreleased: BTreeSet::new(),
            marker: 0,
            has_marker: false,
            early_marker: 0,
            observations: Vec::new(),
        }
    }

    /// Performs an action, and waits until the broker has handled it.
    pub(super) fn act(&mut self, address: &str, action: &Action) {
        match action {
            Action::Connect { is_clean, is_persistent, will } => {
                self.connect(address, (*is_clean, *is_persistent), will.as_ref());
            }
            Action::Disconnect => self.end(DISCONNECT, &[]),
            Action::Expire => self.end(DISCONNECT, &[0, 5, SESSION_EXPIRY, 0, 0, 0, 1]),
            Action::Fail => self.end(0, &[]),
            Action::Subscribe { filter, options } => self.request(SUBSCRIBE, filter, &[*options]),
            Action::Unsubscribe(filter) => self.request(UNSUBSCRIBE, filter, &[]),
            Action::Publish(message) => self.publish(message),
            Action::Reconnect { count, is_persistent } => {
                for number in 0..*count {
                    self.publish(&Message { qos: 0, ..Message::plain(READINGS, number.to_string()) });
                    self.send(DISCONNECT, &[]);
                    self.open(address, (!is_persistent, *is_persistent), None);
                }
                self.subscribe_to_markers();
            }
            Action::TakeOver { is_persistent } => {
                let _half_open = self.stream.take();
                self.connect(address, (!is_persistent, *is_persistent), None);
            }
            Action::Burst { topic, count } => {
                for number in 0..*count {
                    self.publish(&Message::plain(topic, format!("burst {number}")));
                }
            }
        }
        self.catch_up();
    }

    /// Reads everything that the broker has queued for this client, by sending itself a marker behind it.
    pub(super) fn catch_up(&mut self) {
        if self.stream.is_none() {
            return;
        }
        self.finish_requests();
        let count = self.observations.len();
        self.marker += 1;
        self.has_marker = false;
        self.publish(&Message::plain(&self.marker_topic(), self.marker.to_string()));
        while !self.has_marker || !self.unreleased.is_empty() || !self.requests.is_empty() {
            self.handle_next();
        }
        // The broker has then read the acknowledgements too.
        self.send(PINGREQ, &[]);
        while self.handle_next() != PINGRESP {}
        let later = self.observations.split_off(count);
        self.observations.extend(later.into_iter().filter(|it| matches!(it, Observation::Message { .. })));
    }

    /// Returns the replies, and then the messages by topic. MQTT orders only each topic.
    pub(super) fn take_observations(&mut self) -> Vec<Observation> {
        let mut observations = std::mem::take(&mut self.observations);
        observations.sort_by_cached_key(|observation| match observation {
            Observation::Message { topic, .. } => Some(topic.clone()),
            _ => None,
        });
        observations
    }

    /// Publishes without waiting in between.
    pub(super) fn pipeline(&mut self, messages: &[Message]) {
        for message in messages {
            self.publish(message);
        }
        self.finish_requests();
    }

    /// Returns the next `count` messages in the order of their arrival.
    pub(super) fn next_messages(&mut self, count: usize) -> Vec<Observation> {
        self.observations.clear();
        while self.observations.len() < count {
            self.handle_next();
        }
        std::mem::take(&mut self.observations)
    }

    /// Returns the number of messages since the observations were last taken.
    pub(super) fn message_count(&self) -> usize {
        self.observations.iter().filter_map(Observation::content).count()
    }

    /// Reads until [`message_count`](Self::message_count) has reached `count`.
    pub(super) fn await_messages(&mut self, count: usize) {
        while self.message_count() < count {
            self.handle_next();
        }
    }

    /// Reads until a message is among the observations.
    pub(super) fn await_message(&mut self, topic: &str, payload: &str) {
        while !self.observations.iter().any(|it| it.content() == Some((topic, payload))) {
            self.handle_next();
        }
    }

    pub(super) fn forget_connection(&mut self) {
        self.stream = None;
    }

    fn connect(&mut self, address: &str, session: (bool, bool), will: Option<&Message>) {
        if !self.open(address, session, will) {
            self.subscribe_to_markers();
        }
    }

    fn subscribe_to_markers(&mut self) {
        self.early_marker = self.marker;
        self.request(SUBSCRIBE, &self.marker_topic(), &[1]);
    }

    /// Opens a connection, and returns whether its session existed.
    fn open(
        &mut self,
        address: &str,
        (is_clean, is_persistent): (bool, bool),
        will: Option<&Message>,
    ) -> bool {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        self.stream = Some(BufReader::new(stream));
        let will_flags = will.map_or(0, |will| 0x04 | will.qos << 3 | u8::from(will.retain) << 5);
        let level = if uses_version_5(self.index) { 5 } else { 4 };
        let mut body = text("MQTT");
        body.extend([level, 0x80 | will_flags | u8::from(is_clean) << 1, 0, 0]);
        body.extend(self.property(SESSION_EXPIRY, is_persistent.then_some(86_400)));
        body.extend(text(&self.index.to_string()));
        if let Some(will) = will {
            body.extend(
                [self.property(MESSAGE_EXPIRY, None), text(&will.topic), text(&will.payload)].concat(),
            );
        }
        body.extend(text(&self.index.to_string()));
        self.send(CONNECT, &body);
        let (kind, connack) = self.read().unwrap();
        assert_eq!(kind, CONNACK);
        let is_present = connack[0] == 1;
        self.observations.push(Observation::Connected { is_present, code: connack[1] });
        is_present
    }

    /// Sends a last packet, and waits until the broker has closed the connection.
    fn end(&mut self, kind: u8, body: &[u8]) {
        self.send(kind, body);
        while self.read().is_ok() {}
        self.stream = None;
    }

    fn request(&mut self, kind: u8, filter: &str, options: &[u8]) {
        let pid = self.begin_request();
        self.send(kind, &[&pid[..], &self.property(0, None), &text(filter), options].concat());
    }

    fn publish(&mut self, message: &Message) {
        let mut body = text(&message.topic);
        if message.qos > 0 {
            body.extend(self.begin_request());
        }
        body.extend(self.property(MESSAGE_EXPIRY, message.expiry_s));
        body.extend(message.payload.as_bytes());
        self.send(PUBLISH | message.qos << 1 | u8::from(message.retain), &body);
    }

    fn begin_request(&mut self) -> [u8; 2] {
        self.last_pid += 1;
        self.requests.insert(self.last_pid.to_be_bytes());
        self.last_pid.to_be_bytes()
    }

    fn finish_requests(&mut self) {
        while !self.requests.is_empty() {
            self.handle_next();
        }
    }

    /// Handles a packet, and returns its first byte.
    fn handle_next(&mut self) -> u8 {
        let (kind, body) = self.read().unwrap_or_else(|error| {
            panic!("client {} reads nothing after {:?}: {error}", self.index, self.observations)
        });
        let pid = body.first_chunk().copied().unwrap_or_default();
        match kind {
            PINGRESP => {}
            PUBREL => {
                self.unreleased.remove(&pid);
                self.send(PUBCOMP, &pid);
            }
            PUBREC if body.get(2).is_none_or(|code| *code < 0x80) => self.send(PUBREL, &pid),
            PUBACK | PUBREC | PUBCOMP => {
                // Difference: a listener does not know whether other members have subscribed.
                let code = body.get(2).copied().filter(|code| *code != NO_MATCHING_SUBSCRIBERS);
                self.complete(pid, kind, code.unwrap_or(0));
            }
            SUBACK | UNSUBACK => self.complete(pid, kind, body[2..].last().copied().unwrap_or(0)),
            _ => self.receive(kind, &body),
        }
        kind
    }

    fn complete(&mut self, pid: [u8; 2], kind: u8, code: u8) {
        assert!(self.requests.remove(&pid), "a reply without a request");
        self.observations.push(Observation::Reply { kind, code });
    }

    fn receive(&mut self, kind: u8, body: &[u8]) {
        assert_eq!(kind & 0xf0, PUBLISH, "{body:x?}");
        let qos = kind >> 1 & 3;
        let (topic, mut rest) = body[2..].split_at(body[1].into());
        if qos > 0 {
            let pid = *rest.first_chunk().unwrap();
            rest = &rest[2..];
            self.send(if qos == 1 { PUBACK } else { PUBREC }, &pid);
            if qos == 2 && !self.unreleased.insert(pid) {
                return;
            }
        }
        let mut has_expiry = false;
        if uses_version_5(self.index) {
            has_expiry = rest[0] > 0 && rest[1] == MESSAGE_EXPIRY;
            rest = &rest[1 + usize::from(rest[0])..];
        }
        let [topic, payload] = [topic, rest].map(|bytes| String::from_utf8(bytes.to_vec()).unwrap());
        let marker = payload.parse::<u64>().ok().filter(|_| topic == self.marker_topic());
        // Difference: a resumed session may begin with older messages of another listener.
        let is_early = marker.is_some_and(|marker| marker <= self.early_marker);
        if marker == Some(self.marker) {
            self.has_marker = true;
        } else if !is_early {
            self.observations.push(Observation::Message {
                topic,
                payload,
                qos,
                retain: kind & 1 == 1,
                has_expiry,
            });
        }
    }

    fn marker_topic(&self) -> String {
        format!("sync/{}", self.index)
    }

    /// Returns the properties of a packet that has at most one.
    fn property(&self, id: u8, value: Option<u32>) -> Vec<u8> {
        match value {
            _ if !uses_version_5(self.index) => Vec::new(),
            Some(value) => [&[5, id][..], &value.to_be_bytes()].concat(),
            None => vec![0],
        }
    }

    /// All packets of the test are shorter than 128 bytes, so their length takes one byte.
    fn send(&mut self, kind: u8, body: &[u8]) {
        let packet = [&[kind, body.len().try_into().unwrap()], body].concat();
        self.stream.as_mut().unwrap().get_mut().write_all(&packet).unwrap();
    }

    fn read(&mut self) -> io::Result<(u8, Vec<u8>)> {
        let Some(stream) = &mut self.stream else { return Err(io::ErrorKind::NotConnected.into()) };
        let mut header = [0; 2];
        stream.read_exact(&mut header)?;
        let mut body = vec![0; header[1].into()];
        stream.read_exact(&mut body)?;
        Ok((header[0], body))
    }
}

fn text(text: &str) -> Vec<u8> {
    [&u16::try_from(text.len()).unwrap().to_be_bytes(), text.as_bytes()].concat()
}
