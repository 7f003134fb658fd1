//! End-to-end tests of LAN discovery by nodes that have only a mesh name and a password.
//!
//! The test network consists of namespaces connected by veth pairs, so no traffic reaches the machine's real
//! networks.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::common::cable::Cable;
use crate::common::{Place, skip, timing};

/// Time limit for discovery, which allows for several queries.
const FOUND: Duration = Duration::from_secs(10);

/// Time limit for delivering a direct message, including the setup of a path to the recipient. The limit is
/// no longer than for any other message.
const SENT: Duration = Duration::from_secs(10);

#[test]
fn node_joins_on_a_lan_with_only_the_mesh_name_and_password() {
    let cable = match Cable::new() {
        Ok(cable) => cable,
        Err(why) => return skip("node_joins_on_a_lan_with_only_the_mesh_name_and_password", &why),
    };
    let place = Place::new();
    let mut ann = cable.node(0, "ann", &place, &[]);
    ann.addr();
    let bob = cable.node(1, "bob", &place, &[]);
    let online = bob.wait("online", FOUND);
    timing("found on the LAN", FOUND, online.at - bob.started);
    ann.wait("online", FOUND);
    ann.send(&json!({ "cmd": "publish", "channel": "c", "payload": "over the cable" }));
    bob.wait_from(0, "message", Duration::from_secs(2), |event| event["payload"] == "over the cable");
}

/// An interface keeps its address when it loses its carrier, but no longer carries multicast.
#[test]
fn nodes_on_one_machine_meet_while_its_cable_is_unplugged() {
    let cable = match Cable::new() {
        Ok(cable) => cable,
        Err(why) => return skip("nodes_on_one_machine_meet_while_its_cable_is_unplugged", &why),
    };
    let place = Place::open();
    let ann = cable.node(0, "ann", &place, &[]);
    ann.addr();
    cable.ip(1, &["link", "set", "cable", "down"]);
    // The kernel reports a lost carrier within a second.
    std::thread::sleep(Duration::from_secs(2));
    let bob = cable.node(0, "bob", &place, &[]);
    ann.wait_from(0, "member_up", FOUND, |event| event["node"] == bob.id());
}

/// Both members are behind a kernel NAT without port forwarding, and both can reach a public node.
#[test]
fn direct_message_crosses_two_home_nats() {
    let homes = match Cable::homes() {
        Ok(homes) => homes,
        Err(why) => {
            return skip("direct_message_crosses_two_home_nats", &why);
        }
    };
    let place = Place::open();
    let address = format!("{}:4000", Cable::HUB);
    let resolver = format!("static:{address}");
    let hub = homes.node(2, "hub", &place, &["--listen", &address, "--resolver", &resolver]);
    hub.addr();
    let [mut ann, bob] = [0, 1].map(|home| homes.node(home, "home", &place, &["--resolver", &resolver]));
    ann.wait_from(0, "member_up", FOUND, |event| event["node"] == bob.id());
    let asked = Instant::now();
    ann.send(&json!({ "cmd": "direct", "to": bob.id(), "payload": "from home to home" }));
    let arrived = bob.wait_from(0, "direct", SENT, |event| event["payload"] == "from home to home");
    timing("a private message from home to home", SENT, arrived.at - asked);
    ann.wait("direct_sent", SENT);
}

/// Without a router or configured addresses, each interface has only an IPv6 link-local address. The middle
/// node finds one neighbor on each of its two links.
#[test]
fn link_local_mesh_spans_two_networks() {
    const TEST: &str = "link_local_mesh_spans_two_networks";
    if !std::path::Path::new("/proc/net/if_inet6").exists() {
        return skip(TEST, "no IPv6 here");
    }
    let line = match Cable::line_without_addresses() {
        Ok(line) => line,
        Err(why) => return skip(TEST, &why),
    };
    let place = Place::open();
    let mut nodes = ["ann", "bob", "cleo"].map(|name| {
        let host = ["ann", "bob", "cleo"].iter().position(|known| *known == name).unwrap();
        line.node(host, name, &place, &["--name", name])
    });
    nodes[1].wait_neighbors(2, FOUND);
    timing("two neighbors on two cables without a router", FOUND, nodes[1].started.elapsed());
    nodes[0].send(&json!({ "cmd": "publish", "channel": "c", "payload": "through the middle" }));
    nodes[2]
        .wait_from(0, "message", Duration::from_secs(2), |event| event["payload"] == "through the middle");
    for end in [0, 2] {
        let up = nodes[end].all("neighbor_up");
        assert!(up.iter().all(|event| event["addr"].to_string().contains("fe80::")), "{up:?}");
    }
}

/// Linux lets one socket join a multicast group on only 20 interfaces.
#[test]
fn hosts_with_identical_bridges_meet_over_ipv4_link_local() {
    let cable = match Cable::with_bridges(24) {
        Ok(cable) => cable,
        Err(why) => return skip("hosts_with_identical_bridges_meet_over_ipv4_link_local", &why),
    };
    for (host, address) in ["169.254.7.1/16", "169.254.7.2/16"].into_iter().enumerate() {
        cable.ip(host, &["address", "add", address, "dev", "cable"]);
    }
    assert_hosts_meet(&cable, "0.0.0.0:0");
}

#[test]
fn hosts_on_different_networks_meet_over_ipv6_link_local() {
    const TEST: &str = "hosts_on_different_networks_meet_over_ipv6_link_local";
    if !std::path::Path::new("/proc/net/if_inet6").exists() {
        return skip(TEST, "no IPv6 here");
    }
    let cable = match Cable::with_bridges(2) {
        Ok(cable) => cable,
        Err(why) => return skip(TEST, &why),
    };
    // With the default route, a bridge stands for a Wi-Fi network that the other host is not on.
    (0..2).for_each(|host| cable.ip(host, &["route", "add", "default", "dev", "br-0"]));
    assert_hosts_meet(&cable, "[::]:0");
}

fn assert_hosts_meet(cable: &Cable, listen: &str) {
    let place = Place::open();
    let [mut ann, bob] =
        [(0, "ann"), (1, "bob")].map(|(host, name)| cable.node(host, name, &place, &["--listen", listen]));
    ann.wait_from(0, "member_up", FOUND, |event| event["node"] == bob.id());
    ann.send(&json!({ "cmd": "direct", "to": bob.id(), "payload": "over the cable" }));
    bob.wait_from(0, "direct", SENT, |event| event["payload"] == "over the cable");
}

#[test]
fn lan_nodes_with_same_identity_both_report_conflict() {
    let cable = match Cable::new() {
        Ok(cable) => cable,
        Err(why) => return skip("lan_nodes_with_same_identity_both_report_conflict", &why),
    };
    let place = Place::open();
    let [original, copy] = ["original", "copy"].map(|name| place.path(name).display().to_string());
    let ann = cable.node(0, "original", &place, &["--identity", &original]);
    ann.addr();
    std::fs::copy(&original, &copy).unwrap();
    let clone = cable.node(1, "copy", &place, &["--identity", &copy]);
    ann.wait("identity_conflict", FOUND);
    clone.wait("identity_conflict", FOUND);
}
