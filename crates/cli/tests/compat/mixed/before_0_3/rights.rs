//! Tests of how a release without rights treats certificates that have them.

use crate::common::{ONLINE, Place, Proc, peerchannel};
use crate::compat::mixed::Build;
use crate::compat::{seed, succeed};

#[test]
#[ignore = "needs the old binary: run `cargo xtask compat mesh`"]
fn old_node_refuses_only_certificates_with_rights() {
    let place = Place::open();
    for args in ["cert ca .", "cert issue . hub", "cert issue . ann", "cert issue . guest --read c"] {
        let mut command = peerchannel(args.split(' '));
        command.current_dir(place.path(""));
        succeed(command, "");
    }
    let node = |build: Build, name: &str, resolver: &str| {
        let args = format!("node m --ca ca.pem --cert {name}.pem --key {name}.key --resolver {resolver}");
        let mut command = build.command(&args);
        command.current_dir(place.path(""));
        Proc::start(name, command)
    };
    let hub = node(Build::Old, "hub", "none");
    let guest = node(Build::New, "guest", &seed(&hub));
    assert_eq!(guest.wait("refused", ONLINE).event["reason"], "unfit_certificate");
    node(Build::New, "ann", &seed(&hub)).wait("online", ONLINE);
    assert!(guest.all("online").is_empty());
}
