//! End-to-end tests of a mesh that uses certificates from `peerchannel cert`, from creating the CA to
//! expelling a member.

#[cfg(unix)]
mod formats;
#[cfg(unix)]
mod identities;
#[cfg(unix)]
mod issuing;
#[cfg(unix)]
mod rights;
#[cfg(unix)]
mod workbench;

use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use crate::common::{ONLINE, Place, Proc, peerchannel, run, timing};

/// Time limit for reporting a refusal.
const REFUSED: Duration = Duration::from_secs(2);

/// Time limit from a CRL update until the revoked member has no links.
const EXPELLED: Duration = Duration::from_secs(10);

/// Runs `peerchannel cert` and returns the path that it prints.
fn cert(args: &[&str]) -> String {
    let mut command = peerchannel(["cert"]);
    command.args(args);
    let ran = run(command, "", ONLINE);
    ran.expect(0, &[]);
    ran.stdout.trim().to_owned()
}

fn path(place: &Place, name: &str) -> String {
    place.path(name).display().to_string()
}

/// Starts a node of the mesh `plant`. The node takes its own certificate from the folder `shown`, and the CA
/// certificate and CRL from the folder `trusted`.
fn node(label: &str, shown: &Path, trusted: &Path, at: Option<&str>, more: &[&str]) -> Proc {
    let mut command = peerchannel(["node", "plant", "--json", "--listen", "127.0.0.1:0"]);
    // The first node has no seed, so it gets the discard port (9).
    command.args(["--resolver", &format!("static:{}", at.unwrap_or("127.0.0.1:9"))]);
    for (option, folder, file) in [
        ("--ca", trusted, "ca.pem".to_owned()),
        ("--crl", trusted, "crl.pem".to_owned()),
        ("--cert", shown, format!("{label}.pem")),
        ("--key", shown, format!("{label}.key")),
    ] {
        command.arg(option).arg(folder.join(file));
    }
    command.args(more);
    Proc::start(label, command)
}

fn reason(process: &mut Proc) -> (Value, String) {
    let refused = process.wait("refused", REFUSED + ONLINE);
    (refused.event["reason"].clone(), refused.event["detail"].as_str().unwrap().to_owned())
}

