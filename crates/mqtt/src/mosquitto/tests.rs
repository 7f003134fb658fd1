//! Tests of the translation of `mosquitto.conf`.

#![allow(clippy::unwrap_in_result, reason = "helpers of tests")]

use std::fs;

use super::*;
use crate::policy::ClientCertificates;

/// Reads a main file, in which `DIR` stands for the folder of the included ones.
fn read_with(main: &str, included: &[(&str, &str)]) -> Result<MosquittoConf, String> {
    let folder = tempfile::tempdir().unwrap();
    for (name, text) in included {
        fs::write(folder.path().join(name), text).unwrap();
    }
    let path = folder.path().join("main");
    fs::write(&path, main.replace("DIR", folder.path().to_str().unwrap())).unwrap();
    MosquittoConf::read(path).map_err(|error| error.to_string())
}

fn read(text: &str) -> MosquittoConf {
    read_with(text, &[]).unwrap()
}

fn endpoints(conf: &MosquittoConf) -> Vec<String> {
    conf.endpoints.iter().map(|(endpoint, _)| endpoint.to_string()).collect()
}

#[test]
fn listeners_become_endpoints() {
    let tls = "certfile DIR/main\nkeyfile DIR/main";
    for (text, expected) in [
        ("port 1884".into(), &["mqtt://[::]:1884"][..]),
        ("bind_address 192.0.2.1\nlistener 1 ::1".into(), &["mqtt://192.0.2.1:1883", "mqtt://[::1]:1"]),
        ("listener 1 # all\n\tsocket_domain ipv4".into(), &["mqtt://0.0.0.0:1"]),
        (format!("listener 1\n{tls}\nlistener 2\nprotocol websockets"), &["mqtts://[::]:1", "ws://[::]:2"]),
        (
            format!("port 1883\n{tls}\nlistener 2\nprotocol websockets\n{tls}"),
            &["mqtts://[::]:1883", "wss://[::]:2"],
        ),
        ("listener 0 /run/socket\nlistener 1\nprotocol http_api\nlistener 2".into(), &["mqtt://[::]:2"]),
    ] {
        assert_eq!(endpoints(&read(&format!("allow_anonymous true\n{text}"))), expected, "{text}");
    }
}

#[test]
fn file_without_a_listener_opens_the_loopback_addresses() {
    let count = 1 + usize::from(std::net::TcpListener::bind("[::1]:0").is_ok());
    assert_eq!(endpoints(&read("")), ["mqtt://127.0.0.1:1883", "mqtt://[::1]:1883"][..count]);
}

#[test]
fn host_opens_the_addresses_that_it_does_in_mosquitto() {
    let conf = read(
        "allow_anonymous true\nlistener 1 ::\nlistener 1 0.0.0.0\nlistener 2\nlistener 3\nsocket_domain ipv6",
    );
    let only_ipv6 = conf.endpoints.iter().map(|(endpoint, _)| endpoint.is_ipv6_only);
    assert_eq!(Vec::from_iter(only_ipv6), [true, false, false, true]);

    let count = 1 + usize::from(std::net::TcpListener::bind("[::1]:0").is_ok());
    let local = "allow_anonymous true\nlistener 1 localhost";
    assert_eq!(endpoints(&read(local)), ["mqtt://127.0.0.1:1", "mqtt://[::1]:1"][..count]);
    assert_eq!(endpoints(&read(&format!("{local}\nsocket_domain ipv4"))), ["mqtt://127.0.0.1:1"]);

    assert_eq!(
        endpoints(&read(&format!("{local}\nlistener 1 ::1"))),
        ["mqtt://127.0.0.1:1", "mqtt://[::1]:1"]
    );

    let conf = read(
        "per_listener_settings true\nlistener 0 /a\npassword_file DIR/none\nlistener 1\nallow_anonymous true",
    );
    assert!(conf.warnings()[0].contains("it is not opened") && conf.unix_sockets.is_empty(), "{conf:?}");
    let conf = read("allow_anonymous true\nlistener 0 /run/socket");
    assert_eq!(Vec::from_iter(conf.unix_sockets()), [Path::new("/run/socket")]);
}

