//! The checks of a CONNECT packet, and the CONNACK that accepts it (MQTT 5 sections 3.1 and 3.2).

use std::sync::Arc;

use mqtt_proto::Protocol;
use mqtt_proto::v5::{Connack, Connect, ConnectReasonCode, Packet};

use super::connection::{ALIASES_MAX, WINDOW};
use crate::topic::TOPIC_MAX;

/// Maximum length of a client id or user name in bytes. A client id must fit into a message's headers.
const NAME_MAX: usize = 1024;

/// Returns why a CONNECT is refused whoever has sent it.
pub(super) fn check(connect: &Connect) -> Option<(ConnectReasonCode, &'static str)> {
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

/// Returns the CONNACK for a new session, with the listener's limits if the client's Maximum Packet Size has room
/// for them. Returns `None` if it has no room even for the assigned client id.
pub(super) fn connack(
    connect: &Connect,
    assigned_id: Option<Arc<str>>,
    packet_max: usize,
) -> Option<Connack> {
    let limit = connect.properties.max_packet_size.map_or(usize::MAX, |limit| limit as usize);
    let fits =
        |connack: &Connack| Packet::Connack(connack.clone()).encode_len().is_ok_and(|len| len <= limit);
    let mut minimal = Connack::new(false, ConnectReasonCode::Success);
    minimal.properties.assigned_client_id = assigned_id;
    let mut full = minimal.clone();
    full.properties.receive_max = Some(WINDOW);
    full.properties.topic_alias_max = Some(ALIASES_MAX);
    full.properties.max_packet_size = packet_max.try_into().ok();
    [full, minimal].into_iter().find(fits)
}
