//! Tests that the current build reads the files written by release 0.1.0 without losing any content.
//!
//! These tests use only the command and public APIs. `fixtures/README.md` describes the files.

use std::collections::BTreeMap;
use std::fs;
use std::num::NonZeroU32;

use data_encoding::HEXLOWER;
use peerchannel::resolver::{MeshKey, Registration, Resolver as _, ResolverUri};
use peerchannel::{Cursor, Identity, MeshName, Ticket};
use peerchannel_resolver::ServiceResolver;
use peerchannel_resolver_service::{DurableStore, Store as _, mesh_keys};
use peerchannel_security::{Admission, IdentityFile, verify};
use serde_json::json;

use super::fixtures::{ANN, BOB, CY, Fixtures, WRITTEN_MS, password_admission};
use super::{directory_uri, file_content, seed, succeed};
use crate::common::{ONLINE, Proc};

#[test]
fn old_identity_files_yield_the_same_node_ids() {
    let fixtures = Fixtures::copy("0.1.0");
    for (file, member) in [("ann.key", ANN), ("bob.key", BOB), ("cy.key", CY)] {
        assert_eq!(fixtures.run(&format!("key show {file}")).trim(), member.id);
    }
}

#[test]
fn next_epoch_follows_the_stored_epoch_of_each_mesh() {
    let fixtures = Fixtures::copy("0.1.0");
    let mut identity = IdentityFile::open(fixtures.path("cy.key")).unwrap();
    let other = Admission::open(&MeshName::new("other").unwrap());
    for (admission, stored) in [(password_admission(), 1_735_732_805_706), (other, 1_735_732_806_182)] {
        // The clock is behind the stored epoch, so the next epoch comes from the file.
        assert_eq!(identity.next_epoch(admission.mesh(), WRITTEN_MS).unwrap().get(), stored + 1);
    }
}

#[test]
fn saved_anchors_reconnect_a_node_to_every_former_neighbor() {
    let fixtures = Fixtures::copy("0.1.0");
    let node = |name: &str| {
        fixtures.start(&format!("node m --password-file password --identity {name}.key"), "none")
    };
    let (ann, bob) = (node("ann"), node("bob"));
    // The recorded ports may be in use. Ann and bob do not know each other, so cy needs both anchors.
    let mut anchors = fixtures.read("cy.key.anchors");
    for (member, process) in [(ANN, &ann), (BOB, &bob)] {
        let recorded = format!("{}\n", member.addresses.join(" "));
        let current = format!("{}\n", vec![process.addr(); member.addresses.len()].join(" "));
        anchors = anchors.replace(&recorded, &current);
    }
    fs::write(fixtures.path("cy.key.anchors"), anchors).unwrap();

    let cy = node("cy");
    for member in [ANN, BOB] {
        cy.wait_from(0, "neighbor_up", ONLINE, |event| event["node"] == member.id);
    }
}

#[test]
fn old_tickets_are_parsed_with_valid_signatures_and_grants() {
    let fixtures = Fixtures::copy("0.1.0");
    let admission = password_admission();
    for (file, members, expires_ms, uses) in [
        ("find.ticket", &[ANN, CY][..], None, None),
        ("admit.ticket", &[ANN, CY], Some(1_735_819_202_767), None),
        ("counted.ticket", &[CY], Some(1_735_819_203_810), NonZeroU32::new(3)),
    ] {
        let ticket: Ticket = fixtures.read(file).parse().unwrap();
        let facts = ticket.facts();
        assert_eq!((facts.mesh.as_str(), facts.inviter, facts.expires_ms), ("m", CY.node(), expires_ms));
        let nodes: Vec<_> = facts.nodes.iter().map(|node| (node.node(), node.addresses().to_vec())).collect();
        assert_eq!(nodes, members.iter().map(|member| (member.node(), member.sockets())).collect::<Vec<_>>());
        assert!(verify(&CY.node(), ticket.transcript().as_bytes(), ticket.signature()), "{file}");

        assert_eq!(ticket.grant().is_some(), expires_ms.is_some(), "{file}");
        if let Some((terms, secret)) = ticket.grant() {
            assert_eq!(terms.uses, uses, "{file}");
            // A member admits the holder only if it derives the same secret from the password.
            assert_eq!(admission.make_grant(&terms, WRITTEN_MS).unwrap().secret, secret, "{file}");
        }
    }
}