#[test]
fn plugins_for_passwords_and_acls_name_the_files_of_their_listeners() {
    let passwords = "/usr/lib/mosquitto_password_file.so\nplugin_opt_password_file DIR/main";
    let acl = "/usr/lib/mosquitto_acl_file.so\nplugin_opt_acl_file DIR/main";
    for (text, expected) in [
        (format!("listener 1\nlistener 2\nplugin {passwords}"), [(true, false), (true, false)]),
        (
            format!(
                "per_listener_settings true\nglobal_plugin {passwords}\nlistener 1\nplugin {acl}\nlistener 2"
            ),
            [(true, true), (true, false)],
        ),
        (
            format!("allow_anonymous true\nplugin_load p {passwords}\nlistener 1\nlistener 2\nplugin_use p"),
            [(false, false), (true, false)],
        ),
    ] {
        let conf = read(&text);
        let files =
            conf.policies().map(|policy| (policy.files.passwords.is_some(), policy.files.acl.is_some()));
        assert_eq!(Vec::from_iter(files), expected, "{text}");
    }
}

#[test]
fn limits_of_a_listener_do_not_affect_the_others() {
    let conf =
        read("allow_anonymous true\nlistener 1\nmax_connections 5\nlistener 2\nmax_inflight_messages 3");
    let limits = conf.policies().map(|policy| (policy.limits.quota.is_some(), policy.limits.inflight_max));
    assert_eq!(Vec::from_iter(limits), [(true, Some(3)), (false, Some(3))]);
    let conf = read("allow_anonymous true\nmax_connections 5\nlistener 1");
    assert!(conf.warnings()[0].contains("before a listener line"), "{conf:?}");
}

#[test]
fn anonymous_clients_are_the_default_only_without_a_listener() {
    for (text, expected) in [("", true), ("allow_anonymous false", false), ("listener 1", false)] {
        assert_eq!(
            read(&format!("password_file DIR/main\n{text}")).endpoints[0].1.allows_anonymous,
            expected,
            "{text}"
        );
    }
}

#[test]
fn security_settings_are_global_unless_they_are_per_listener() {
    let listeners = "listener 1\nallow_anonymous true\nlistener 2\nallow_anonymous false\npassword_file DIR/main\nacl_file DIR/main";
    let summary = |conf: MosquittoConf| -> Vec<_> {
        let summary = |policy: Policy| {
            (policy.allows_anonymous, policy.files.passwords.is_some(), policy.files.acl.is_some())
        };
        conf.endpoints.into_iter().map(|(_, policy)| summary(policy)).collect()
    };
    let closed = (false, true, true);
    assert_eq!(summary(read(listeners)), [closed, closed]);
    assert_eq!(
        summary(read(&format!("per_listener_settings true\n{listeners}"))),
        [(true, false, false), closed]
    );
}

#[test]
fn client_certificates_count_only_where_they_are_required() {
    for (text, expected) in [
        ("", None),
        ("require_certificate true", Some(ClientCertificates::RequiredBesideLogin)),
        ("require_certificate true\nuse_identity_as_username true", Some(ClientCertificates::Required)),
    ] {
        let conf = read(&format!(
            "password_file DIR/main\nlistener 1\ncertfile DIR/main\nkeyfile DIR/main\ncafile DIR/main\n{text}"
        ));
        let policy = &conf.endpoints[0].1;
        assert_eq!(policy.files.client_ca.as_ref().map(|_| policy.certificates), expected, "{text}");
    }
}

#[test]
fn included_files_are_read_in_order_and_leave_the_current_listener() {
    let included = [("B.conf", "listener 3"), ("a.conf", "listener 2"), ("c.conf.old", "listener 4")];
    let conf = read_with("allow_anonymous true\nlistener 1\ninclude_dir DIR\nprotocol websockets", &included)
        .unwrap();
    assert_eq!(endpoints(&conf), ["ws://[::]:1", "mqtt://[::]:2", "mqtt://[::]:3"]);
    let error = read_with("include_dir DIR", &[("a.conf", "\ninclude_dir .")]).unwrap_err();
    assert!(error.contains("a.conf:2: include_dir: only the main file"), "{error}");
}

