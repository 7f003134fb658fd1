//! The `mqtt` command with Mosquitto's clients and files. `crates/js/tests/mqtt.test.js` has the other clients.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::json;

use crate::common::{ONLINE, Place, Proc, Ran, eventually, peerchannel, run, skip};

/// Returns whether Mosquitto's tools are installed, and reports the test as skipped otherwise.
fn has_mosquitto(test: &str) -> bool {
    let is_installed =
        ["mosquitto_pub", "mosquitto_passwd"].iter().all(|tool| Command::new(tool).output().is_ok());
    if !is_installed {
        skip(test, "mosquitto and its clients are not installed");
    }
    is_installed
}

fn command(more: &[&str]) -> Command {
    let mut command =
        peerchannel(["mqtt", "m", "--open", "--json", "--resolver=none", "--listen=127.0.0.1:0"]);
    command.args(more);
    command
}

/// Returns the ports of a listener's endpoints.
pub(crate) fn ports(listener: &Proc) -> Vec<String> {
    let listening = listener.wait("mqtt_listening", ONLINE).event;
    let port = |url: &serde_json::Value| url.as_str().unwrap().rsplit(':').next().unwrap().to_owned();
    listening["endpoints"].as_array().unwrap().iter().map(port).collect()
}

fn client(tool: &str, port: &str, args: &[&str]) -> Command {
    let mut command = Command::new(tool);
    command.args(["-h", "127.0.0.1", "-p", port]).args(args);
    command
}

/// Publishes a retained message with MQTT 5, which reports a refusal on stderr.
fn retain(port: &str, topic: &str, args: &[&str]) -> Ran {
    let mut command = client("mosquitto_pub", port, &["-V", "5", "-q", "1", "-r", "-t", topic, "-m", topic]);
    command.args(args);
    run(command, "", ONLINE)
}

fn is_accepted(ran: &Ran) -> bool {
    ran.status.success() && ran.stderr.is_empty()
}

fn set_password(file: &Path, user: &str) {
    let mut command = Command::new("mosquitto_passwd");
    command.args((!file.exists()).then_some("-c")).arg("-b").arg(file).args([user, "tea"]);
    run(command, "", ONLINE).expect(0, &[]);
}

#[test]
fn clients_of_each_mqtt_version_and_a_json_node_hear_each_other() {
    if !has_mosquitto("clients_of_each_mqtt_version_and_a_json_node_hear_each_other") {
        return;
    }
    let place = Place::open();
    let mut node = place.node_with("ann", &[], &["--mqtt-listen", "127.0.0.1:0"]);
    let port = &ports(&node)[0];
    for version in ["31", "311", "5"] {
        let topic = format!("native/{version}");
        node.send(&json!({"cmd": "publish", "channel": topic, "key": "retained", "payload": version}));
        let ran = run(
            client("mosquitto_sub", port, &["-V", version, "-q", "2", "-C", "1", "-t", &topic]),
            "",
            ONLINE,
        );
        assert_eq!(ran.stdout.trim(), version);
    }
    let bob = place.node("bob", &[&node.addr()]);
    bob.wait("online", ONLINE);
    let args = ["-V", "5", "-q", "2", "-t", "a/b", "-m", "21", "-D", "publish", "user-property", "unit", "K"];
    run(client("mosquitto_pub", port, &args), "", ONLINE).expect(0, &[]);
    let message = bob.wait_from(0, "message", ONLINE, |event| event["channel"] == "a/b").event;
    assert_eq!((&message["payload"], message["headers"].to_string().contains("unit")), (&json!("21"), true));
    node.stats();
    assert_eq!(node.wait("mqtt_stats", ONLINE).event["received"], 1);
}