#[test]
fn mesh_admits_members_until_their_certificate_is_revoked() {
    let place = Place::new();
    let (ca, foreign) = (path(&place, "ca"), path(&place, "foreign"));
    cert(&["ca", &ca]);
    cert(&["ca", &foreign]);
    for name in ["ann", "bob", "cy", "di", "gone"] {
        cert(&["issue", &ca, name]);
    }
    cert(&["issue", &ca, "old", "--starts", "2020-01-01", "--days", "30"]);
    cert(&["issue", &foreign, "eve"]);
    cert(&["revoke", &ca, "gone"]);
    let (ca_dir, foreign_dir) = (place.path("ca"), place.path("foreign"));

    // Four members connect and learn each other's verified names.
    let mut ann = node("ann", &ca_dir, &ca_dir, None, &[]);
    let at = ann.addr();
    let mut others: Vec<Proc> =
        ["bob", "cy", "di"].map(|name| node(name, &ca_dir, &ca_dir, Some(&at), &[])).into();
    for other in &mut others {
        other.wait("online", ONLINE);
    }
    for name in ["bob", "cy", "di"] {
        ann.wait_from(0, "member_up", ONLINE, |event| event["name"] == name);
        others[2].wait_from(0, "member_up", ONLINE, |event| event["name"] == "ann");
    }
    ann.send(&json!({ "cmd": "publish", "channel": "c", "payload": "among us" }));
    for other in &others {
        let message = other.wait_from(0, "message", ONLINE, |event| event["payload"] == "among us");
        assert_eq!(message.event["name"], "ann");
    }

    // Three nodes are refused, and both sides report the reason. Each dials a different member, because a
    // member reports at most one unauthenticated peer per second.
    for (name, shown, member, word) in [
        ("eve", &foreign_dir, &ann, "unknown_issuer"),
        ("old", &ca_dir, &others[0], "expired"),
        ("gone", &ca_dir, &others[2], "revoked"),
    ] {
        let mut intruder = node(name, shown, &ca_dir, Some(&member.addr()), &[]);
        let (reason, detail) = reason(&mut intruder);
        assert_eq!(reason, word, "{detail}");
        assert!(detail.starts_with("this node's certificate"), "{detail}");
        let id = intruder.id();
        member.wait_from(0, "refused", REFUSED, |event| {
            event["inbound"] == true && event["reason"] == word && event["node"] == json!(id)
        });
        assert!(intruder.all("online").is_empty() && intruder.all("member_up").is_empty());
    }

    // A refused command fails with the reason instead of waiting for another member.
    for (name, shown, command, why) in [
        ("eve", &foreign_dir, "publish", "refused this node: this node's certificate was not issued by a CA"),
        ("old", &ca_dir, "subscribe", "this node's certificate has expired"),
    ] {
        let mut refused = peerchannel([command, "plant", "--channel", "c", "--listen", "127.0.0.1:0"]);
        refused.args(["--resolver", &format!("static:{at}"), "--ca"]).arg(ca_dir.join("ca.pem"));
        refused.arg("--cert").arg(shown.join(format!("{name}.pem")));
        refused.arg("--key").arg(shown.join(format!("{name}.key")));
        let started = std::time::Instant::now();
        run(refused, "hello", ONLINE).expect(1, &[why, "peerchannel cert issue"]);
        timing("a command with a refused certificate ends", ONLINE, started.elapsed());
    }

    // A CRL from another CA is an error, because it would revoke nothing.
    let mut misled = peerchannel(["members", "plant", "--listen", "127.0.0.1:0", "--resolver"]);
    misled.arg(format!("static:{at}"));
    for (option, file) in [("--ca", "ca.pem"), ("--cert", "di.pem"), ("--key", "di.key")] {
        misled.arg(option).arg(ca_dir.join(file));
    }
    misled.arg("--crl").arg(foreign_dir.join("crl.pem"));
    run(misled, "", ONLINE).expect(1, &["crl.pem", "signature"]);

    // A thief joins with a member's stolen certificate and key.
    std::fs::create_dir(place.path("stolen")).unwrap();
    for file in ["cy.pem", "cy.key"] {
        std::fs::copy(ca_dir.join(file), place.path("stolen").join(file)).unwrap();
    }
    let thief = node("cy", &place.path("stolen"), &ca_dir, Some(&at), &[]);
    thief.wait("online", ONLINE);
    let stolen = thief.id();
    for member in [&ann, &others[0], &others[2]] {
        member.wait_from(0, "member_up", ONLINE, |event| event["node"] == json!(stolen));
    }

    // The certificate is revoked. The members reload the CRL automatically.
    let mut cy = others.remove(1);
    let id = cy.id();
    let before = std::time::Instant::now();
    cert(&["revoke", &ca, "cy"]);
    for member in [&ann, &others[0], &others[1]] {
        for node in [&id, &stolen] {
            let told = member.wait_from(0, "expelled", EXPELLED, |event| event["node"] == json!(node));
            assert_eq!((&told.event["name"], &told.event["reason"]), (&json!("cy"), &json!("revoked")));
        }
    }
    thief.wait("offline", EXPELLED);
    let offline = cy.wait("offline", EXPELLED);
    timing("a revoked member has no links", EXPELLED, offline.at - before);
    let (reason, _) = reason(&mut cy);
    assert_eq!(reason, "revoked");
    // The revoked member can neither send nor receive.
    cy.send(&json!({ "cmd": "publish", "channel": "c", "payload": "still here" }));
    ann.send(&json!({ "cmd": "publish", "channel": "c", "payload": "without cy" }));
    for member in &others {
        member.wait_from(0, "message", ONLINE, |event| event["payload"] == "without cy");
    }
    let heard =
        |process: &Proc, text: &str| process.all("message").iter().any(|event| event["payload"] == text);
    assert!(!heard(&cy, "without cy") && !heard(&ann, "still here") && !heard(&others[0], "still here"));
}

#[test]
fn combined_admission_needs_password_and_certificate() {
    let place = Place::new();
    let (ca, dir) = (path(&place, "ca"), place.path("ca"));
    cert(&["ca", &ca]);
    for name in ["ann", "bob", "cy", "di"] {
        cert(&["issue", &ca, name]);
    }
    let (right, wrong) =
        (path(&place, "password"), place.secret("wrong", "copper lantern misty walnut fable drum"));
    let with = |file: &str| ["--password-file".to_owned(), file.to_owned()];
    let member = |name, file: &str, at| {
        let options = with(file);
        node(name, &dir, &dir, at, &[&options[0], &options[1]])
    };
    let ann = member("ann", &right, None);
    let at = ann.addr();
    member("bob", &right, Some(&at)).wait("online", ONLINE);
    let mut cy = member("cy", &wrong.display().to_string(), Some(&at));
    assert_eq!(reason(&mut cy).0, "bad_credential");
    let mut di = node("di", &dir, &dir, Some(&at), &[]);
    assert_eq!(reason(&mut di).0, "unknown_mesh", "a certificate alone is for another mesh");
    let mut command = peerchannel(["node", "plant", "--json", "--listen", "127.0.0.1:0"]);
    command.args(["--resolver", &format!("static:{at}"), "--password-file", &right]);
    let mut ed = Proc::start("ed", command);
    assert_eq!(reason(&mut ed).0, "unknown_mesh", "so is a password alone");
}

