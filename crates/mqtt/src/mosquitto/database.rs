//! The reader of `mosquitto.db`, in the formats 5 and 6 of Mosquitto 1.6 and 2.
//!
//! The file is a header and a sequence of chunks, each with its kind and length. A chunk begins with a C structure,
//! whose 64-bit fields are in the writer's byte order, which is taken to be little-endian. The others are big-endian.

use std::collections::{BTreeMap, HashMap};

use bytes::Buf;
use mqtt_proto::v5::{Packet, Publish};
use mqtt_proto::{Pid, QoS, QosPid};

use crate::auth::{Client, RetainSource};
use crate::codec::{Delivery, Frame, Version};
use crate::record::SubscriptionRecord;

const MAGIC: &[u8] = b"\0\xb5\0mosquitto db";

/// The kinds of chunks. The configuration, kind 1, has nothing to import.
const MESSAGE: u32 = 2;
const QUEUE_ENTRY: u32 = 3;
const RETAINED: u32 = 4;
const SUBSCRIPTION: u32 = 5;
const CLIENT: u32 = 6;

/// The states of a queue entry in which the client may have the QoS 2 message, and in which it has sent PUBREC.
const UNCONFIRMED: [u8; 2] = [4, 5];
const RECEIVED: [u8; 2] = [6, 9];

/// The contents of a database, without what has expired.
#[derive(Debug, Default)]
pub(crate) struct Database {
    pub(crate) retained: Vec<(Publish, Option<RetainSource>)>,
    pub(crate) sessions: BTreeMap<String, SavedSession>,
}

#[derive(Debug, Default)]
pub(crate) struct SavedSession {
    /// The seconds that the session has left; `u32::MAX` means that it never expires.
    pub(crate) expiry_s: u32,
    pub(crate) subscriptions: Vec<SubscriptionRecord>,
    /// The messages to the client, each with its packet identifier if a QoS 2 exchange has begun.
    pub(crate) queue: Vec<(Publish, Option<u16>)>,
    /// The packet identifiers of the messages to the client that only await their PUBCOMP.
    pub(crate) releasing: Vec<u16>,
    /// The QoS 2 messages from the client, which Mosquitto passes on only with their PUBREL.
    pub(crate) unreleased: Vec<(Publish, u16)>,
}

/// Parses a database at a time in seconds since 1970.
pub(crate) fn parse(bytes: &[u8], now_s: u64) -> Result<Database, String> {
    let mut rest = bytes.strip_prefix(MAGIC).ok_or("it is no database of Mosquitto")?;
    let version = match [rest.try_get_u32(), rest.try_get_u32()] {
        [Ok(_checksum), Ok(version @ (5 | 6))] => version,
        [_, Ok(version @ ..5)] => {
            return Err(format!("it has the old format {version}, which one run of Mosquitto 2 converts"));
        }
        [_, Ok(version)] => return Err(format!("it has the unknown format {version}")),
        [_, Err(_)] => return Err("it ends within its header".to_owned()),
    };
    let mut reader = Reader { version, now_s, messages: HashMap::new(), database: Database::default() };
    while !rest.is_empty() {
        let offset = bytes.len() - rest.len();
        reader.read_chunk(&mut rest).ok_or_else(|| format!("it is damaged or cut off at byte {offset}"))?;
    }
    reader.database.sessions.retain(|_, session| session.expiry_s > 0);
    Ok(reader.database)
}

/// Its methods return `None` for a chunk that is invalid.
struct Reader {
    version: u32,
    now_s: u64,
    messages: HashMap<u64, (Publish, Option<RetainSource>)>,
    database: Database,
}

impl Reader {
    fn read_chunk(&mut self, rest: &mut &[u8]) -> Option<()> {
        let kind = rest.try_get_u32().ok()?;
        let len = rest.try_get_u32().ok()?;
        let mut chunk = rest.split_off(..len as usize)?;
        match kind {
            MESSAGE => self.read_message(chunk),
            QUEUE_ENTRY => self.read_queue_entry(chunk),
            SUBSCRIPTION => self.read_subscription(chunk),
            CLIENT => self.read_client(chunk),
            RETAINED => {
                if let Some((message, source)) = self.messages.get(&chunk.try_get_u64_le().ok()?).cloned() {
                    self.database.retained.push((Publish { retain: true, ..message }, source));
                }
                Some(())
            }
            _ => Some(()),
        }
    }

