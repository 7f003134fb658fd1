//! A minimal blocking MQTT 5 client, so that the compatibility tests need no installed tool.
//!
//! Its sessions never expire, and it sends no keep-alives. Any unexpected packet fails the test.

use std::collections::VecDeque;
use std::io::{Read, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use crate::common::{ONLINE, Proc};

/// Time after which a read counts as hung. It includes the 15 s for which a listener delays a will.
const READ_TIMEOUT: Duration = Duration::from_secs(90);

// The first byte of each packet type (MQTT 5 section 2.1).
const CONNECT: u8 = 0x10;
const CONNACK: u8 = 0x20;
const PUBLISH: u8 = 0x30;
const PUBACK: u8 = 0x40;
const PUBREC: u8 = 0x50;
const PUBREL: u8 = 0x62;
const PUBCOMP: u8 = 0x70;
const SUBSCRIBE: u8 = 0x82;
const SUBACK: u8 = 0x90;
const DISCONNECT: u8 = 0xe0;

/// The packet identifier of all requests. Only one is in flight at a time.
const REQUEST_ID: &[u8] = &[0, 1];

const NO_PROPERTIES: &[u8] = &[0];

pub(super) struct Client {
    stream: TcpStream,
    /// PUBLISH packets that arrived before an awaited answer, as MQTT 5 section 3.8.4 allows for SUBACK.
    early: VecDeque<(u8, Vec<u8>)>,
    /// The packet identifiers of the QoS 2 exchanges that the listener has completed with a PUBREL.
    pub(super) released: Vec<u16>,
}

/// A PUBLISH packet from the listener.
#[derive(Debug)]
pub(super) struct Message {
    pub(super) topic: String,
    pub(super) payload: String,
    pub(super) qos: u8,
    pub(super) is_retained: bool,
    pub(super) packet_id: u16,
    /// The encoded properties.
    pub(super) properties: Vec<u8>,
}

impl Client {
    /// Connects with a client id that must have no session.
    pub(super) fn start(listener: &Proc, id: &str) -> Self {
        let (client, has_session) = Self::connect(listener, id);
        assert!(!has_session, "{id} already has a session");
        client
    }

    /// Connects with a client id that must have a session.
    pub(super) fn resume(listener: &Proc, id: &str) -> Self {
        let (client, has_session) = Self::connect(listener, id);
        assert!(has_session, "{id} has lost its session");
        client
    }

    fn connect(listener: &Proc, id: &str) -> (Self, bool) {
        let listening = listener.wait("mqtt_listening", ONLINE).event;
        let address = listening["endpoints"][0].as_str().unwrap().trim_start_matches("mqtt://");
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(READ_TIMEOUT)).unwrap();
        let mut client = Self { stream, early: VecDeque::new(), released: Vec::new() };
        let version_flags_and_keep_alive = [5, 0, 0, 0];
        let never_expires = [5, 0x11, 0xff, 0xff, 0xff, 0xff];
        client.send(CONNECT, &[&string("MQTT"), &version_flags_and_keep_alive, &never_expires, &string(id)]);
        let answer = client.expect(CONNACK);
        assert_eq!(answer[1], 0, "{id} was refused");
        (client, answer[0] == 1)
    }

    /// Subscribes with QoS 2.
    pub(super) fn subscribe(&mut self, filter: &str) {
        self.send(SUBSCRIBE, &[REQUEST_ID, NO_PROPERTIES, &string(filter), &[2]]);
        assert!(self.expect(SUBACK).last().is_some_and(|qos| *qos <= 2), "{filter} was refused");
    }

    /// Publishes with QoS 1, and waits for the acknowledgement.
    pub(super) fn publish(&mut self, topic: &str, payload: &str) {
        self.publish_with(0b010, topic, payload);
    }

    /// Publishes like `publish`, with the retain flag.
    pub(super) fn retain(&mut self, topic: &str, payload: &str) {
        self.publish_with(0b011, topic, payload);
    }

    fn publish_with(&mut self, flags: u8, topic: &str, payload: &str) {
        self.send(PUBLISH | flags, &[&string(topic), REQUEST_ID, NO_PROPERTIES, payload.as_bytes()]);
        assert!(self.expect(PUBACK).get(2).is_none_or(|reason| *reason < 0x80), "{topic} was refused");
    }

    /// Waits for the next message, which must have QoS 1 or 2, and acknowledges it.
    pub(super) fn next_message(&mut self) -> Message {
        let (kind, body) = self.early.pop_front().unwrap_or_else(|| self.receive());
        assert_eq!(kind & 0xf0, PUBLISH, "{body:?}");
        let mut rest = &body[..];
        let length = read_u16(&mut rest).into();
        let topic = String::from_utf8(read_bytes(&mut rest, length)).unwrap();
        let qos = (kind >> 1) & 3;
        assert_ne!(qos, 0, "{topic}");
        let packet_id = read_u16(&mut rest);
        let properties = read_prefixed(&mut rest);
        let payload = String::from_utf8(rest.to_vec()).unwrap();
        self.send(if qos == 1 { PUBACK } else { PUBREC }, &[&packet_id.to_be_bytes()]);
        Message { topic, payload, qos, is_retained: kind & 1 == 1, packet_id, properties }
    }

    /// Disconnects, and waits until the listener has closed the connection.
    pub(super) fn disconnect(mut self) {
        self.send(DISCONNECT, &[]);
        // A reset also means that it is closed.
        let _ = self.stream.read_to_end(&mut Vec::new());
    }

    fn send(&mut self, kind: u8, parts: &[&[u8]]) {
        let body = parts.concat();
        assert!(body.len() < 0x80, "the length must fit in one byte");
        self.stream.write_all(&[&[kind, u8::try_from(body.len()).unwrap()], &body[..]].concat()).unwrap();
    }

    fn expect(&mut self, expected: u8) -> Vec<u8> {
        loop {
            let (kind, body) = self.receive();
            if kind == expected {
                return body;
            }
            assert_eq!(kind & 0xf0, PUBLISH, "{body:?}");
            self.early.push_back((kind, body));
        }
    }

    /// Returns the first byte and the body of the next packet other than PUBREL, which it answers.
    fn receive(&mut self) -> (u8, Vec<u8>) {
        loop {
            let kind = read_bytes(&mut self.stream, 1)[0];
            let body = read_prefixed(&mut self.stream);
            if kind != PUBREL {
                return (kind, body);
            }
            self.released.push(read_u16(&mut &body[..]));
            self.send(PUBCOMP, &[&body[..2]]);
        }
    }
}

/// Encodes a string with its length (MQTT 5 section 1.5.4).
pub(super) fn string(text: &str) -> Vec<u8> {
    [&u16::try_from(text.len()).unwrap().to_be_bytes(), text.as_bytes()].concat()
}

/// Reads a variable byte integer (MQTT 5 section 1.5.5), and then that many bytes.
fn read_prefixed(source: &mut impl Read) -> Vec<u8> {
    let mut length = 0;
    for shift in [0, 7, 14, 21] {
        let byte = read_bytes(source, 1)[0];
        length |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            break;
        }
    }
    read_bytes(source, length)
}

fn read_u16(source: &mut impl Read) -> u16 {
    u16::from_be_bytes(read_bytes(source, 2).try_into().unwrap())
}

fn read_bytes(source: &mut impl Read, count: usize) -> Vec<u8> {
    let mut bytes = vec![0; count];
    source.read_exact(&mut bytes).unwrap();
    bytes
}