#[test]
fn keys_are_owner_only_and_not_overwritten() {
    let place = Place::new();
    let ca = path(&place, "ca");
    cert(&["ca", &ca]);
    let issued = cert(&["issue", &ca, "ann"]);
    #[cfg(unix)]
    for key in ["ca/ca.key", "ca/ann.key"] {
        use std::os::unix::fs::PermissionsExt as _;
        let mode = std::fs::metadata(place.path(key)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{key}");
    }
    let fails = |args: &[&str], text: &str| {
        let mut command = peerchannel(["cert"]);
        command.args(args);
        run(command, "", ONLINE).expect(1, &[text]);
    };
    let before = std::fs::read(&issued).unwrap();
    fails(&["ca", &ca], "--force");
    fails(&["issue", &ca, "ann"], "--force");
    assert_eq!(std::fs::read(&issued).unwrap(), before);
    fails(&["revoke", &ca, "bob"], "ann");
    fails(&["issue", &path(&place, "elsewhere"), "ann"], "peerchannel cert ca DIR");

    let mut show = peerchannel(["cert", "show"]);
    show.arg(&issued);
    let shown = run(show, "", ONLINE).stdout;
    assert!(shown.contains("CN=ann") && shown.contains("CN=peerchannel authority"), "{shown}");
    cert(&["issue", &ca, "ann", "--force"]);
    cert(&["revoke", &ca, "ann"]);
    let mut show = peerchannel(["cert", "show"]);
    show.arg(place.path("ca/crl.pem"));
    let shown = run(show, "", ONLINE).stdout;
    assert_eq!(shown.matches("serial").count(), 2, "the first one is revoked too: {shown}");
}

#[test]
fn concurrently_issued_certificates_are_revocable() {
    let place = Place::new();
    let ca = path(&place, "ca");
    cert(&["ca", &ca]);
    let names: Vec<String> = (0..8).map(|index| format!("member {index}")).collect();
    std::thread::scope(|scope| {
        for name in &names {
            scope.spawn(|| cert(&["issue", &ca, name]));
        }
    });
    for name in &names {
        cert(&["revoke", &ca, name]);
    }
}

#[test]
fn revocations_survive_restoring_an_older_list_of_issued_certificates() {
    let place = Place::new();
    let ca = path(&place, "ca");
    cert(&["ca", &ca]);
    cert(&["issue", &ca, "ann"]);
    let backup = std::fs::read(place.path("ca/issued")).unwrap();
    cert(&["issue", &ca, "bob"]);
    cert(&["revoke", &ca, "bob"]);
    std::fs::write(place.path("ca/issued"), backup).unwrap();
    let crl = cert(&["revoke", &ca, "ann"]);
    assert_eq!(cert(&["show", &crl]).matches("serial").count(), 2);

    std::fs::copy(place.path("ca/ann.key"), place.path("ca/ca.key")).unwrap();
    run(peerchannel(["cert", "revoke", &ca, "ann"]), "", ONLINE).expect(1, &["ca.key"]);
}

/// An archive that is alone cannot tell whose CA is the mesh's, and no unauthenticated peer may stop it.
#[cfg(unix)]
#[test]
fn lone_archive_survives_a_peer_with_another_ca() {
    let place = Place::new();
    let (ca, foreign) = (place.path("ca"), place.path("foreign"));
    for (folder, name) in [("ca", "hub"), ("foreign", "eve")] {
        cert(&["ca", &path(&place, folder)]);
        cert(&["issue", &path(&place, folder), name]);
    }
    let eve = node("eve", &foreign, &foreign, None, &[]);
    let mut command = peerchannel(["archive", "plant", "--listen", "127.0.0.1:0", "--resolver", &eve.addr()]);
    for (option, file) in [("--ca", "ca.pem"), ("--cert", "hub.pem"), ("--key", "hub.key")] {
        command.arg(option).arg(ca.join(file));
    }
    command.arg("--store").arg(place.path("store"));
    let mut archive = Proc::start("hub", command);
    archive.expect_text();
    // A command that gives up prints this only as its error.
    archive.wait_stderr("was not issued by a CA of this mesh", ONLINE);
    archive.terminate();
    assert!(archive.wait_end(ONLINE).0.success(), "{}", archive.stderr());
}