    fn read_message(&mut self, mut chunk: &[u8]) -> Option<()> {
        let mut fields = chunk.split_off(..32)?;
        let id = fields.get_u64_le();
        let expires_s = fields.get_u64_le();
        let payload_len = fields.get_u32() as usize;
        let _source_pid = fields.get_u16();
        let client_len = usize::from(fields.get_u16());
        let user_len = usize::from(fields.get_u16());
        let topic_len = usize::from(fields.get_u16());
        let _source_port = fields.get_u16();
        let qos = QoS::from_u8(fields.get_u8()).ok()?;
        let retain = fields.get_u8() != 0;
        let client = String::from_utf8_lossy(chunk.split_off(..client_len)?);
        let user = String::from_utf8_lossy(chunk.split_off(..user_len)?);
        let user = (user_len > 0).then_some(&*user);
        let source = (retain && client_len > 0).then(|| RetainSource::of(Client { id: &client, user }));
        let topic = str::from_utf8(chunk.split_off(..topic_len)?).ok()?;
        let payload = chunk.split_off(..payload_len)?;
        let length_len = chunk.iter().position(|byte| *byte < 0x80).map_or(0, |last| last + 1);
        let expiry_s = (expires_s > 0).then(|| self.seconds_until(expires_s));
        if expiry_s == Some(0) {
            return Some(());
        }
        // The properties are in their wire format, so the codec reads them as part of a packet.
        let delivery = Delivery {
            topic,
            payload,
            qos,
            pid: (qos > QoS::Level0).then(Pid::default),
            retain,
            dup: false,
            properties: &chunk[length_len..],
            expiry_s,
            subscription_ids: &[],
        };
        let mut encoded = Vec::new();
        delivery.encode(Version::V5, usize::MAX, &mut encoded);
        let frame = Frame::parse(&encoded).ok()??;
        let message = if let Ok(Packet::Publish(message)) = frame.decode(&encoded, Version::V5) {
            message
        } else {
            let message = frame.salvage(&encoded)?;
            tracing::warn!(?topic, "a message is imported without its properties, which are invalid");
            message
        };
        self.messages.insert(id, (message, source));
        Some(())
    }

    fn read_client(&mut self, mut chunk: &[u8]) -> Option<()> {
        let mut fields = chunk.get(..if self.version == 5 { 16 } else { 20 })?;
        let expires_s = fields.get_u64_le();
        let interval_s = fields.get_u32();
        let _last_pid = fields.get_u16();
        let id_len = fields.get_u16();
        let _port = fields.try_get_u16();
        take_last(&mut chunk, fields.try_get_u16().unwrap_or(0))?;
        let id = str::from_utf8(take_last(&mut chunk, id_len)?).ok()?;
        let expiry_s = match (expires_s, interval_s) {
            (_, u32::MAX) | (0, 0) => u32::MAX,
            (0, _) => interval_s,
            _ => self.seconds_until(expires_s),
        };
        self.session(id).expiry_s = expiry_s;
        Some(())
    }

    fn read_queue_entry(&mut self, mut chunk: &[u8]) -> Option<()> {
        let mut fields = chunk.split_off(..16)?;
        let message = self.messages.get(&fields.get_u64_le()).map(|(message, _)| message.clone());
        let pid = fields.get_u16();
        let id = str::from_utf8(chunk.get(..fields.get_u16().into())?).ok()?;
        let &[qos, state, flags, direction] = fields else { return None };
        let qos_pid = match QoS::from_u8(qos).ok()? {
            QoS::Level0 => QosPid::Level0,
            QoS::Level1 => QosPid::Level1(Pid::default()),
            QoS::Level2 => QosPid::Level2(Pid::default()),
        };
        let session = self.session(id);
        match message {
            _ if direction == 1 && RECEIVED.contains(&state) => session.releasing.push(pid),
            Some(message) if direction == 1 => {
                let message = Publish { qos_pid, retain: flags >> 4 != 0, ..message };
                session.queue.push((message, UNCONFIRMED.contains(&state).then_some(pid)));
            }
            Some(message) => session.unreleased.push((message, pid)),
            None => {}
        }
        Some(())
    }

    fn read_subscription(&mut self, mut chunk: &[u8]) -> Option<()> {
        let mut fields = chunk.get(..10)?;
        let identifier = fields.get_u32();
        let id_len = fields.get_u16();
        let filter = str::from_utf8(take_last(&mut chunk, fields.get_u16())?).ok()?;
        let id = str::from_utf8(take_last(&mut chunk, id_len)?).ok()?;
        let &[qos, options] = fields else { return None };
        self.session(id).subscriptions.push(SubscriptionRecord {
            filter: filter.to_owned(),
            qos: qos.into(),
            no_local: options & 0x04 != 0,
            retain_as_published: options & 0x08 != 0,
            id: (identifier > 0).then_some(identifier),
            ..SubscriptionRecord::default()
        });
        Some(())
    }

    fn session(&mut self, id: &str) -> &mut SavedSession {
        let new = || SavedSession { expiry_s: u32::MAX, ..SavedSession::default() };
        self.database.sessions.entry(id.to_owned()).or_insert_with(new)
    }

    fn seconds_until(&self, time_s: u64) -> u32 {
        time_s.saturating_sub(self.now_s).try_into().unwrap_or(u32::MAX)
    }
}

/// Removes the last bytes of a chunk. Strings are found from there, because the padding before them varies by platform.
fn take_last<'a>(chunk: &mut &'a [u8], len: u16) -> Option<&'a [u8]> {
    chunk.split_off(chunk.len().checked_sub(len.into())?..)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DATABASE: &[u8] = include_bytes!("../../tests/mosquitto.db");

    #[test]
    fn damage_at_any_byte_is_an_error_or_loses_no_more_than_its_chunk() {
        let sessions = |bytes: &[u8]| parse(bytes, 0).map(|database| database.sessions.len());
        assert_eq!(sessions(DATABASE), Ok(4));
        for (offset, flip) in (0..DATABASE.len()).flat_map(|offset| [(offset, 0x01), (offset, 0xff)]) {
            let mut damaged = DATABASE.to_vec();
            damaged[offset] ^= flip;
            assert!(sessions(&damaged).is_err() || sessions(&damaged) >= Ok(3), "{offset}");
            assert!(sessions(&DATABASE[..offset]).is_err() || sessions(&DATABASE[..offset]) <= Ok(4));
        }
    }
}