#[test]
fn password_and_acl_files_apply_and_are_read_again() {
    if !has_mosquitto("password_and_acl_files_apply_and_are_read_again") {
        return;
    }
    let place = Place::open();
    let (users, acl) = (place.path("users"), place.secret("acl", "pattern readwrite home/%u/#\n"));
    set_password(&users, "ann");
    let files = ["--mqtt-password-file", users.to_str().unwrap(), "--mqtt-acl-file", acl.to_str().unwrap()];
    let listener = Proc::start("mqtt", command(&[&files[..], &["--mqtt-listen=127.0.0.1:0"]].concat()));
    let (port, ann, bob) = (&ports(&listener)[0], ["-u", "ann", "-P", "tea"], ["-u", "bob", "-P", "tea"]);
    retain(port, "home/ann/a", &[]).expect(0x87, &[]);
    retain(port, "home/ann/a", &["-u", "ann", "-P", "coffee"]).expect(0x86, &[]);
    retain(port, "home/bob/a", &ann).expect(0, &["Not authorized"]);
    assert!(is_accepted(&retain(port, "home/ann/a", &ann)));

    set_password(&users, "bob");
    eventually("bob is let in", ONLINE, || is_accepted(&retain(port, "home/bob/a", &bob)));
    let mut reader = client("mosquitto_sub", port, &["-t", "#", "-F", r#"{"event":"%t"}"#]);
    reader.args(bob);
    let reader = Proc::start("mosquitto_sub", reader);
    reader.wait("home/bob/a", ONLINE);
    assert!(reader.all("home/ann/a").is_empty());

    fs::write(&acl, "topic reed #\n").unwrap();
    listener.wait_stderr("line 1: \"reed\" is not", ONLINE);
    assert!(is_accepted(&retain(port, "home/ann/a", &ann)));
    fs::write(&users, "").unwrap();
    listener.wait_stderr("password was changed or removed", ONLINE);
    retain(port, "home/ann/a", &ann).expect(0x86, &[]);
}

#[test]
fn client_certificate_names_the_user_until_it_is_revoked() {
    if !has_mosquitto("client_certificate_names_the_user_until_it_is_revoked") {
        return;
    }
    let place = Place::open();
    let path = |name: &str| place.path(name).to_str().unwrap().to_owned();
    let cert = |args: &[&str]| run(peerchannel([&["cert"], args].concat()), "", ONLINE).expect(0, &[]);
    cert(&["ca", &path("ca")]);
    cert(&["issue", &path("ca"), "ann"]);
    let server = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    place.secret("server.pem", &(server.cert.pem() + &server.signing_key.serialize_pem()));
    place.secret("acl", "user ann\ntopic ann/#\n");
    let mut command = command(&["--mqtt-listen=mqtts://127.0.0.1:0"]);
    for (option, file) in
        [("cert", "server.pem"), ("client-ca", "ca/ca.pem"), ("crl", "ca/crl.pem"), ("acl-file", "acl")]
    {
        command.arg(format!("--mqtt-{option}={}", path(file)));
    }
    let listener = Proc::start("mqtt", command);
    let port = &ports(&listener)[0];
    let tls = ["--cafile", &path("server.pem")];
    let ann = [tls[0], tls[1], "--cert", &path("ca/ann.pem"), "--key", &path("ca/ann.key")];
    retain(port, "ann/a", &[tls[0], tls[1], "-u", "ann"]).expect(0x87, &[]);
    retain(port, "bob/a", &ann).expect(0, &["Not authorized"]);
    assert!(is_accepted(&retain(port, "ann/a", &ann)));

    let mut reader = client("mosquitto_sub", port, &["-t", "#", "-F", r#"{"event":"%t"}"#]);
    reader.args(ann);
    let reader = Proc::start("mosquitto_sub", reader);
    reader.wait("ann/a", ONLINE);
    cert(&["revoke", &path("ca"), "ann"]);
    listener.wait_stderr("certificate is no longer valid", ONLINE);
    assert!(!retain(port, "ann/a", &ann).status.success());
}

#[test]
fn listener_that_cannot_start_names_the_cause_and_the_remedy() {
    let place = Place::open();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (taken, plain) = (taken.local_addr().unwrap().to_string(), place.secret("users", "ann:tea\n"));
    let empty = place.secret("mosquitto.conf", "");
    for (args, status, text) in [
        (&["--mqtt-listen", "192.0.2.1:1883"][..], 2, "--mqtt-allow-anonymous"),
        (&["--mqtt-listen", "mqtts://127.0.0.1:0"], 2, "needs a certificate"),
        (&["--mqtt-listen", "http://127.0.0.1:0"], 2, "ws://"),
        (&["--outbox", place.path("outbox").to_str().unwrap()], 2, "--store"),
        (&["--mosquitto-conf", plain.to_str().unwrap()], 2, "users:1"),
        (
            &["--mosquitto-conf", empty.to_str().unwrap(), "--mqtt-acl-file=acl"],
            2,
            "set them in mosquitto.conf",
        ),
        (&["--mqtt-listen", &taken], 1, "another broker"),
        (&["--mqtt-listen", "192.0.2.1:1883", "--mqtt-allow-anonymous"], 1, "not an address of this machine"),
        (&["--mqtt-password-file", plain.to_str().unwrap()], 1, "line 1: the password is not hashed"),
    ] {
        run(command(args), "", ONLINE).expect(status, &[text]);
    }
}

#[test]
fn key_option_for_a_retained_message_is_answered_with_keyed() {
    let publish = peerchannel(["publish", "m", "on", "--channel=lamp", "--key=retained", "--resolver=none"]);
    run(publish, "", ONLINE).expect(2, &["use --keyed"]);
}

#[test]
fn each_listener_of_mosquitto_conf_has_its_own_users_and_rights() {
    if !has_mosquitto("each_listener_of_mosquitto_conf_has_its_own_users_and_rights") {
        return;
    }
    let place = Place::open();
    set_password(&place.path("users"), "ann");
    place.secret("acl", "topic readwrite public/#\n");
    let conf = "per_listener_settings true\npersistence true\nmessage_size_limit 12\npid_file pid\n\
                listener 0 127.0.0.1\npassword_file users\n\
                listener 0 127.0.0.1\nallow_anonymous true\nacl_file acl\n";
    place.secret("mosquitto.conf", conf);
    let start = || {
        let mut command = command(&["--mosquitto-conf=mosquitto.conf"]);
        command.current_dir(place.path(""));
        Proc::start("mqtt", command)
    };
    let listener = start();
    let [closed, open] = &ports(&listener)[..] else { unreachable!() };
    let ann = ["-u", "ann", "-P", "tea"];
    listener.wait_stderr("mosquitto.conf:4: pid_file: ignored", ONLINE);
    retain(closed, "public/a", &[]).expect(0x87, &[]);
    retain(open, "private", &[]).expect(0, &["Not authorized"]);
    retain(open, "public/too long", &[]).expect(0, &["Quota exceeded"]);
    assert!(is_accepted(&retain(closed, "private", &ann)) && is_accepted(&retain(open, "public/a", &[])));

    listener.crash();
    let listener = start();
    let reader = client("mosquitto_sub", &ports(&listener)[1], &["-t", "#", "-C", "1"]);
    assert_eq!(run(reader, "", ONLINE).stdout.trim(), "public/a");
}

#[cfg(target_os = "linux")]
#[test]
fn root_becomes_the_user_of_mosquitto_conf_unless_that_would_lock_it_out() {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

    if !rustix::process::geteuid().is_root() {
        return skip(
            "root_becomes_the_user_of_mosquitto_conf_unless_that_would_lock_it_out",
            "it needs root",
        );
    }
    let place = Place::open();
    let shared = tempfile::tempdir_in("/tmp").unwrap();
    fs::set_permissions(&shared, fs::Permissions::from_mode(0o777)).unwrap();
    let store = shared.path().join("peerchannel.store");
    let command_for = |user: &str| {
        let conf = format!(
            "{user}\nlistener 0 127.0.0.1\nallow_anonymous true\npersistence true\npersistence_location {}\n",
            shared.path().display()
        );
        command(&["--mosquitto-conf", place.secret("mosquitto.conf", &conf).to_str().unwrap()])
    };
    let check = |user: &str, is_root: bool, note: &str| {
        let mut listener = Proc::start("mqtt", command_for(user));
        ports(&listener);
        for task in fs::read_dir(format!("/proc/{}/task", listener.pid())).unwrap().flatten() {
            // A thread may have ended since.
            let Ok(status) = fs::read_to_string(task.path().join("status")) else { continue };
            let ids = status.lines().filter(|line| line.starts_with("Uid:") || line.starts_with("Gid:"));
            assert!(
                ids.flat_map(|line| line.split('\t').skip(1)).all(|id| (id == "0") == is_root),
                "{status}"
            );
        }
        listener.wait_stderr(note, ONLINE);
        listener.terminate();
        assert!(listener.wait_end(ONLINE).0.success());
        assert_eq!(store.metadata().unwrap().uid() == 0, is_root);
    };
    for (user, is_root, note) in [
        ("", false, "running as the user"),
        ("user nobody", false, "running as the user \"nobody\""),
        ("user root", true, "the store is"),
    ] {
        let _ = fs::remove_dir_all(&store);
        check(user, is_root, note);
    }
    // The store is now root's, like that of an earlier release.
    check("", true, "cannot write");
    run(command_for("user no-such-user"), "", ONLINE).expect(2, &["does not exist"]);
    let mut node = peerchannel(["node", "m", "--open", "--resolver=none", "--mosquitto-conf"]);
    node.arg(place.path("mosquitto.conf"));
    run(node, "", ONLINE).expect(2, &["start it as that user"]);

    let database = shared.path().join("mosquitto.db");
    fs::remove_dir_all(&store).unwrap();
    fs::write(&database, "").unwrap();
    fs::set_permissions(&database, fs::Permissions::from_mode(0o600)).unwrap();
    run(command_for("user nobody"), "", ONLINE).expect(1, &["chmod g+r"]);
}

#[cfg(unix)]
#[test]
fn clients_connect_at_a_unix_socket() {
    let place = Place::open();
    let socket = place.path("mqtt.sock");
    let conf = format!("user root\nallow_anonymous true\nlistener 0 {}\n", socket.display());
    let conf = place.secret("mosquitto.conf", &conf);
    let listener = Proc::start("mqtt", command(&["--mosquitto-conf", conf.to_str().unwrap()]));
    assert!(ports(&listener).is_empty());
    let mut stream = std::os::unix::net::UnixStream::connect(socket).unwrap();
    stream.write_all(b"\x10\x0c\0\x04MQTT\x04\x02\0\0\0\0").unwrap();
    let mut connack = [0; 4];
    stream.read_exact(&mut connack).unwrap();
    assert_eq!(&connack, b"\x20\x02\0\0");
}

#[test]
fn device_with_a_small_tls_buffer_gets_small_records() {
    if Command::new("openssl").arg("version").output().is_err() {
        return skip("device_with_a_small_tls_buffer_gets_small_records", "openssl is not installed");
    }
    let place = Place::open();
    let server = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let file = place.secret("server.pem", &(server.cert.pem() + &server.signing_key.serialize_pem()));
    let options = ["--mqtt-listen=mqtts://127.0.0.1:0", "--mqtt-cert", file.to_str().unwrap()];
    let listener = Proc::start("mqtt", command(&options));
    let address = format!("127.0.0.1:{}", ports(&listener)[0]);
    // A CONNECT, a SUBSCRIBE, and the start of a message of 8,195 bytes to itself.
    let opening = b"\x10\x0c\0\x04MQTT\x04\x02\0\0\0\0\x82\x06\0\x01\0\x01t\0\x30\x80\x40\0\x01t";
    let mut device = Command::new("openssl");
    device.args(["s_client", "-connect", &address, "-quiet", "-msg", "-tls1_2", "-maxfraglen", "1024"]);
    let log = place.path("records");
    device.arg("-msgfile").arg(&log).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut device = device.spawn().unwrap();
    let mut input = device.stdin.take().unwrap();
    input.write_all(&[&opening[..], &[b'x'; 8189]].concat()).unwrap();
    // The CONNACK, the SUBACK and the message.
    device.stdout.as_mut().unwrap().read_exact(&mut [0; 4 + 5 + 8195]).unwrap();
    input.write_all(b"\xe0\0").unwrap();
    device.wait().unwrap();

    let log = fs::read_to_string(log).unwrap();
    let lines: Vec<_> = log.lines().collect();
    let received =
        lines.windows(2).filter(|pair| pair[0].starts_with("<<<") && pair[0].contains("RecordHeader"));
    let length = |pair: &[&str]| usize::from_str_radix(&pair[1].replace(' ', "")[6..], 16).unwrap();
    let largest = received.map(length).max().unwrap();
    // A record also has a nonce and a tag.
    assert!((1000..=1024 + 24).contains(&largest), "{largest}");
}

#[test]
fn camera_image_passes_with_the_default_options() {
    if !has_mosquitto("camera_image_passes_with_the_default_options") {
        return;
    }
    let listener = Proc::start("mqtt", command(&["--mqtt-listen=127.0.0.1:0"]));
    let port = &ports(&listener)[0];
    let place = Place::open();
    let image = place.secret("image", &"x".repeat(2_000_000));
    let publish = ["-V", "5", "-q", "1", "-r", "-t", "camera", "-f", image.to_str().unwrap()];
    assert!(is_accepted(&run(client("mosquitto_pub", port, &publish), "", ONLINE)));
    let reader = client("mosquitto_sub", port, &["-t", "camera", "-C", "1", "-F", "%l"]);
    assert_eq!(run(reader, "", ONLINE).stdout.trim(), "2000000");
}

#[test]
fn log_has_the_address_from_the_proxy_header() {
    let listener = Proc::start("mqtt", command(&["--mqtt-listen=127.0.0.1:0", "--mqtt-proxy-protocol"]));
    let connect = |bytes: &[u8]| {
        let mut stream = TcpStream::connect(format!("127.0.0.1:{}", ports(&listener)[0])).unwrap();
        stream.write_all(&[b"PROXY TCP4 192.0.2.1 192.0.2.2 7 1883\r\n", bytes].concat()).unwrap();
        let mut connack = [0; 4];
        stream.read_exact(&mut connack).unwrap();
        connack[3]
    };
    assert_eq!(connect(b"\x10\x0c\0\x04MQTT\x04\x02\0\0\0\0"), 0);
    assert_eq!(connect(b"\x10\x0c\0\x04MQTT\x09\x02\0\0\0\0"), 1);
    listener.wait_stderr("192.0.2.1:7", ONLINE);
}

#[cfg(target_os = "linux")]
#[test]
fn sighup_stops_a_listener_only_if_its_terminal_has_closed() {
    // The tests themselves may run under `nohup`, and only GNU's `env` can undo that.
    let has_tools = Command::new("env").args(["--default-signal=HUP", "script", "--version"]).output();
    if !has_tools.is_ok_and(|output| output.status.success()) {
        return skip(
            "sighup_stops_a_listener_only_if_its_terminal_has_closed",
            "GNU env or script is missing",
        );
    }
    let binary = env!("CARGO_BIN_EXE_peerchannel");
    let args = "mqtt m --open --json --resolver=none --listen=127.0.0.1:0 --mqtt-listen=127.0.0.1:0";
    let mut command = crate::common::command_of("env".as_ref(), ["--default-signal=HUP", binary]);
    command.args(args.split(' '));
    let listener = Proc::start("mqtt", command);
    let address = format!("127.0.0.1:{}", ports(&listener)[0]);
    listener.signal("HUP");
    listener.wait_stderr("SIGHUP changes nothing", ONLINE);
    assert!(TcpStream::connect(address).is_ok());

    let in_terminal = format!("exec env --default-signal=HUP '{binary}' {args} 2>/dev/null");
    let command = crate::common::command_of("script".as_ref(), ["-qfc", &in_terminal, "/dev/null"]);
    let terminal = Proc::start("script", command);
    let address = format!("127.0.0.1:{}", ports(&terminal)[0]);
    terminal.crash();
    eventually("the listener stops", ONLINE, || TcpStream::connect(&address).is_err());
}

#[test]
fn bridge_exchanges_messages_with_mosquitto() {
    let is_installed = |program: &&str| Command::new(program).arg("-h").output().is_ok();
    let Some(program) = ["mosquitto", "/usr/sbin/mosquitto"].into_iter().find(is_installed) else {
        return skip("bridge_exchanges_messages_with_mosquitto", "mosquitto is not installed");
    };
    let place = Place::open();
    // The reservation itself holds the TCP port at 127.0.0.1.
    let far_port = place.reserve_address().rsplit(':').next().unwrap().to_owned();
    let conf = format!(
        "listener 0 127.0.0.1\nallow_anonymous true\nconnection far\naddress 127.0.0.2:{far_port}\nrestart_timeout 1\n\
         topic # both 2 here/ there/\n"
    );
    let conf = place.secret("mosquitto.conf", &conf);
    let listener = Proc::start("mqtt", command(&["--mosquitto-conf", conf.to_str().unwrap()]));
    let port = &ports(&listener)[0];
    run(client("mosquitto_pub", port, &["-q", "2", "-t", "here/a", "-m", "up"]), "", ONLINE).expect(0, &[]);
    listener.wait_stderr("an MQTT bridge is down", ONLINE);

    // Mosquitto's own bridge returns the message under another topic.
    let conf = format!(
        "listener {far_port} 127.0.0.2\nallow_anonymous true\nconnection echo\naddress 127.0.0.1:{port}\n\
         topic a out 2 there/ echoed/\n"
    );
    let mut reader = client("mosquitto_sub", port, &["-t", "+/+", "-F", r#"{"event":"%t %p"}"#]);
    reader.args(["-q", "2"]);
    assert!(is_accepted(&retain(port, "reader/ready", &[])));
    let reader = Proc::start("mosquitto_sub", reader);
    reader.wait("reader/ready reader/ready", ONLINE);
    let mut far = Command::new(program);
    far.arg("-c").arg(place.secret("far.conf", &format!("user root\n{conf}")));
    let _far = Proc::start("mosquitto", far);
    reader.wait("echoed/a up", ONLINE);
    let mut publish = Command::new("mosquitto_pub");
    publish.args(["-h", "127.0.0.2", "-p", &far_port, "-q", "2", "-r", "-t", "there/b", "-m", "down"]);
    run(publish, "", ONLINE).expect(0, &[]);
    reader.wait("here/b down", ONLINE);
    assert!(reader.all("here/a up").is_empty());
}
