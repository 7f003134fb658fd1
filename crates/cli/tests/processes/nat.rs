//! End-to-end tests of nodes behind NATs. They cover tickets, the paths shown by `status`, HTTP proxies,
//! multiple directory instances, and the diagnostics printed by `doctor` and by stalled file transfers.

mod daemon;
mod first_hour;
mod listeners;
mod nginx;
mod proxies;

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use peerchannel_netlab::{Access, Host, Lab};
use serde_json::{Value, json};

use crate::common::postgres::Postgres;
use crate::common::{ONLINE, Place, Proc, command_of, eventually, run, skip};

/// Time limit for the `doctor` command. It waits for a link, for the nodes that a directory lists,
/// and for replies to its network probes.
const DOCTOR_LIMIT: Duration = Duration::from_secs(15);

fn test_name() -> String {
    thread::current().name().unwrap_or("nat").rsplit("::").next().unwrap().to_owned()
}

fn lab() -> Option<Lab> {
    Lab::new().inspect_err(|error| skip(&test_name(), &error.to_string().replace('\n', " "))).ok()
}

/// Builds a command that runs on `host`. `args` is split at spaces.
fn on(host: &Host, args: &str) -> Command {
    let mut command = in_namespace(host);
    command.arg(env!("CARGO_BIN_EXE_peerchannel")).args(args.split_whitespace());
    command
}

/// Builds the start of a command that runs on `host`, without inherited proxy variables.
fn in_namespace(host: &Host) -> Command {
    let mut command = command_of(Path::new("ip"), ["netns", "exec", host.namespace()]);
    for variable in ["HTTPS_PROXY", "ALL_PROXY", "NO_PROXY"] {
        command.env_remove(variable).env_remove(variable.to_lowercase());
    }
    command
}

/// Starts a directory service and returns it with its URI.
fn service(host: &Host, more: &str) -> (Proc, String) {
    let store = if more.contains("--store") { "" } else { "--store memory" };
    let service = Proc::start(
        "service",
        on(host, &format!("resolver serve --json --listen {}:4400 {store} {more}", host.ip)),
    );
    let uri = service.wait("listening", ONLINE).event["resolver"].as_str().unwrap().to_owned();
    (service, uri)
}

fn node(host: &Host, resolver: &str) -> Proc {
    let node = Proc::start("node", on(host, &format!("node m --open --resolver {resolver}")));
    node.addr();
    node
}

fn doctor(host: &Host, resolver: &str) -> String {
    run(on(host, &format!("doctor m --open --timeout 6s --resolver {resolver}")), "", DOCTOR_LIMIT).stdout
}

fn exchange_direct(ann: &mut Proc, bob: &Proc) {
    ann.wait_from(0, "neighbor_up", ONLINE, |event| event["node"] == bob.id());
    ann.send(&json!({ "cmd": "direct", "to": bob.id(), "payload": "hello" }));
    bob.wait_from(0, "direct", ONLINE, |event| event["payload"] == "hello");
}

#[test]
fn ticket_works_behind_nat_after_the_nodes_it_lists_have_left() {
    let Some(mut lab) = lab() else { return };
    let (_service, uri) = service(&lab.public().unwrap(), "");
    let [first, second, third] =
        [Access::Home, Access::Home, Access::Symmetric].map(|access| lab.host(access).unwrap());
    let mut gone = node(&first, &uri);
    let invite = run(on(&first, &format!("invite m --open --resolver {uri}")), "", ONLINE);
    invite.expect(0, &[]);
    let ticket = invite.stdout;
    gone.send(&json!({ "cmd": "leave" }));
    gone.wait_end(ONLINE);
    let ann = node(&first, &uri);

    let place = Place::open();
    let by_file = format!("--ticket-file {}", place.secret("ticket", &ticket).display());
    // Two nodes behind home NATs that dial each other simultaneously need no introduction, so their path is
    // direct.
    for (host, mesh, paths) in
        [(&second, ticket.as_str(), &["punched", "direct"][..]), (&third, &by_file, &["relayed"])]
    {
        let status = Proc::start("status", on(host, &format!("status {mesh} --open --json --watch=100ms")));
        let is_linked =
            |link: &Value| link["node"] == ann.id() && paths.iter().any(|path| link["path"] == *path);
        let seen = status.wait_from(0, "status", ONLINE, |event| {
            event["neighbors"].as_array().unwrap().iter().any(is_linked)
        });
        assert_eq!(seen.event["mesh"], "m");
        assert!(!seen.event["advertised"].to_string().contains("100::"), "{}", seen.event);
    }
}

/// Copies data in both directions between two sockets.
fn splice(one: TcpStream, other: TcpStream) {
    for (mut from, mut to) in [(one.try_clone().unwrap(), other.try_clone().unwrap()), (other, one)] {
        thread::spawn(move || {
            let _ = io::copy(&mut from, &mut to);
            to.shutdown(std::net::Shutdown::Both)
        });
    }
}

/// Starts an HTTP proxy on port 3128 of `host`, for a few connections. Returns a channel of the requests it
/// receives.
fn proxy(host: &Host) -> mpsc::Receiver<String> {
    let listener = host.enter(|| Ok(TcpListener::bind("0.0.0.0:3128")?)).unwrap();
    let (tell, told) = mpsc::channel();
    host.thread(move || {
        for client in listener.incoming().take(32) {
            let mut client = client?;
            let lines =
                BufReader::new(&client).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
            let request = lines.collect::<Vec<_>>().join("\n");
            if let Some(Ok(server)) = request.split(' ').nth(1).map(TcpStream::connect) {
                client.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
                splice(client, server);
            }
            tell.send(request)?;
        }
        Ok(())
    });
    told
}

