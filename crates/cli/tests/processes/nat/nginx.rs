//! Tests of the directory and the dashboard behind nginx, with the configuration of docs/operate/deployment.md.

use std::io::{BufRead as _, BufReader};

use peerchannel_netlab::{Access, Host};

use super::daemon::{Daemon, lab_with, with_hosts};
use super::{exchange_direct, node, on, service};
use crate::common::{ONLINE, PASSWORD, Place, Proc, eventually, run};

/// Starts nginx with the documented `server` block. Both of its sides are limited to TLS 1.2, which is the
/// default before nginx 1.23.4.
fn nginx(host: &Host, place: &Place) -> Daemon {
    let page = include_str!("../../../../../docs/operate/deployment.md");
    let server = page.split_once("```nginx").unwrap().1.split_once("```").unwrap().0;
    let made = rcgen::generate_simple_self_signed(["ops.example.org".to_owned()]).unwrap();
    place.secret("tls.crt", &made.cert.pem());
    place.secret("tls.key", &made.signing_key.serialize_pem());
    let folder = place.path("").display().to_string();
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path {folder};"));
    let config = format!(
        "daemon off; master_process off; pid {folder}/pid; error_log stderr; events {{}}
         http {{ access_log off; ssl_protocols TLSv1.2; proxy_ssl_protocols TLSv1.2; {} {} }}",
        temporary.concat(),
        server.replace("/etc/nginx/ops", &folder),
    );
    let mut command = host.command("nginx");
    command.arg("-c").arg(place.secret("nginx.conf", &config));
    Daemon::start(host, command, 443)
}

/// Connects a node through nginx to a member, and checks that the directory counts it in `metric`. `expected`
/// gets the node's router, and returns the address that the member must see and would throttle.
fn check_relay(options: &str, expected: impl Fn(&Host) -> String, metric: &str) {
    let Some(mut lab) = lab_with(&["nginx"]) else { return };
    let (place, public, desk) = (Place::open(), lab.public().unwrap(), lab.host(Access::Tcp443).unwrap());
    let (directory, uri) =
        service(&public, &format!("--relay-listen 127.0.0.1:4443 --report 100ms {options}"));
    let _nginx = nginx(&public, &place);
    let bob = node(&lab.host(Access::Home).unwrap(), &uri);
    exchange_direct(&mut node(&desk, &uri), &bob);
    let seen = bob.wait("neighbor_up", ONLINE).event;
    assert_eq!(seen["addr"].as_str().unwrap().split_once(':').unwrap().0, expected(desk.router().unwrap()));
    directory.wait_from(0, "metrics", ONLINE, |event| event[metric].as_u64() > Some(0));
}

#[test]
fn node_behind_a_trusted_proxy_has_its_own_address() {
    check_relay("--trusted-proxy 127.0.0.1", |router| router.ip.to_string(), "websockets_forwarded");
}

#[test]
fn node_behind_an_untrusted_proxy_has_the_proxy_address() {
    check_relay("", |_| "127.0.0.1".to_owned(), "websockets_forwarded_ignored");
}

/// Starts a dashboard, and returns it with the URL that it prints.
fn dashboard(host: &Host, options: &str) -> (Proc, String) {
    let command = on(host, &format!("dashboard m --open --resolver none {options}"));
    let mut dashboard = Proc::start_unread("dashboard", command);
    let url = BufReader::new(dashboard.take_stdout()).lines().next().unwrap().unwrap();
    (dashboard, url)
}

