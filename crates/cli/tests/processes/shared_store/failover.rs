//! Tests that a directory chooses among several database hosts as `psql` does, and skips hosts that hang.

use std::time::Duration;

use peerchannel::Identity;
use peerchannel::resolver::{Registration, Resolver as _};

use super::compare::{directory, expect, forms, newest, or_skip, psql, serve};
use super::{MESH, client};
use crate::common::postgres::Postgres;
use crate::common::{ONLINE, Place, eventually};

#[test]
fn target_session_attrs_selects_the_server() {
    let Some(primary) = or_skip(Postgres::start()) else { return };
    let (mut standby, read_only, place) =
        (Postgres::start().unwrap(), Postgres::start().unwrap(), Place::open());
    for server in [&standby, &read_only] {
        directory(&place, &server.url(), &[], || ()).expect("it makes the tables");
    }
    standby.demote();
    read_only.sql("ALTER ROLE directory SET default_transaction_read_only = on");
    let check = |servers: &[&Postgres], attributes: &str, expected: Result<&Postgres, &str>| {
        let ports: Vec<u16> = servers.iter().map(|server| server.port()).collect();
        let port = expected.map(|server| server.port().to_string());
        let expected = port.as_deref().map_err(|part| *part);
        let parameter = format!("target_session_attrs={attributes}");
        for connection in &forms("directory", "127.0.0.1", &ports, &parameter) {
            expect(connection, &psql(&place, &primary, connection, "SHOW port"), expected.map_err(|_| ""));
            // Sessions of earlier directories may linger, so use the newest one.
            let started = |server: &&&Postgres| newest(server, "extract(epoch FROM backend_start)");
            let chosen = || servers.iter().max_by_key(started).unwrap().port().to_string();
            expect(connection, &directory(&place, connection, &[], chosen), expected);
        }
    };
    check(&[&standby, &read_only, &primary], "primary", Ok(&read_only));
    check(&[&standby, &read_only, &primary], "read-write", Ok(&primary));
    check(&[&standby, &primary], "any", Ok(&standby));
    check(&[&primary, &read_only, &standby], "read-only", Ok(&read_only));
    check(&[&primary, &read_only, &standby], "standby", Ok(&standby));
    check(&[&primary, &standby], "prefer-standby", Ok(&standby));
    check(&[&primary, &read_only], "prefer-standby", Ok(&primary));
    check(&[&standby], "primary", Err("is a standby"));
    check(&[&primary], "standby", Err("is not a standby"));
}

#[test]
fn directory_skips_a_hung_database_host_at_startup() {
    let Some(mut hung) = or_skip(Postgres::start()) else { return };
    let (well, place) = (Postgres::start().unwrap(), Place::open());
    hung.freeze();
    let ports = [hung.port(), well.port()];
    let [url, _] = forms("directory", "127.0.0.1", &ports, "");
    let [_, list] = forms("directory", "127.0.0.1", &ports, "connect_timeout=2");
    expect(&list, &psql(&place, &well, &list, "SELECT current_user"), Ok("directory"));
    let [patient, _] = forms("directory", "127.0.0.1", &ports, "connect_timeout=600");
    for connection in [url, list, patient] {
        expect(
            &connection,
            &directory(&place, &connection, &[], || newest(&well, "usename")),
            Ok("directory"),
        );
    }
    let [alone, _] = forms("directory", "127.0.0.1", &ports[..1], "connect_timeout=2");
    expect(&alone, &directory(&place, &alone, &[], String::new), Err("did not answer within 2 s"));
}

#[test]
fn running_directory_fails_over_from_hung_host() {
    let Some(mut first) = or_skip(Postgres::start()) else { return };
    let (second, place) = (Postgres::start().unwrap(), Place::open());
    // A busy machine must not make the first host look hung too early.
    let [url, _] = forms("directory", "127.0.0.1", &[first.port(), second.port()], "connect_timeout=5");
    let service = serve(&place, &url);
    let ready = service.wait("listening", ONLINE);
    assert_eq!(newest(&first, "usename"), "directory");
    first.freeze();

    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let identity = Identity::from_seed(&[1; 32]);
    let addresses = vec!["127.0.0.1:7".parse().unwrap()];
    let registration = Registration { mesh: MESH, node: identity.node_id(), addresses };
    let ann = client(identity, ready.event["resolver"].as_str().unwrap());
    eventually("a registration is stored", Duration::from_secs(9), || {
        runtime.block_on(ann.register(&registration)).is_ok()
    });
    assert_eq!(second.sql("SELECT count(*) FROM peerchannel.registration"), "1");
}