#[test]
fn node_without_udp_joins_through_an_http_proxy() {
    let Some(mut lab) = lab() else { return };
    let public = lab.public().unwrap();
    let (_service, uri) = service(&public, "--relay-listen 0.0.0.0:443");
    let (home, office) = (lab.host(Access::Home).unwrap(), lab.host(Access::Home).unwrap());
    let router = office.router().unwrap();
    router.nft("insert rule ip lab through drop").unwrap();
    let requests = proxy(router);
    let [a, b, c, _] = office.ip.octets();
    let proxied = |args: &str| {
        let mut command = on(&office, &format!("{args} m --open --resolver {uri}"));
        command.env("HTTPS_PROXY", format!("http://ann:secret@{a}.{b}.{c}.1:3128"));
        command
    };
    let bob = node(&home, &uri);
    let mut ann = Proc::start("ann", proxied("node"));
    exchange_direct(&mut ann, &bob);
    let request =
        requests.try_iter().find(|request| request.starts_with(&format!("CONNECT {}:443 ", public.ip)));
    assert!(request.unwrap().contains("Basic YW5uOnNlY3JldA=="));
    let said = run(proxied("doctor"), "", DOCTOR_LIMIT).stdout;
    assert!(said.contains("is blocked: all traffic is relayed over a WebSocket"), "{said}");
}

#[test]
fn nodes_behind_nats_meet_through_different_directory_instances() {
    const TEST: &str = "nodes_behind_nats_meet_through_different_directory_instances";
    let Some(mut lab) = lab() else { return };
    let postgres = match Postgres::start() {
        Ok(postgres) => postgres,
        Err(why) => return skip(TEST, &why),
    };
    let (place, url) = (Place::open(), postgres.url());
    let database = url.split(['@', '/']).nth(3).unwrap().to_owned();
    let instances = [(); 2].map(|()| {
        let (host, local, database) = (lab.public().unwrap(), database.clone(), database.clone());
        // Forward the database's loopback address from inside the namespace.
        let listener = host.enter(move || Ok(TcpListener::bind(local)?)).unwrap();
        thread::spawn(move || {
            for client in listener.incoming().take(32) {
                splice(client.unwrap(), TcpStream::connect(&database).unwrap());
            }
        });
        service(&host, &format!("--store {url} --identity {}", place.path("key").display()))
    });
    let [mut ann, bob] = instances.each_ref().map(|(_, uri)| node(&lab.host(Access::Home).unwrap(), uri));
    exchange_direct(&mut ann, &bob);
}

#[test]
fn doctor_reports_nat_type_and_small_path_mtu() {
    let Some(mut lab) = lab() else { return };
    let (_service, uri) = service(&lab.public().unwrap(), "");
    let _member = node(&lab.public().unwrap(), &uri);
    let [home, symmetric, narrow] =
        [Access::Home, Access::Symmetric, Access::Home].map(|access| lab.host(access).unwrap());
    narrow.router().unwrap().ip("link set e0 mtu 1100").unwrap();
    for (host, text) in
        [(home, "endpoint-independent NAT"), (symmetric, "symmetric NAT at"), (narrow, "too small for QUIC")]
    {
        let said = doctor(&host, &uri);
        assert!(said.contains(text), "{said}");
    }
}

#[test]
fn doctor_and_file_commands_report_peers_that_are_unreachable_without_a_relay() {
    let Some(mut lab) = lab() else { return };
    let public = lab.public().unwrap();
    let (directory, uri) = service(&public, "--no-relay --report 100ms");
    let [one, other, cut_off] = [Access::Symmetric; 3].map(|access| lab.host(access).unwrap());
    let hub = Proc::start(
        "hub",
        on(&public, &format!("node m --open --no-relay --listen {}:4000 --resolver {uri}", public.ip)),
    );
    hub.addr();
    cut_off.router().unwrap().nft("insert rule ip lab through iifname lan udp dport != 4400 drop").unwrap();
    let _alone = node(&cut_off, &uri);

    let (place, downloads) = (Place::open(), Place::open());
    let (file, folder) = (place.secret("file", "content"), downloads.path(""));
    let start = |host, args: String| {
        let mut process = Proc::start("files", on(host, &format!("{args} --open --resolver {uri}")));
        process.expect_text();
        process
    };
    let receiver = start(&one, format!("receive-files m --dir {}", folder.display()));
    hub.wait("online", ONLINE);
    let sender = start(&other, format!("send-file m {}", file.display()));
    directory.wait_from(0, "metrics", ONLINE, |event| event["registrations"] == 4);
    // Without `--no-relay`, the doctor would become the relay that the others lack.
    let said = doctor(&public, &format!("{uri} --no-relay"));
    assert!(said.contains("1 of 4 registered nodes cannot be reached"), "{said}");
    receiver.wait_stderr("is stalled: ", ONLINE);
    assert!(receiver.stderr().contains("no answer"), "{}", receiver.stderr());
    eventually("the sender says why", ONLINE, || sender.stderr().contains("has no connection to this node"));
}
