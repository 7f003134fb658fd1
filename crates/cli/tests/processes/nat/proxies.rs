//! Tests of nodes behind forward proxies, against tinyproxy and microsocks, with curl as the reference for
//! the environment variables.

use std::net::TcpListener;
use std::process::Command;
use std::thread;

use peerchannel_netlab::{Access, Host, Lab};

use super::daemon::{Daemon, lab_with, with_hosts};
use super::{DOCTOR_LIMIT, exchange_direct, node, service};
use crate::common::{ONLINE, Place, Proc, run};

const PEERCHANNEL: &str = env!("CARGO_BIN_EXE_peerchannel");

/// A directory, and an office that reaches the Internet only through the proxies on its router: HTTP on port
/// 3128 and SOCKS5 on port 1080. Only the proxies can resolve `directory.test`.
struct Office {
    _running: (Proc, [Daemon; 2]),
    place: Place,
    desk: Host,
    public: Host,
    /// The directory's URI, with its IP address.
    uri: String,
}

impl Office {
    fn new(lab: &mut Lab) -> Self {
        let (place, public, desk) = (Place::open(), lab.public().unwrap(), lab.host(Access::Home).unwrap());
        let (directory, uri) = service(&public, "--relay-listen 0.0.0.0:443");
        let router = desk.router().unwrap();
        router.nft("insert rule ip lab through drop").unwrap();
        let config = place.secret("tinyproxy.conf", "Port 3128\nBasicAuth ann secret\nConnectPort 443\n");
        let hosts = format!("{} directory.test\n{} closed.test", public.ip, router.ip);
        let proxies = [
            (format!("tinyproxy -d -c {}", config.display()), 3128),
            ("microsocks -p 1080 -u ann -P secret".to_owned(), 1080),
        ]
        .map(|(line, port)| Daemon::start(router, with_hosts(router, &place, &hosts, &line), port));
        Self { _running: (directory, proxies), place, desk, public, uri }
    }

    /// Replaces `PROXY` with the router's address in the office.
    fn expand(&self, text: &str) -> String {
        let [a, b, c, _] = self.desk.ip.octets();
        text.replace("PROXY:", &format!("{a}.{b}.{c}.1:"))
    }

    /// Builds a command that uses the proxy `url`, and knows the directory as `host` or else by address.
    fn command(&self, args: &str, url: &str, host: Option<&str>) -> Command {
        let uri = host.map_or(self.uri.clone(), |host| self.uri.replace(&self.public.ip.to_string(), host));
        let line = format!("{PEERCHANNEL} {args} m --open --resolver {uri}");
        let mut command = with_hosts(&self.desk, &self.place, "", &line);
        command.env("HTTPS_PROXY", self.expand(url));
        command
    }
}

#[test]
fn node_joins_through_http_and_socks5_proxies() {
    let Some(mut lab) = lab_with(&["tinyproxy", "microsocks"]) else { return };
    let office = Office::new(&mut lab);
    let bob = node(&lab.public().unwrap(), &office.uri);
    for (url, host) in [
        ("http://ann:secret@PROXY:3128", Some("directory.test")),
        ("socks5://ann:secret@PROXY:1080", None),
        ("socks5h://ann:s%65cret@PROXY:1080", Some("directory.test")),
    ] {
        exchange_direct(&mut Proc::start(url, office.command("node", url, host)), &bob);
    }
}

#[test]
fn resolver_failure_names_the_proxy_and_its_answer() {
    let Some(mut lab) = lab_with(&["tinyproxy", "microsocks"]) else { return };
    let office = Office::new(&mut lab);
    let _silent = office.desk.router().unwrap().enter(|| Ok(TcpListener::bind("0.0.0.0:8")?)).unwrap();
    let (named, closed) = (Some("directory.test"), Some("closed.test"));
    let nodes = [
        (
            "PROXY:3128",
            named,
            "http://PROXY:3128 in HTTPS_PROXY answered \"407 Proxy Authentication Required\"",
        ),
        ("http://ann:secret2@PROXY:3128", None, "check the user and password"),
        ("http://ann:secret@PROXY:3128", closed, "Unable to connect\" (port 443) and answered \"403 "),
        ("http://ann:secret@PROXY:9", None, "http://PROXY:9 in HTTPS_PROXY cannot be reached"),
        ("http://ann:secret@PROXY:8", None, "http://PROXY:8 in HTTPS_PROXY did not answer"),
        ("http://ann:secret@PROXY:1080", None, "does not speak HTTP"),
        (
            "socks5://ann:secret2@PROXY:1080",
            None,
            "socks5://PROXY:1080 in HTTPS_PROXY answered \"authentication",
        ),
        ("socks5://PROXY:1080", None, "check the user and password"),
        ("socks5://ann:secret@PROXY:1080", named, "use socks5h://"),
        ("socks5h://ann:secret@PROXY:1080", closed, "answered \"connection refused\""),
        ("ftp://ann:secret@PROXY:21", None, "ftp://PROXY:21 in HTTPS_PROXY has an unsupported scheme"),
        ("http://ann:secret", named, "the proxy URL in HTTPS_PROXY has an invalid port"),
    ]
    .map(|(url, host, expected)| {
        (Proc::start(url, office.command("node", url, host)), office.expand(expected))
    });
    for (node, expected) in nodes {
        let failed = node.wait_from(0, "resolver_failed", ONLINE, |event| {
            event["detail"].as_str().unwrap().contains("the proxy")
        });
        let detail = failed.event["detail"].as_str().unwrap();
        assert!(detail.contains(&expected) && !detail.contains("secret"), "{expected}: {detail}");
    }
}

