//! The directives that set no option, and what a user is told about each.

use super::{Objection, Value};

/// Directives that tune what a listener does not have, or that ask for less than it always does.
const WITHOUT_EFFECT: &[&str] = &[
    "autosave_interval",
    "autosave_on_changes",
    "bridge_max_topic_alias",
    "bridge_receive_maximum",
    "bridge_reload_type",
    "idle_timeout",
    "max_topic_alias_broker",
    "packet_buffer_size",
    "retain_expiry_interval",
    "retry_interval",
    "set_tcp_nodelay",
    "store_clean_interval",
    "threshold",
    "websockets_headers_size",
    "websockets_log_level",
];

/// Values that describe what a listener does anyway.
const AS_USUAL: &[(&str, &str)] = &[
    ("bridge_require_ocsp", "false"),
    ("enable_control_api", "false"),
    ("log_dest", "stderr"),
    ("log_timestamp", "true"),
    ("memory_limit", "0"),
    ("proxy_protocol_v2_require_tls", "false"),
    ("tls_keyform", "pem"),
    ("use_subject_as_username", "false"),
    ("use_username_as_clientid", "false"),
];

/// The directives of a bridge that do not begin with `bridge_`, `local_`, `remote_` or `notification`.
const OF_BRIDGE: &[&str] = &[
    "address",
    "addresses",
    "cleansession",
    "clientid",
    "keepalive_interval",
    "password",
    "restart_timeout",
    "round_robin",
    "topic",
    "try_private",
    "username",
];

fn is_of_bridge(name: &str) -> bool {
    OF_BRIDGE.contains(&name)
        || ["bridge_", "local_", "remote_", "notification"].iter().any(|it| name.starts_with(it))
}

/// Succeeds if leaving the directive out changes nothing.
pub(super) fn check(name: &str, value: Value<'_>) -> Result<(), Objection> {
    if WITHOUT_EFFECT.contains(&name) || AS_USUAL.contains(&(name, value.word())) {
        return Ok(());
    }
    if let Some(reason) = security_reason(name) {
        return Err(Objection::Error(format!(
            "it concerns security and cannot be honored, because {reason}"
        )));
    }
    if let Some(reason) = other_reason(name) {
        return Err(Objection::Warning(format!("ignored, because {reason}")));
    }
    Err(Objection::error(if is_of_bridge(name) {
        "it is unknown, or needs a connection line before it"
    } else {
        "unknown directive"
    }))
}

fn security_reason(name: &str) -> Option<&'static str> {
    Some(match name {
        "bind_interface" => "a listener binds to addresses: write the interface's address after the port",
        "ciphers" | "ciphers_tls1.3" | "bridge_ciphers" | "bridge_ciphers_tls1.3" => {
            "the cipher suites are fixed; all have forward secrecy and AES-GCM or ChaCha20"
        }
        "psk_file" | "psk_hint" | "bridge_psk" | "bridge_identity" => {
            "TLS with pre-shared keys is not supported"
        }
        "bridge_require_ocsp" => "OCSP is not checked",
        "tls_engine" | "tls_engine_kpass_sha1" | "tls_keyform" => "a key must be in a file",
        "use_subject_as_username" => {
            "only the common name can be the user name: see use_identity_as_username"
        }
        "use_username_as_clientid" | "clientid_prefixes" => "clients choose their ids freely",
        "mount_point" => "all listeners have the same topics: separate clients by an acl_file",
        "websockets_origin" => "pages of any origin may connect",
        "proxy_protocol_v2_require_tls" => "what a proxy says about TLS is not checked",
        _ if ["plugin", "global_plugin", "auth_plugin", "auth_opt_"]
            .iter()
            .any(|it| name.starts_with(it)) =>
        {
            "plugins are not supported, except mosquitto_password_file and mosquitto_acl_file"
        }
        _ => return None,
    })
}

fn other_reason(name: &str) -> Option<&'static str> {
    Some(match name {
        "log_dest" | "log_facility" | "log_timestamp" | "log_timestamp_format" => {
            "the log goes to stderr, and --log sets its level"
        }
        "start_type" => "it needs a connection line before it",
        "bridge_tcp_keepalive" | "bridge_tcp_user_timeout" => "keepalive_interval detects a dead connection",
        "pid_file" => "a listener writes no such file",
        "memory_limit" => "memory is limited for each queue, not for the process",
        "tls_version" => "only TLS 1.2 and 1.3 are supported",
        "dhparamfile" => "key exchange uses elliptic curves",
        "http_dir" | "enable_control_api" => "only MQTT is served",
        _ => return None,
    })
}
