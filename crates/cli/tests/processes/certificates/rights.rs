//! Tests of rights in the certificates of a CA.

use super::workbench::Workbench;
use crate::common::ONLINE;

#[test]
fn rights_from_openssl_and_from_cert_issue_apply() {
    let Some(bench) = Workbench::new("rights_from_openssl_and_from_cert_issue_apply") else { return };
    let guide = include_str!("../../../../../docs/reference/permissions.md");
    let extensions = guide.split("```toml\n").nth(1).unwrap().split("```").next().unwrap();
    bench.succeed("cert ca .");
    bench.succeed("cert issue . hub --publish news/# --expel");
    bench.sh(&format!("issue ann ca '{extensions}'"));
    assert!(bench.succeed("cert show ann.pem").contains("rights    read:news/#"));

    let mut hub = bench.node("--ca ca.pem --cert hub.pem --key hub.key", "none");
    let ann = bench.node("--ca ca.pem --cert ann.pem --key ann.key", &hub.addr());
    ann.wait("online", ONLINE);
    hub.wait("member_up", ONLINE);
    let mut rights: Vec<_> = hub.members().iter().map(|member| member["rights"].to_string()).collect();
    rights.sort();
    assert_eq!(rights, [r#""publish:news/# expel""#, r#""read:news/#""#]);

    // With `clientAuth`, a release that knows no rights would accept the certificate.
    bench.sh(&format!("issue bob ca '{}'", extensions.replacen(" = ", " = clientAuth,", 1)));
    bench.refuse("--ca ca.pem --cert bob.pem --key bob.key", &["in place of clientAuth"]);
}