#[test]
fn commands_name_a_refusing_proxy_instead_of_udp_or_dns() {
    let Some(mut lab) = lab_with(&["tinyproxy", "microsocks"]) else { return };
    let office = Office::new(&mut lab);
    let named = Some("directory.test");
    thread::scope(|scope| {
        for (args, host) in [("doctor", None), ("doctor", named), ("members", named), ("status", named)] {
            let command = office.command(&format!("{args} --timeout 8s"), "PROXY:3128", host);
            scope.spawn(move || {
                let ran = run(command, "", DOCTOR_LIMIT);
                let said = ran.stdout + &ran.stderr;
                assert!(said.contains("in HTTPS_PROXY answered \"407 "), "{args}: {said}");
                for advice in ["DNS", "allow UDP", "UDP to", "same credential"] {
                    assert!(!said.contains(advice), "{args}: {said}");
                }
                // This machine's failed lookup may only follow the proxy's answer.
                for (before, _) in said.lines().filter_map(|line| line.split_once("does not resolve")) {
                    assert!(before.contains("answered \"407 "), "{args}: {said}");
                }
            });
        }
    });
}

#[test]
fn mistyped_name_is_reported_after_the_answer_of_the_proxy() {
    let Some(mut lab) = lab_with(&["tinyproxy", "microsocks"]) else { return };
    let office = Office::new(&mut lab);
    let url = "http://ann:secret@PROXY:3128";
    let names_both = |text: &str| {
        let after_answer = text.split_once("in HTTPS_PROXY answered").unwrap_or_default().1;
        assert!(after_answer.contains("does not resolve"), "{text}");
    };
    let node = Proc::start("node", office.command("node", url, Some("typo.test")));
    names_both(node.wait("resolver_failed", ONLINE).event["detail"].as_str().unwrap());

    let doctor = |uri: &str| {
        let line = format!("{PEERCHANNEL} doctor --resolver {uri}");
        let mut command = with_hosts(&office.desk, &office.place, "", &line);
        command.env("HTTPS_PROXY", office.expand(url));
        run(command, "", DOCTOR_LIMIT)
    };
    let with_key = |host| office.uri.replace(&office.public.ip.to_string(), host);
    doctor(&with_key("directory.test")).expect(0, &[]);
    for uri in [with_key("typo.test").as_str(), "service:typo.test:4400"] {
        let ran = doctor(uri);
        ran.expect(1, &["1 check failed"]);
        names_both(&ran.stdout);
    }
}

#[test]
fn node_that_needs_no_proxy_joins_despite_unusable_variables() {
    let Some(mut lab) = lab_with(&[]) else { return };
    let (place, public) = (Place::open(), lab.public().unwrap());
    let (_directory, uri) = service(&public, "--relay-listen 0.0.0.0:443");
    let [with_udp, without_udp] = [Access::Home, Access::Tcp443].map(|access| lab.host(access).unwrap());
    let bob = node(&lab.public().unwrap(), &uri);
    let hosts = format!("{} directory.test", public.ip);
    let uri = uri.replace(&public.ip.to_string(), "directory.test");
    for (host, variables) in [
        (&with_udp, "HTTPS_PROXY=http://[proxy"),
        (&with_udp, "HTTPS_PROXY=https://proxy.test"),
        (&with_udp, "HTTPS_PROXY=proxy.test:1"),
        (&without_udp, "HTTPS_PROXY=http://[proxy"),
        (&without_udp, "HTTPS_PROXY=proxy.test:1 NO_PROXY=other,*"),
    ] {
        let command = |args: &str| {
            with_hosts(
                host,
                &place,
                &hosts,
                &format!("env {variables} {PEERCHANNEL} {args} --resolver {uri}"),
            )
        };
        exchange_direct(&mut Proc::start(variables, command("node m --open")), &bob);
        run(command("doctor"), "", DOCTOR_LIMIT).expect(0, &[]);
    }
}

