//! The checks of a CONNECT packet, and the CONNACK that accepts it (MQTT 5 sections 3.1 and 3.2).

use std::sync::Arc;

use mqtt_proto::Protocol;
use mqtt_proto::v5::{Connack, Connect, ConnectReasonCode};

use super::connection::{ALIASES_MAX, WINDOW};
use crate::topic::TOPIC_MAX;

/// Maximum length of a client id or user name in bytes. A client id must fit into a message's headers.
const NAME_MAX: usize = 1024;

/// Returns why a CONNECT is refused whoever has sent it.
pub(super) fn check(connect: &Connect) -> Option<(ConnectReasonCode, &'static str)> {
    let Connect { protocol, client_id, username, properties, last_will, clean_start, .. } = connect;
    let is_invalid = |name: &str| name.len() > NAME_MAX || name.contains('\0');
    if properties.receive_max == Some(0) || properties.max_packet_size == Some(0) {
        Some((ConnectReasonCode::ProtocolError, "the Receive Maximum or the Maximum Packet Size is 0"))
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

pub(super) fn connack(is_present: bool, assigned_id: Option<Arc<str>>, packet_max: usize) -> Connack {
    let mut connack = Connack::new(is_present, ConnectReasonCode::Success);
    let properties = &mut connack.properties;
    properties.assigned_client_id = assigned_id;
    properties.receive_max = Some(WINDOW);
    properties.topic_alias_max = Some(ALIASES_MAX);
    properties.max_packet_size = packet_max.try_into().ok();
    connack
}