#[test]
fn old_cursor_keeps_its_positions() {
    let text = Fixtures::copy("0.1.0").read("orders.cursor");
    let cursor: Cursor = text.lines().next().unwrap().parse().unwrap();
    assert_eq!((cursor.channel.as_str(), cursor.since_ms), ("orders", 1_735_732_805_086));
    let positions: Vec<_> = cursor
        .positions
        .iter()
        .map(|((node, epoch), sequence)| (*node, epoch.get(), sequence.get()))
        .collect();
    assert_eq!(
        positions,
        [
            (BOB.node(), 1_735_732_804_484, 2),
            (ANN.node(), 1_735_732_800_701, 3),
            (CY.node(), 1_735_732_805_035, 0)
        ]
    );
}

#[test]
fn cursor_file_resumes_a_subscription() {
    let fixtures = Fixtures::copy("0.1.0");
    let mut ann = fixtures.start("node m --password-file password --identity ann.key", "none");
    let bob = fixtures.start("node m --password-file password", &seed(&ann));
    ann.wait("online", ONLINE);
    ann.send(&json!({ "cmd": "publish", "channel": "orders", "payload": "missed" }));
    bob.wait("message", ONLINE);

    let subscribe = "subscribe m --password-file password --channel orders --json --cursor orders.cursor";
    let message = fixtures.start(subscribe, &seed(&ann)).wait("message", ONLINE).event;
    assert_eq!((&message["payload"], &message["history"]), (&json!("missed"), &json!(true)));
}

#[tokio::test]
async fn redb_store_keeps_its_registrations() {
    // A separate copy: a process forked by another test may briefly inherit the file's lock.
    let fixtures = Fixtures::copy("0.1.0");
    let mut ids = BTreeMap::new();
    let mut store = DurableStore::open(fixtures.path("directory.redb")).unwrap();
    store
        .load(&mut |entry| _ = ids.insert(entry.node, HEXLOWER.encode(entry.registration.as_bytes())))
        .unwrap();
    assert_eq!(ids[&ANN.node()], "000000000000000278b2aa3fe5d5a1ad");
    assert_eq!(ids[&BOB.node()], "0000000000000001ebb81d2c298b076d");
    assert_eq!(ids[&CY.node()], "00000000000000015b9967ead2908a4e");

    check_directory(&Fixtures::copy("0.1.0"), "directory.redb").await;
}

#[cfg(unix)]
#[tokio::test]
async fn postgres_schema_keeps_its_registrations() {
    let postgres = match crate::common::postgres::Postgres::start() {
        Ok(postgres) => postgres,
        Err(reason) => return crate::common::skip("postgres_schema_keeps_its_registrations", &reason),
    };
    let fixtures = Fixtures::copy("0.1.0");
    postgres.sql(&fixtures.read("directory.sql"));
    postgres.sql("UPDATE peerchannel.registration SET expires = now() + interval '1 hour'");
    check_directory(&fixtures, &postgres.url()).await;
}

/// Checks that a directory on `store` serves the recorded registrations and accepts a new one.
async fn check_directory(fixtures: &Fixtures, store: &str) {
    let serve = format!("resolver serve --json --listen 127.0.0.1:0 --store {store}");
    let directory = Proc::start("directory", fixtures.command(&serve));
    let ResolverUri::Service(service) = directory_uri(&directory).parse().unwrap() else {
        panic!("not a service URI")
    };
    let client = ServiceResolver::new(Identity::generate(), service.clone());
    let resolve = async |mesh| {
        let mut found = client.resolve(mesh, 8).await.unwrap();
        found.sort_by_key(|found| found.node);
        found
    };
    let [other, ..] = mesh_keys(&MeshName::new("other").unwrap());
    assert_eq!(resolve(password_mesh_key()).await, [BOB.found(), ANN.found()]);
    assert_eq!(resolve(other).await, [CY.found()]);

    let bob = ServiceResolver::new(Identity::load(fixtures.path("bob.key")).unwrap(), service);
    let _ = bob
        .register(&Registration { mesh: other, node: BOB.node(), addresses: BOB.sockets() })
        .await
        .unwrap();
    assert_eq!(resolve(other).await, [BOB.found(), CY.found()]);
}

