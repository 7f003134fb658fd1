//! The checks of a CONNECT packet, and the CONNACK that accepts it (MQTT 5 sections 3.1 and 3.2).

use std::sync::Arc;

use mqtt_proto::v5::{Connack, Connect, ConnectReasonCode, DisconnectReasonCode, Packet};
use mqtt_proto::{Protocol, QoS};

use super::connection::{Connection, WINDOW};
use crate::codec::{Fault, Frame, Version};
use crate::limits::Limits;
use crate::topic::TOPIC_MAX;

/// Maximum length of a client id or user name in bytes. A client id must fit into a message's headers.
const NAME_MAX: usize = 1024;

/// Maximum size of a CONNECT packet in bytes, which anybody may send. The largest will payload fits.
const CONNECT_MAX: usize = 80 << 10;

const NOT_MQTT: Fault =
    Fault::protocol("the first packet is no MQTT CONNECT: does the client use TLS or WebSockets?");

/// The first packet of a connection.
#[derive(Debug)]
pub(super) enum Opening {
    Incomplete,
    Valid(Box<Connect>),
    Refused(ConnectReasonCode, &'static str),
}

/// Reads a CONNECT, and applies the client's version and limits to its connection. A valid one is removed from `bytes`.
pub(super) fn read(connection: &mut Connection, bytes: &mut &[u8]) -> Result<Opening, Fault> {
    let Some(frame) = Frame::parse(bytes).map_err(|_| NOT_MQTT)? else { return Ok(Opening::Incomplete) };
    if !frame.is_connect() {
        return Err(NOT_MQTT);
    }
    let version = frame.version(bytes);
    connection.peer.version = version.unwrap_or(Version::V3);
    if frame.len > CONNECT_MAX {
        return Err(Fault::new(DisconnectReasonCode::PacketTooLarge, "a CONNECT may have at most 80 KiB"));
    }
    if frame.len > bytes.len() {
        return Ok(Opening::Incomplete);
    }
    let connect = match version.map(|version| frame.decode(bytes, version)).transpose()? {
        Some(Packet::Connect(connect)) => connect,
        _ if !frame.names_mqtt(bytes) => return Err(NOT_MQTT),
        _ => {
            let text = "only MQTT 3.1, 3.1.1 and 5 are supported";
            return Ok(Opening::Refused(ConnectReasonCode::UnsupportedProtocolVersion, text));
        }
    };
    connection.configure(&connect);
    connection.is_bridge = frame.is_from_bridge(bytes);
    if let Some((code, text)) = check(&connect).or_else(|| check_limits(&connect, &connection.limits)) {
        return Ok(Opening::Refused(code, text));
    }
    *bytes = &bytes[frame.len..];
    Ok(Opening::Valid(Box::new(connect)))
}

/// Returns why a CONNECT is refused whoever has sent it.
fn check(connect: &Connect) -> Option<(ConnectReasonCode, &'static str)> {
    let Connect { protocol, client_id, username, password, properties, last_will, clean_start, .. } = connect;
    let is_invalid = |name: &str| name.len() > NAME_MAX || name.contains('\0');
    if properties.receive_max == Some(0) || properties.max_packet_size == Some(0) {
        Some((ConnectReasonCode::ProtocolError, "the Receive Maximum or the Maximum Packet Size is 0"))
    } else if password.is_some() && username.is_none() && *protocol != Protocol::V500 {
        Some((ConnectReasonCode::ProtocolError, "MQTT 3 allows no password without a user name"))
    } else if properties.auth_method.is_some() {
        Some((ConnectReasonCode::BadAuthMethod, "enhanced authentication is not supported"))
    } else if is_invalid(client_id) {
        Some((ConnectReasonCode::ClientIdentifierNotValid, "a client id may have 1,024 bytes, and no NUL"))
    } else if client_id.is_empty() && !clean_start && *protocol != Protocol::V500 {
        Some((ConnectReasonCode::ClientIdentifierNotValid, "a persistent session needs a client id"))
    } else if username.as_deref().is_some_and(is_invalid) {
        Some((ConnectReasonCode::BadUserNameOrPassword, "a user name may have 1,024 bytes, and no NUL"))
    } else if last_will.as_ref().is_some_and(|will| !(1..=TOPIC_MAX).contains(&will.topic_name.len())) {
        Some((ConnectReasonCode::TopicNameInvalid, "a will's topic must have 1 to 2,048 bytes"))
    } else {
        None
    }
}

/// Returns why a CONNECT is refused at an endpoint with these limits.
fn check_limits(connect: &Connect, limits: &Limits) -> Option<(ConnectReasonCode, &'static str)> {
    let will = connect.last_will.as_ref();
    if !limits.versions.contains(&connect.protocol) {
        Some((ConnectReasonCode::UnsupportedProtocolVersion, "accept_protocol_versions lacks its version"))
    } else if connect.client_id.is_empty() && !limits.allows_empty_id {
        Some((ConnectReasonCode::ClientIdentifierNotValid, "allow_zero_length_clientid is false"))
    } else if connect.protocol != Protocol::V500 && limits.lowered_keep_alive(connect.keep_alive).is_some() {
        // MQTT 3 has no better code, and this is Mosquitto's.
        Some((ConnectReasonCode::ClientIdentifierNotValid, "its keep-alive is 0, or exceeds max_keepalive"))
    } else if will.is_some_and(|will| will.qos > limits.qos_max) {
        Some((ConnectReasonCode::QoSNotSupported, "its will exceeds the max_qos"))
    } else if will.is_some_and(|will| will.retain && !limits.allows_retain) {
        Some((ConnectReasonCode::RetainNotSupported, "its will is retained, but retain_available is false"))
    } else {
        None
    }
}

/// Returns the CONNACK for a new session, with the listener's limits if the client's Maximum Packet Size has room
/// for them. Returns `None` if it has no room even for the assigned client id and keep-alive.
pub(super) fn connack(
    connect: &Connect,
    assigned_id: Option<Arc<str>>,
    packet_max: usize,
    limits: &Limits,
) -> Option<Connack> {
    let limit = connect.properties.max_packet_size.map_or(usize::MAX, |limit| limit as usize);
    let fits =
        |connack: &Connack| Packet::Connack(connack.clone()).encode_len().is_ok_and(|len| len <= limit);
    let mut minimal = Connack::new(false, ConnectReasonCode::Success);
    minimal.properties.assigned_client_id = assigned_id;
    minimal.properties.server_keep_alive = limits.lowered_keep_alive(connect.keep_alive);
    let mut full = minimal.clone();
    if connect.properties.session_expiry_interval > Some(limits.expiry_max_s) {
        full.properties.session_expiry_interval = Some(limits.expiry_max_s);
    }
    full.properties.max_qos = (limits.qos_max < QoS::Level2).then_some(limits.qos_max);
    full.properties.retain_available = (!limits.allows_retain).then_some(false);
    full.properties.receive_max = Some(WINDOW);
    full.properties.topic_alias_max = Some(limits.aliases_max);
    full.properties.max_packet_size = packet_max.try_into().ok();
    [full, minimal].into_iter().find(fits)
}
