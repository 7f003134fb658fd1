//! A test of a directory that reaches its database through PgBouncer in transaction pooling mode.

use std::fs::{self, File, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Child;

use peerchannel::Identity;
use peerchannel::resolver::{Registration, Resolver as _};

use super::compare::{or_skip, psql, serve};
use super::{MESH, client, uri_of};
use crate::common::postgres::Postgres;
use crate::common::{ONLINE, Place, eventually};

/// Query for the session state that a directory could leak into a pooled connection.
const STATE: &str = "SELECT current_setting('jit'), current_setting('enable_seqscan'), \
                     current_setting('enable_bitmapscan'), current_setting('statement_timeout'), \
                     current_setting('transaction_isolation'), (SELECT count(*) FROM pg_prepared_statements)";

/// PgBouncer with one server connection, which all its clients share.
struct Pooler {
    process: Child,
    url: String,
}

impl Pooler {
    fn start(place: &Place, postgres: &Postgres) -> Result<Self, String> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let folders = std::env::split_paths(&path).chain([PathBuf::from("/usr/sbin")]);
        let program = folders.map(|folder| folder.join("pgbouncer")).find(|file| file.exists());
        let program = program.ok_or("PgBouncer is not installed")?;
        // PgBouncer may run as another user.
        fs::set_permissions(place.path(""), Permissions::from_mode(0o755)).unwrap();
        let log = || fs::read_to_string(place.path("log")).unwrap();
        // Another process may take the port first.
        for _ in 0..5 {
            let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
            let settings = format!(
                "[databases]\npostgres = host=127.0.0.1 port={} user=directory\n[pgbouncer]\n\
                 listen_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = any\n\
                 pool_mode = transaction\ndefault_pool_size = 1\n",
                postgres.port()
            );
            fs::write(place.path("pgbouncer.ini"), settings).unwrap();
            fs::set_permissions(place.path("pgbouncer.ini"), Permissions::from_mode(0o644)).unwrap();
            let mut command = postgres.program(&program);
            command.arg(place.path("pgbouncer.ini")).stderr(File::create(place.path("log")).unwrap());
            let url = format!("postgres://directory@127.0.0.1:{port}/postgres");
            let mut pooler = Self { process: command.spawn().unwrap(), url };
            let is_up = || log().contains("process up");
            eventually("PgBouncer starts", ONLINE, || {
                is_up() || pooler.process.try_wait().unwrap().is_some()
            });
            if is_up() {
                return Ok(pooler);
            }
        }
        panic!("PgBouncer does not start: {}", log());
    }
}

impl Drop for Pooler {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn directory_uses_no_session_state_behind_pgbouncer() {
    let settings = ["default_transaction_isolation = serializable", "standard_conforming_strings = off"];
    let Some(postgres) = or_skip(Postgres::start_with(&settings, |_| {})) else { return };
    let place = Place::open();
    let Some(pooler) = or_skip(Pooler::start(&place, &postgres)) else { return };
    let other_client = |sql| psql(&place, &postgres, &pooler.url, sql).unwrap();
    let before = other_client(STATE);

    let service = serve(&place, &pooler.url);
    let uri = uri_of(&service);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let bob = client(Identity::from_seed(&[0xff; 32]), &uri);
    for count in 1..=3 {
        let identity = Identity::from_seed(&[count; 32]);
        let addresses = vec!["127.0.0.1:7".parse().unwrap()];
        let registration = Registration { mesh: MESH, node: identity.node_id(), addresses };
        let _ = runtime.block_on(client(identity, &uri).register(&registration)).unwrap();
        assert_eq!(runtime.block_on(bob.resolve(MESH, 8)).unwrap().len(), usize::from(count));
        assert_eq!(other_client(STATE), before);
        // To the directory, this looks like a different pooled connection.
        other_client("DISCARD ALL");
    }
    assert!(!service.stderr().contains("database failed"), "{}", service.stderr());
}