#[test]
fn partial_download_resumes_without_refetching() {
    let fixtures = Fixtures::copy("0.1.0");
    let content = file_content(263_144);
    fs::write(fixtures.path("file.bin"), &content).unwrap();
    let node = fixtures.start("node m --open", "none");
    let sender = fixtures.start("send-file m file.bin --open", &seed(&node));
    sender.wait_stderr("c7bb85504cc6b9131e3d3ca64c84dd533ce9aed91d21fcd467e8932173f7123b", ONLINE);
    fixtures.damage_last_byte("file.bin");

    succeed(fixtures.join("receive-files m --open --dir downloads --count 1", &seed(&node)), "");
    assert!(fs::read(fixtures.path("downloads/file.bin")).unwrap() == content, "the copy differs");
    assert_eq!(fs::read_dir(fixtures.path("downloads")).unwrap().count(), 1, "partial files remain");
}

#[test]
fn old_ca_folder_still_supports_every_operation() {
    let fixtures = Fixtures::copy("0.1.0");
    let node = |name: &str, resolver: &str| {
        let files = format!("--ca ca/ca.pem --crl ca/crl.pem --cert ca/{name}.pem --key ca/{name}.key");
        fixtures.start(&format!("node m {files}"), resolver)
    };
    let ann = node("ann", "none");
    fixtures.run("cert issue ca di");
    let _members = ["bob", "di"].map(|name| {
        let member = node(name, &seed(&ann));
        ann.wait_from(0, "member_up", ONLINE, |event| event["name"] == name);
        member
    });
    // Cy gets no CRL, so the refusal must come from ann.
    let cy = fixtures.start("node m --ca ca/ca.pem --cert ca/cy.pem --key ca/cy.key", &seed(&ann));
    assert_eq!(cy.wait("refused", ONLINE).event["reason"], "revoked");

    // The new CRL is built from the old register and must supersede the old CRL.
    fixtures.run("cert revoke ca bob");
    ann.wait_from(0, "expelled", ONLINE, |event| event["name"] == "bob");
    let list = fixtures.run("cert show ca/crl.pem").replace(':', "");
    let serials: std::collections::BTreeSet<_> =
        list.lines().filter_map(|line| line.strip_prefix("serial")?.split_whitespace().next()).collect();
    assert_eq!(serials, ["1c5cbf80f905115162e5d3b5777193b5", "10aac220cba88cbb2267cc6440ddc949"].into());
}

#[test]
fn old_config_file_keeps_every_value() {
    let fixtures = Fixtures::copy("0.1.0");
    for file in ["password.toml", "certificate.toml"] {
        fixtures.assert_config_is_kept(file);
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn mdns_announcement_resolves_to_its_node() {
    use std::net::{Ipv4Addr, SocketAddr};

    use peerchannel_resolver::{LanOptions, LanResolver};
    use socket2::{Domain, Socket, Type};

    /// Maximum number of attempts to deliver the mDNS announcement, each of which waits up to 1.5 s. Retries
    /// are needed because a packet sent before the resolver listens is lost.
    const ATTEMPTS_MAX: usize = 30;

    // A private port on loopback keeps the packet from the network and from other responders.
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None).unwrap();
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into()).unwrap();
    socket.set_reuse_address(true).unwrap();
    socket.set_multicast_if_v4(&Ipv4Addr::LOCALHOST).unwrap();
    let mut options = LanOptions::default();
    options.interfaces = vec!["lo".into()];
    options.port = socket.local_addr().unwrap().as_socket().unwrap().port();
    let group = SocketAddr::from(([224, 0, 0, 251], options.port));
    let resolver = LanResolver::new(options);

    let packet = fs::read(Fixtures::copy("0.1.0").path("announcement.mdns")).unwrap();
    for _ in 0..ATTEMPTS_MAX {
        if let Err(error) = socket.send_to(&packet, &group.into()) {
            let reason = format!("no multicast on loopback ({error})");
            return crate::common::skip("mdns_announcement_resolves_to_its_node", &reason);
        }
        if let Some(found) = resolver.resolve(password_mesh_key(), 1).await.unwrap().pop() {
            assert_eq!(found, ANN.found());
            return;
        }
    }
    panic!("the announcement was ignored");
}

fn password_mesh_key() -> MeshKey {
    let [_open, password, ..] = mesh_keys(&MeshName::new("m").unwrap());
    password
}