#[test]
fn dashboard_serves_page_actions_and_updates_through_nginx() {
    let Some(mut lab) = lab_with(&["nginx", "curl"]) else { return };
    let (place, public, desk) = (Place::open(), lab.public().unwrap(), lab.public().unwrap());
    let (dashboard, url) = dashboard(&public, "--port 8080 --public-url https://ops.example.org/mesh");
    let _nginx = nginx(&public, &place);
    let curl = |args: String| {
        let line = format!("curl -q -sSN --max-time 60 --cacert {} {args}", place.path("tls.crt").display());
        with_hosts(&desk, &place, &format!("{} ops.example.org", public.ip), &line)
    };
    let get = |args: String| run(curl(args), "", ONLINE).stdout;
    assert!(get(format!("-L {}", url.trim_end_matches('/'))).contains("main.js"));
    let dismiss = |origin: &str| {
        get(format!(
            r#"-H Origin:{origin} -H Content-Type:application/json -d {{"archive":"a"}} {url}api/archives/dismiss"#
        ))
    };
    assert_eq!(dismiss("https://ops.example.org"), "{}");
    assert!(dismiss("http://ops.example.org").contains("--public-url"));

    let mut updates = Proc::start_unread("curl", curl(format!("{url}api/updates")));
    let mut stream = BufReader::new(updates.take_stdout());
    for _ in 0..2 {
        let mut update = String::new();
        while !update.ends_with("\n\n") {
            assert!(stream.read_line(&mut update).unwrap() > 0, "the stream ended: {update}");
        }
        assert!(update.starts_with(r#"data: {"time":"#), "{update}");
    }
    assert!(!dashboard.stderr().contains("plain HTTP"), "{}", dashboard.stderr());
}

#[test]
fn dashboard_is_reachable_from_other_hosts_only_on_request() {
    let Some(mut lab) = lab_with(&["curl"]) else { return };
    let (place, container, outside) = (Place::open(), lab.public().unwrap(), lab.public().unwrap());
    let hosts = format!("{} ops.example.org", container.ip);
    let get = |from: &Host, url: &str| {
        run(with_hosts(from, &place, &hosts, &format!("curl -q -s {url}")), "", ONLINE).stdout
    };
    let address = container.ip.to_string();

    let (_closed, url) = dashboard(&container, "");
    assert!(get(&container, &url).contains("main.js"));
    assert_eq!(get(&outside, &url.replace("127.0.0.1", &address)), "");

    let (open, url) = dashboard(&container, "--http-listen 0.0.0.0:8080");
    open.wait_stderr("warning: the dashboard uses plain HTTP", ONLINE);
    assert!(get(&container, &url).contains("main.js"));
    assert!(get(&outside, &url.replace("127.0.0.1", &address)).contains("main.js"));
    assert!(get(&outside, &url.replace("127.0.0.1", "ops.example.org")).contains("--public-url"));
    assert!(get(&outside, &format!("http://{address}:8080/")).contains("the token is missing"));
}

mod full {
    use super::*;

    #[test]
    fn wrong_passwords_behind_a_trusted_proxy_throttle_only_their_own_network() {
        /// An address outside the lab's only public /24, which is the unit of throttling.
        const ELSEWHERE: &str = "198.51.100.7";
        let Some(mut lab) = lab_with(&["nginx"]) else { return };
        let (place, public) = (Place::open(), lab.public().unwrap());
        let [guessers_desk, anns_desk] = [(); 2].map(|()| lab.host(Access::Tcp443).unwrap());
        let router = guessers_desk.router().unwrap();
        router.nft(&format!("insert rule ip lab post oifname e0 snat to {ELSEWHERE}")).unwrap();
        public.ip(&format!("route add {ELSEWHERE} via {}", router.ip)).unwrap();
        let (_directory, uri) = service(&public, "--relay-listen 127.0.0.1:4443 --trusted-proxy 127.0.0.1");
        let _nginx = nginx(&public, &place);
        let start = |label: &str, host: &Host, password: &str| {
            let file = place.secret(label, password);
            let args = format!("node m --password-file {} --resolver {uri}", file.display());
            Proc::start(label, on(host, &args))
        };
        let home = lab.host(Access::Home).unwrap();
        let bob = start("bob", &home, PASSWORD);
        bob.addr();
        // Counts the dials of `node` that Bob refused.
        let at_bob = format!("{}:", home.router().unwrap().ip);
        let refusals = |node: &Proc, reason: &str| {
            let mut events = node.all("refused");
            events.retain(|event| event["addr"].as_str().is_some_and(|addr| addr.starts_with(&at_bob)));
            events.iter().filter(|event| event["reason"] == reason && event["inbound"] != true).count()
        };

        // The first 16 failures are free, and the 19th blocks the network for 4 s. The remaining guessers
        // then take each attempt that the throttle allows. With equal passwords they would form a mesh of
        // their own, and stop trying.
        let guessers: Vec<_> = (0..22)
            .map(|n| start(&format!("guesser{n}"), &guessers_desk, &format!("{PASSWORD} {n}")))
            .collect();
        let total = |reason| guessers.iter().map(|guesser| refusals(guesser, reason)).sum::<usize>();
        eventually("the guessers are throttled", ONLINE, || {
            total("bad_credential") >= 19 && total("busy") > 0
        });

        let mut ann = start("ann", &anns_desk, PASSWORD);
        exchange_direct(&mut ann, &bob);
        assert_eq!(refusals(&ann, "busy"), 0, "{:?}", ann.all("refused"));
    }
}
