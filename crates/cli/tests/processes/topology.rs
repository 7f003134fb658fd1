//! End-to-end tests of the `topology` and `dashboard` commands. Separate browser tests cover the web page
//! itself.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use crate::common::{Place, Proc, Ran, complete, eventually, peerchannel, run, skip};

const SOON: Duration = Duration::from_secs(10);

const MARKUP: &str = r#"<b>"]; x [\N &lt; \"#;

fn command(place: &Place, name: &str, seed: &Proc, more: &[&str]) -> Command {
    let mut command = peerchannel([name, "m", "--listen", "127.0.0.1:0"]);
    command.arg(place.credential()).arg(format!("--resolver=static:{}", seed.addr())).args(more);
    command
}

fn topology(place: &Place, seed: &Proc, more: &[&str]) -> Ran {
    let ran = run(command(place, "topology", seed, more), "", SOON);
    ran.expect(0, &[]);
    ran
}

pub(crate) fn member<'a>(topology: &'a Value, name: &str) -> &'a Value {
    let found = topology["members"].as_array().unwrap().iter().find(|member| member["name"] == name);
    found.unwrap_or_else(|| panic!("no {name} in {topology}"))
}

#[test]
fn topology_prints_members_and_links_in_each_format() {
    let place = Place::open();
    let ann = place.node("ann", &[]);
    let seed = ann.addr();
    let mut nodes =
        [ann, place.node(MARKUP, &[&seed]), place.node_with("private", &[&seed], &["--no-diagnostics"])];
    complete(&mut nodes);

    let json: Value = serde_json::from_str(&topology(&place, &nodes[0], &["--json"]).stdout).unwrap();
    assert_eq!(member(&json, "topology")["node"], json["observer"]);
    assert_eq!(member(&json, MARKUP)["diagnostics"]["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(member(&json, "private")["data"], "disabled");
    assert_eq!(json["partitions"], 1);
    let mut ends = [nodes[1].id(), nodes[2].id()];
    ends.sort();
    let links = json["links"].as_array().unwrap();
    let link = links.iter().find(|link| link["a"] == ends[0] && link["b"] == ends[1]).unwrap();
    assert!(link["path"] == "direct" && link["rtt_ms"].is_f64(), "{link}");

    let text = topology(&place, &nodes[0], &[]).stdout;
    assert!(
        text.contains("private (no data: diagnostics are off)") && text.contains("ms  direct   ann"),
        "{text}"
    );

    let dot = topology(&place, &nodes[0], &["--dot"]).stdout;
    if Command::new("dot").arg("-V").output().is_err() {
        return skip("topology_prints_members_and_links_in_each_format", "Graphviz is not installed");
    }
    let mut graphviz = Command::new("dot");
    graphviz.arg("-Tsvg");
    let svg = run(graphviz, &dot, SOON);
    svg.expect(0, &[]);
    assert_eq!(svg.stdout.matches(r#"class="node""#).count(), 4, "{dot}");
    assert!(svg.stdout.contains(r">&lt;b&gt;&quot;]; x [\N &amp;lt; \</text>"), "{}", svg.stdout);
}

#[test]
fn dashboard_url_serves_topology() {
    let place = Place::open();
    let ann = place.node("ann", &[]);
    let mut dashboard = Proc::start_unread("dashboard", command(&place, "dashboard", &ann, &[]));
    let url = BufReader::new(dashboard.take_stdout()).lines().next().unwrap().unwrap();
    let (host, path) = url.strip_prefix("http://").unwrap().split_once('/').unwrap();
    eventually("ann's report", SOON, || {
        let (mut stream, mut response) = (TcpStream::connect(host).unwrap(), String::new());
        write!(stream, "GET /{path}api/topology HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n")
            .unwrap();
        stream.read_to_string(&mut response).unwrap();
        response.matches(r#""data":"ok""#).count() == 2
    });
    #[cfg(unix)]
    {
        dashboard.terminate();
        assert!(dashboard.wait_end(SOON).0.success(), "{}", dashboard.stderr());
    }
}

#[test]
fn demo_fails_if_its_port_is_busy_or_it_has_too_many_nodes() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    run(peerchannel(["demo", "--dashboard", "--port", &port]), "", SOON).expect(1, &[&port, "--port"]);
    run(peerchannel(["demo", "--nodes", "33"]), "", SOON).expect(2, &["2 to 32 without --dashboard"]);
}