#[test]
fn failed_dial_through_a_relay_names_the_proxy() {
    let Some(mut lab) = lab_with(&["tinyproxy", "microsocks"]) else { return };
    let office = Office::new(&mut lab);
    let home = lab.host(Access::Home).unwrap();
    let _bob = node(&home, &office.uri);
    let ticket =
        run(super::on(&home, &format!("invite m --open --resolver {}", office.uri)), "", ONLINE).stdout;
    let mut command = super::on(&office.desk, &format!("node {ticket} --open"));
    command.env("HTTPS_PROXY", office.expand("PROXY:3128"));
    Proc::start("ann", command).wait_from(0, "unreachable", ONLINE, |event| {
        event["detail"].as_str().unwrap().contains("nor through its relay: the proxy http://")
    });
}

#[test]
fn proxy_variables_select_the_same_proxy_as_in_curl_except_where_documented() {
    const UPPER: &str = "upper";
    const LOWER: &str = "lower";
    const DIRECT: &str = "direct";
    let Some(mut lab) = lab_with(&["curl"]) else { return };
    let (place, alone) = (Place::open(), lab.unplugged().unwrap());
    for (host, variables, ours, curls) in [
        ("192.0.2.7", "HTTPS_PROXY=upper:1", UPPER, UPPER),
        ("192.0.2.7", "HTTPS_PROXY= https_proxy=lower:1", LOWER, LOWER),
        ("192.0.2.7", "HTTPS_PROXY=upper:1 https_proxy=", UPPER, UPPER),
        ("192.0.2.7", "HTTPS_PROXY= ALL_PROXY=socks5h://upper:1", UPPER, UPPER),
        ("192.0.2.7", "all_proxy=lower:1 HTTPS_PROXY=upper:1", UPPER, UPPER),
        ("192.0.2.7", "HTTPS_PROXY= http_proxy=lower:1", DIRECT, DIRECT),
        ("192.0.2.7", "HTTPS_PROXY=upper:1 NO_PROXY=*", DIRECT, DIRECT),
        ("192.0.2.7", "HTTPS_PROXY=upper:1 NO_PROXY=* no_proxy=", DIRECT, DIRECT),
        ("192.0.2.7", "HTTPS_PROXY=upper:1 NO_PROXY=other,192.0.2.0/24", DIRECT, DIRECT),
        ("192.0.2.7", "HTTPS_PROXY=upper:1 NO_PROXY=other,*", UPPER, UPPER),
        ("a.b.test", "HTTPS_PROXY=upper:1 NO_PROXY=.B.test", DIRECT, DIRECT),
        ("ab.test", "HTTPS_PROXY=upper:1 NO_PROXY=b.test", UPPER, UPPER),
        // Unlike in curl, upper case takes precedence, and `*` within a list covers names.
        ("192.0.2.7", "HTTPS_PROXY=upper:1 https_proxy=lower:1", UPPER, LOWER),
        ("192.0.2.7", "ALL_PROXY=upper:1 all_proxy=lower:1", UPPER, LOWER),
        ("192.0.2.7", "HTTPS_PROXY=upper:1 NO_PROXY=* no_proxy=other", DIRECT, UPPER),
        ("a.b.test", "HTTPS_PROXY=upper:1 NO_PROXY=other,*", DIRECT, UPPER),
    ] {
        // Each program names the proxy if it has one, and otherwise only the host. `evidence` shows that it ran.
        let check = |line: String, evidence: &str, expected: &str| {
            let ran = run(with_hosts(&alone, &place, "", &format!("env {variables} {line}")), "", ONLINE);
            let said = ran.stdout + &ran.stderr;
            let direct = said.contains(host).then_some(DIRECT);
            let chosen = [UPPER, LOWER].into_iter().find(|proxy| said.contains(proxy)).or(direct);
            assert!(said.contains(evidence) && chosen == Some(expected), "{variables} {line}: {said}");
        };
        check(format!("curl -q -sS https://{host}:4400"), "curl: (", curls);
        check(format!("{PEERCHANNEL} doctor --resolver service:{host}:4400"), "not checked", ours);
    }
}
