//! Tests of DNS lookups against dnsmasq, with name servers that are slow, silent or disagree with each other.
//!
//! Each test re-executes itself in new network and mount namespaces, where the system's name servers are
//! 127.0.0.2 and 127.0.0.3.

use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::Message;
use hickory_proto::rr::RecordType;
use peerchannel_resolver::{
    CompositeResolver, DnsResolver, Found, Resolver, ServiceAddress, ServiceResolver, StaticResolver,
};
use peerchannel_security::Identity;

use super::{MESH, at};

const DNSMASQ: &str = "/usr/sbin/dnsmasq";

/// Name of the environment variable that marks the test process that was re-executed inside the network and
/// mount namespaces.
const INSIDE: &str = "PEERCHANNEL_DNS_TEST_INSIDE";

/// A shell script that sets up the test's network and mount namespaces, and then executes its arguments as a
/// command.
const SETUP: &str = r#"set -e
replace() { file=$(mktemp); printf "$2" > "$file"; mount --bind "$file" "$1"; rm "$file"; }
ip link set lo up
[ ! -d /var/run/nscd ] || mount -t tmpfs none /var/run/nscd
replace /etc/resolv.conf 'nameserver 127.0.0.2\nnameserver 127.0.0.3\nsearch .\n'
replace /etc/nsswitch.conf 'hosts: dns\n'
exec "$@""#;

const PRIVATE: &[&str] =
    &["--srv-host=_peerchannel._udp.mesh.test,one.mesh.test,4000", "--host-record=one.mesh.test,127.0.0.11"];

/// Reports the current test as skipped, on stdout and to `cargo xtask test`.
fn skip(reason: &str) {
    let line = format!("{}: {reason}\n", std::thread::current().name().unwrap());
    print!("SKIPPED {line}");
    let Some(file) = std::env::var_os("PEERCHANNEL_SKIPS") else { return };
    let mut file = std::fs::OpenOptions::new().append(true).create(true).open(file).unwrap();
    std::io::Write::write_all(&mut file, line.as_bytes()).unwrap();
}

/// Re-executes the calling test inside the namespaces, and runs `test` there.
fn isolate(test: impl Future<Output = ()>) {
    if std::env::var_os(INSIDE).is_some() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(test);
        // Does not wait for the system's lookups that are still unanswered.
        return runtime.shutdown_background();
    }
    let isolated = |user_options: &[&str]| {
        let mut command = Command::new("unshare");
        command.args(user_options).args(["--net", "--mount", "sh", "-c", SETUP, "sh"]).env(INSIDE, "1");
        command
    };
    let works = |user_options: &&[&str]| {
        isolated(user_options).args([DNSMASQ, "--version"]).output().is_ok_and(|probe| probe.status.success())
    };
    // In a user namespace, root could not reach a checkout in another user's private home folder.
    let Some(user_options) = [&[][..], &["--map-root-user"]].into_iter().find(works) else {
        return skip("needs dnsmasq, and network and mount namespaces");
    };
    let test = std::thread::current().name().unwrap().to_owned();
    let output = isolated(user_options)
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", "--include-ignored", &test])
        .output()
        .unwrap();
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && out.contains("1 passed"), "{out}{err}");
}

/// A dnsmasq behind a proxy at port 53.
struct Server(Child);

impl Server {
    /// Starts the system's name server number `index`. `delay` maps a query type to its delay in
    /// milliseconds, or to `None` to drop the query.
    fn start(index: u8, records: &[&str], delay: fn(RecordType) -> Option<u64>) -> Self {
        let upstream = at(1, 5300 + u16::from(index));
        let server = Command::new(DNSMASQ)
            .args(["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/"])
            .args(["--bind-interfaces", "--listen-address=127.0.0.1", &format!("--port={}", upstream.port())])
            .args(records)
            .spawn()
            .map(Self)
            .unwrap();
        let is_listening = (0..1000).any(|_| {
            std::thread::sleep(Duration::from_millis(20));
            TcpStream::connect(upstream).is_ok()
        });
        assert!(is_listening, "dnsmasq did not start");
        let socket = UdpSocket::bind(at(2 + index, 53)).unwrap();
        // Ends with the process, which runs one test.
        std::thread::spawn(move || proxy(&Arc::new(socket), upstream, delay));
        server
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn proxy(socket: &Arc<UdpSocket>, upstream: SocketAddr, delay: fn(RecordType) -> Option<u64>) {
    let mut packet = [0; 2048];
    while let Ok((length, client)) = socket.recv_from(&mut packet) {
        let query = Message::from_vec(&packet[..length]).unwrap();
        let Some(delay_ms) = delay(query.queries[0].query_type()) else { continue };
        let socket = socket.clone();
        std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(delay_ms));
            let forward = UdpSocket::bind(at(1, 0)).unwrap();
            forward.send_to(&packet[..length], upstream).unwrap();
            let length = forward.recv(&mut packet).unwrap();
            socket.send_to(&packet[..length], client).unwrap();
        });
    }
}

