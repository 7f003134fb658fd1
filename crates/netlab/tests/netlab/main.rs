//! Tests that run a few of the network lab's scenarios. `cargo xtask netlab` runs all scenarios and checks
//! their timing.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, clippy::unwrap_in_result, clippy::panic, reason = "helpers of tests")]

mod gateway;
mod upnp;

use std::io::Write as _;
use std::time::Duration;

use peerchannel::Path;
use peerchannel_netlab::port_mapping::{self, Protocol};
use peerchannel_netlab::{Access, Lab, meshes, pairs};

/// Returns whether the lab works on this machine. If not, reports the test as skipped.
fn has_lab() -> bool {
    Lab::new().inspect_err(|error| skip(&error.to_string())).is_ok()
}

fn skip(reason: &str) {
    let line =
        format!("{}: {}\n", std::thread::current().name().unwrap_or("netlab"), reason.replace('\n', " "));
    eprint!("SKIPPED {line}");
    if let Some(file) = std::env::var_os("PEERCHANNEL_SKIPS") {
        let mut file = std::fs::OpenOptions::new().append(true).create(true).open(file).unwrap();
        file.write_all(line.as_bytes()).unwrap();
    }
}

fn check_pair(pair: [Access; 2], is_relayed: bool) {
    if has_lab() {
        assert_eq!(matches!(pairs::run(pair).unwrap().path, Path::Relayed { .. }), is_relayed);
    }
}

#[test]
fn hole_punched_path_survives_nat_rebinding_and_directory_loss() {
    check_pair([Access::Rebinding, Access::Mtu1280], false);
}

#[test]
fn member_behind_a_symmetric_nat_connects_through_a_relay() {
    check_pair([Access::Double, Access::Symmetric], true);
}

#[test]
fn tcp_only_host_reaches_ipv6_only_host() {
    check_pair([Access::Ipv6Firewall, Access::Tcp443], true);
}

#[test]
fn mesh_behind_nats_survives_the_loss_of_its_public_member() {
    if has_lab() {
        assert_eq!(meshes::outlive_the_public_member(8).unwrap().deliveries, 8 * 7 * 10);
    }
}

#[test]
fn ticket_holder_joins_with_a_member_as_its_relay() {
    if has_lab() {
        meshes::relay_through_a_member().unwrap();
    }
}

#[test]
fn two_members_behind_home_nats_meet_through_a_private_dht() {
    if has_lab() {
        meshes::meet_through_a_dht(Duration::ZERO).unwrap();
    }
}

#[test]
fn lan_discovery_works_with_container_bridges() {
    if has_lab() {
        meshes::lan_with_container_bridges().unwrap();
    }
}

#[test]
fn port_mapping_is_created_and_released() {
    if !port_mapping::is_available() {
        return skip("miniupnpd is not installed");
    }
    if has_lab() {
        port_mapping::run(Protocol::Pcp).unwrap();
        port_mapping::run(Protocol::Upnp).unwrap();
    }
}

#[test]
fn two_hosts_with_one_port_get_separate_mappings() {
    if !port_mapping::is_available() {
        return skip("miniupnpd is not installed");
    }
    if has_lab() {
        port_mapping::contend_for_a_port().unwrap();
    }
}
