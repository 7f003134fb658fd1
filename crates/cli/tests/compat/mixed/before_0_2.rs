//! Tests of how a current node handles a peer of release 0.1.0, which lacks some newer features.

use serde_json::Value;

use super::{Build, assert_receives, lines};
use crate::common::{ONLINE, Proc, run};
use crate::compat::seed;

#[test]
#[ignore = "needs the old binary: run `cargo xtask compat mesh`"]
fn old_node_appears_in_topology_without_diagnostics() {
    let old = Build::Old.node("old", "none");
    let topology = Build::New.open("topology m --json", &seed(&old));
    let ran = run(topology, "", ONLINE);
    ran.expect(0, &[]);
    let topology: Value = serde_json::from_str(&ran.stdout).unwrap();
    assert_eq!(crate::topology::member(&topology, "old")["data"], "unsupported");
    assert_eq!(topology["links"].as_array().unwrap().len(), 1);
}

#[test]
#[ignore = "needs the old binary: run `cargo xtask compat mesh`"]
fn new_node_joins_old_mesh_with_unnormalized_name() {
    for mesh in ["ku\u{308}che", "net.p2p://kitchen/"] {
        let ann = Proc::start("ann", Build::Old.open(&format!("node {mesh}"), "none"));
        let publish = Build::New.open(&format!("publish {mesh} --channel c --name bob"), &seed(&ann));
        run(publish, &lines("", 0..5), ONLINE).expect(0, &["as written"]);
        assert_receives(&ann, "bob", 0..5);
    }
}