#[test]
fn persistence_and_size_limits_are_carried_over() {
    let conf = read("persistence true\npersistence_location /x/\nmessage_size_limit 0\nmax_packet_size 900");
    assert_eq!((conf.store(), conf.max_message()), (Some("/x/peerchannel.store".as_ref()), Some(900)));
    assert_eq!(read("persistence_location /x/").store(), None);
    for (location, expected) in [("persistence_location /x", "/x/a.db"), ("", "/a.db")] {
        let conf = read(&format!("persistence true\npersistence_file /a.db\n{location}"));
        assert_eq!(conf.database, Some(expected.into()));
    }
}

#[test]
fn directive_that_is_left_out_is_named_without_its_value() {
    let conf = read(
        "max_qos 2\nautosave_interval 5\nmax_qos 3\nconnection far\nstart_type manual\naddress far\ntopic # both\n\
         remote_username ann\nremote_password secret",
    );
    let [qos, bridge] = conf.warnings() else { unreachable!("{conf:?}") };
    assert!(qos.contains("main:3: max_qos: ignored") && bridge.contains("main:5: start_type"), "{conf:?}");
    assert!(!format!("{conf:?}").contains("secret"));
}

#[test]
fn what_would_weaken_security_is_an_error() {
    let tls = "allow_anonymous true\nlistener 1\ncertfile DIR/main\nkeyfile DIR/main";
    for (text, expected) in [
        ("plugin x.so\nmount_point a/".into(), "main:2: mount_point: it concerns security"),
        (
            "connection far\naddress far\ntopic #\nbridge_psk 00".into(),
            "main:4: bridge_psk: it concerns security",
        ),
        ("connection far\naddress far\ntopic #\nbridge_certfile a\nbridge_keyfile b".into(), "without TLS"),
        ("plugin_opt_password secret".into(), "plugins are not supported"),
        ("pasword_file p".into(), "pasword_file: unknown directive"),
        ("allow_anonymous no".into(), "expected true or false"),
        ("acl_file DIR/main\nacl_file DIR/main".into(), "given twice"),
        ("acl_file DIR/main\nper_listener_settings true".into(), "must precede"),
        ("listener 1".into(), "no client could log in"),
        ("per_listener_settings true\nlistener 1".into(), "after this line"),
        ("password_file DIR/my users\nacl_file DIR/acl".into(), "my users"),
        ("password_file DIR/my users\nacl_file DIR/acl".into(), "acl_file"),
        ("listener 70000".into(), "expected a port"),
        ("certfile DIR/main\nkeyfile DIR/main".into(), "need a listener line"),
        (format!("tls_version tlsv1.3\n{tls}"), "need a listener line"),
        ("per_listener_settings true\npassword_file DIR/main\nlistener 1".into(), "need a listener line"),
        (format!("{tls}\nport 2"), "write it as a listener line"),
        ("allow_anonymous true\nlistener 1\ncertfile DIR/main".into(), "both certfile and keyfile"),
        ("allow_anonymous true\nlistener 1\nrequire_certificate true".into(), "needs certfile"),
        (format!("{tls}\nrequire_certificate true"), "needs a cafile"),
        (format!("{tls}\nuse_identity_as_username true"), "needs require_certificate"),
        ("listener 1\nprotocol http_api".into(), "none of the listeners"),
        ("listener 0 /run/socket".into(), "no client could log in"),
        ("plugin mosquitto_acl_file.so".into(), "needs a plugin_opt_acl_file"),
        ("plugin mosquitto_acl_file.so\nplugin x.so\nplugin_opt_acl_file DIR/main".into(), "main:3"),
        ("plugin mosquitto_acl_file.so\nplugin_opt_password secret".into(), "has only plugin_opt_acl_file"),
        (
            "acl_file DIR/main\nplugin mosquitto_acl_file.so\nplugin_opt_acl_file b".into(),
            "a second acl_file",
        ),
        (
            "per_listener_settings true\nplugin mosquitto_acl_file.so\nplugin_opt_acl_file DIR/main\n\
             listener 1\nallow_anonymous true"
                .into(),
            "main:2: plugin: it would apply to no listener",
        ),
        ("listener 1\nplugin_use other".into(), "plugins are not supported"),
    ] {
        let error = read_with(&text, &[]).unwrap_err();
        assert!(error.contains(expected) && !error.contains("secret"), "{text}: {error}");
    }
}