/// Wraps `resolver` in a composite resolver, so that its calls have the same timeout as in a real node.
fn limited(resolver: impl Resolver + 'static) -> CompositeResolver {
    CompositeResolver::new([Arc::new(resolver) as Arc<dyn Resolver>])
}

fn dns(name: &str) -> CompositeResolver {
    limited(DnsResolver::new(name.parse().unwrap()))
}

fn fixed(host: &str) -> CompositeResolver {
    limited(StaticResolver::new([host.parse().unwrap()]))
}

/// Asserts that `resolver` finds the address listed under the test's private DNS name, in at most `lookups`
/// resolve calls.
async fn check(resolver: CompositeResolver, lookups: usize) {
    let mut found = resolver.resolve(MESH, 16).await;
    for _ in 1..lookups {
        if found.is_err() {
            found = resolver.resolve(MESH, 16).await;
        }
    }
    assert_eq!(found, Ok(vec![Found::at(at(11, 4000))]), "{}", resolver.describe());
}

#[test]
#[ignore = "needs dnsmasq"]
fn private_name_is_resolved_even_if_a_faster_name_server_does_not_know_it() {
    isolate(async {
        let _servers = [Server::start(0, PRIVATE, |_| Some(200)), Server::start(1, &[], |_| Some(0))];
        check(dns("mesh.test"), 1).await;
        check(dns("one.mesh.test:4000"), 1).await;
        check(fixed("one.mesh.test:4000"), 1).await;
        let error = dns("other.test").resolve(MESH, 16).await.unwrap_err().to_string();
        assert!(error.contains("has no SRV and no TXT records"), "{error}");
    });
}

#[test]
#[ignore = "needs dnsmasq"]
fn name_that_only_the_second_server_knows_is_found() {
    isolate(async {
        let _servers = [Server::start(0, &[], |_| Some(0)), Server::start(1, PRIVATE, |_| Some(200))];
        check(dns("mesh.test"), 1).await;
    });
}

#[test]
#[ignore = "needs dnsmasq"]
fn first_configured_name_server_takes_precedence_when_answers_differ() {
    isolate(async {
        let public = ["--host-record=one.mesh.test,127.0.0.99"];
        let _servers = [Server::start(0, PRIVATE, |_| Some(200)), Server::start(1, &public, |_| Some(0))];
        check(dns("one.mesh.test:4000"), 1).await;
    });
}

#[test]
#[ignore = "needs dnsmasq"]
fn names_resolve_through_a_slow_name_server() {
    isolate(async {
        let _server = Server::start(0, PRIVATE, |_| Some(1800));
        tokio::join!(
            check(dns("mesh.test"), 2),
            check(dns("one.mesh.test:4000@127.0.0.2"), 1),
            check(fixed("one.mesh.test:4000"), 1),
        );
    });
}

#[test]
#[ignore = "needs dnsmasq"]
fn answer_arriving_after_timeout_is_used_by_next_lookup() {
    isolate(async {
        let _server = Server::start(0, PRIVATE, |_| Some(3300));
        check(dns("mesh.test"), 2).await;
    });
}

#[test]
#[ignore = "needs dnsmasq"]
fn resolver_uses_the_second_name_server_if_the_first_does_not_answer() {
    isolate(async {
        let _servers = [Server::start(0, &[], |_| None), Server::start(1, PRIVATE, |_| Some(0))];
        check(dns("mesh.test"), 1).await;
    });
}

#[test]
#[ignore = "needs dnsmasq"]
fn static_resolver_finds_a_host_despite_a_silent_first_name_server() {
    isolate(async {
        let _servers = [Server::start(0, &[], |_| None), Server::start(1, PRIVATE, |_| Some(200))];
        check(fixed("one.mesh.test:4000"), 2).await;
    });
}

#[test]
#[ignore = "needs dnsmasq"]
fn unanswered_queries_do_not_hide_answered_ones() {
    isolate(async {
        let delay = |kind| matches!(kind, RecordType::SRV | RecordType::A).then_some(0);
        let _servers = [Server::start(0, PRIVATE, delay), Server::start(1, &[], |_| None)];
        check(dns("mesh.test"), 1).await;
    });
}

#[test]
#[ignore = "needs dnsmasq"]
fn directory_is_dialed_by_ip_while_its_name_lookup_hangs() {
    isolate(async {
        let _server = Server::start(0, &[], |_| None);
        let directory = tokio::net::UdpSocket::bind(at(1, 4000)).await.unwrap();
        let addresses = ["one.mesh.test:4000", "127.0.0.1:4000"]
            .map(|host| ServiceAddress { host: host.parse().unwrap(), proof: None });
        let resolver = ServiceResolver::new(Identity::generate(), addresses);
        tokio::select! {
            biased;
            result = resolver.resolve(MESH, 16) => panic!("the address was not dialed: {result:?}"),
            dialed = directory.peek_sender() => dialed.unwrap(),
        };
    });
}
