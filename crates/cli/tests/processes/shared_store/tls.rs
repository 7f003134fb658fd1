//! Tests that a directory interprets the TLS parameters of a database connection string as `psql` does.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use super::compare::{PASSWORD, directory, expect, forms, newest, or_skip, psql};
use crate::common::Place;
use crate::common::postgres::Postgres;

const TLS13: Result<&str, &str> = Ok("TLSv1.3");
const PLAIN: Result<&str, &str> = Ok("");
const UNTRUSTED: Result<&str, &str> = Err("not from a trusted authority");

/// The server's `pg_hba.conf`. The user `secure` must use TLS, `clear` must not, `holder` needs a client
/// certificate, and `either` needs only a password.
const ACCESS: &str = "host all directory 127.0.0.1/32 trust\n\
                      hostssl all secure 127.0.0.1/32 scram-sha-256\n\
                      hostnossl all clear 127.0.0.1/32 scram-sha-256\n\
                      hostssl all holder 127.0.0.1/32 cert\n\
                      host all either 127.0.0.1/32 scram-sha-256\n";

const EC: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256";

/// A TLS server and a folder of CA certificates. The folder holds `root.crt`, and an unrelated `other.crt`
/// with the same subject.
struct Setup {
    place: Place,
    postgres: Postgres,
}

impl Setup {
    /// Starts the server after `certify` has created `server.crt` and `server.key`.
    fn start(settings: &[&str], certify: impl FnOnce(&Place)) -> Option<Self> {
        or_skip(Command::new("openssl").arg("version").output().map_err(|_| "no openssl".to_owned()))?;
        let place = Place::open();
        for name in ["root", "other"] {
            self_sign(&place, name, "root", EC);
        }
        certify(&place);
        let settings = [&["ssl = on", "ssl_ca_file = 'root.crt'", "fsync = off"], settings].concat();
        let postgres = or_skip(Postgres::start_with(&settings, |data| {
            for file in ["server.crt", "server.key", "root.crt"] {
                fs::copy(place.path(file), data.join(file)).unwrap();
            }
            fs::write(data.join("pg_hba.conf"), ACCESS).unwrap();
        }))?;
        let role = |user| format!("CREATE ROLE {user} SUPERUSER LOGIN PASSWORD '{PASSWORD}';");
        postgres.sql(&["secure", "clear", "holder", "either"].map(role).concat());
        Some(Self { place, postgres })
    }

    /// Connects with both forms of the connection string, and asserts that the directory gets the `expected`
    /// TLS version or error. Also asserts that `psql` gets the same version, or fails too.
    #[track_caller]
    fn check_with_psql(&self, login: &str, parameters: &str, expected: Result<&str, &str>) {
        let sql = "SELECT version FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
        for connection in self.forms(login, parameters) {
            expect(
                &connection,
                &psql(&self.place, &self.postgres, &connection, sql),
                expected.map_err(|_| ""),
            );
        }
        self.check_directory(login, parameters, &[], expected);
    }

    #[track_caller]
    fn check_directory(&self, login: &str, parameters: &str, flags: &[&str], expected: Result<&str, &str>) {
        for connection in self.forms(login, parameters) {
            let outcome = directory(&self.place, &connection, flags, || newest(&self.postgres, "version"));
            expect(&connection, &outcome, expected);
        }
    }

    /// Returns both forms of the connection string. `login` is `USER@HOST`, and every host is dialed at
    /// 127.0.0.1.
    fn forms(&self, login: &str, parameters: &str) -> [String; 2] {
        let (user, host) = login.split_once('@').unwrap();
        let address = if host.ends_with(".test") { " hostaddr=127.0.0.1" } else { "" };
        forms(user, host, &[self.postgres.port()], &format!("{parameters}{address}"))
    }
}

fn openssl(place: &Place, arguments: &str) {
    let ran = Command::new("openssl").args(arguments.split_whitespace()).current_dir(place.path("")).output();
    assert!(ran.as_ref().unwrap().status.success(), "openssl {arguments}: {ran:?}");
}

/// Creates a self-signed certificate with the defaults of `openssl req -x509`: marked as a CA, without
/// alternative names.
fn self_sign(place: &Place, file: &str, name: &str, options: &str) {
    openssl(
        place,
        &format!("req -x509 -nodes {options} -subj /CN={name} -keyout {file}.key -out {file}.crt"),
    );
    fs::set_permissions(place.path(&format!("{file}.key")), fs::Permissions::from_mode(0o600)).unwrap();
}

/// Issues a certificate from `root.crt`. Without extensions, OpenSSL before 3.2 writes X.509 version 1.
fn issue(place: &Place, file: &str, name: &str, extensions: &str) {
    openssl(place, &format!("req -new -nodes {EC} -subj /CN={name} -keyout {file}.key -out request"));
    fs::set_permissions(place.path(&format!("{file}.key")), fs::Permissions::from_mode(0o600)).unwrap();
    fs::write(place.path("extensions"), extensions).unwrap();
    let more = if extensions.is_empty() { "" } else { "-extfile extensions" };
    openssl(
        place,
        &format!("x509 -req -in request -CA root.crt -CAkey root.key -set_serial 2 {more} -out {file}.crt"),
    );
}

fn modern(place: &Place) {
    issue(place, "server", "server", "subjectAltName=DNS:db.test,IP:127.0.0.1");
}

#[test]
fn sslmode_determines_whether_the_database_connection_is_encrypted() {
    let Some(setup) = Setup::start(&[], modern) else { return };
    setup.check_with_psql("secure@127.0.0.1", "sslmode=allow", TLS13);
    setup.check_with_psql("either@127.0.0.1", "sslmode=allow", PLAIN);
    setup.check_with_psql("either@127.0.0.1", "", TLS13);
    setup.check_with_psql("clear@127.0.0.1", "sslmode=prefer", PLAIN);
    setup.check_with_psql("secure@127.0.0.1", "sslmode=disable", Err("no encryption"));
    setup.check_with_psql("clear@127.0.0.1", "sslmode=require sslrootcert=root.crt", Err("SSL encryption"));
    // Unlike the directory, `psql` accepts any server in this mode.
    setup.check_directory("either@127.0.0.1", "sslmode=require", &[], UNTRUSTED);
}

#[test]
fn sslrootcert_and_sslmode_determine_how_the_database_server_is_verified() {
    let Some(setup) = Setup::start(&[], modern) else { return };
    setup.check_with_psql("either@db.test", "sslmode=verify-full sslrootcert=root.crt", TLS13);
    setup.check_with_psql("either@127.0.0.1", "sslmode=verify-full sslrootcert=root.crt", TLS13);
    setup.check_with_psql("either@no.test", "sslmode=verify-full sslrootcert=root.crt", Err("name no.test"));
    setup.check_with_psql("either@no.test", "sslmode=verify-ca sslrootcert=root.crt", TLS13);
    setup.check_with_psql("either@no.test", "sslmode=require sslrootcert=root.crt", TLS13);
    for mode in ["require", "verify-ca", "verify-full"] {
        setup.check_with_psql(
            "either@db.test",
            &format!("sslmode={mode} sslrootcert=other.crt"),
            Err("certificate"),
        );
    }
    setup.check_with_psql("either@db.test", "sslmode=verify-full sslrootcert=gone", Err("sslrootcert gone"));
    setup.check_with_psql("either@db.test", "sslmode=verify-full", UNTRUSTED);
    setup.check_with_psql("either@db.test", "sslmode=verify-ca", Err("needs sslrootcert"));
    fs::create_dir(setup.place.path(".postgresql")).unwrap();
    fs::copy(setup.place.path("root.crt"), setup.place.path(".postgresql/root.crt")).unwrap();
    setup.check_with_psql("either@db.test", "sslmode=verify-full", TLS13);
}

#[test]
fn sslrootcert_system_implies_verify_full() {
    let Some(setup) = Setup::start(&[], modern) else { return };
    let is_in_libpq = setup.postgres.sql("SHOW server_version_num").parse::<u32>().unwrap() >= 160_000;
    let check = |login, expected| match is_in_libpq {
        true => setup.check_with_psql(login, "sslrootcert=system", expected),
        false => setup.check_directory(login, "sslrootcert=system", &[], expected),
    };
    fs::copy(setup.place.path("root.crt"), setup.place.path("system.crt")).unwrap();
    check("either@db.test", TLS13);
    check("either@no.test", Err("name no.test"));
    fs::copy(setup.place.path("other.crt"), setup.place.path("system.crt")).unwrap();
    check("either@db.test", Err("certificate"));
}

#[test]
fn store_ca_option_enforces_full_verification_in_every_sslmode() {
    let Some(setup) = Setup::start(&[], modern) else { return };
    for mode in ["", "sslmode=disable", "sslmode=prefer", "sslmode=require", "sslmode=allow"] {
        setup.check_directory("either@127.0.0.1", mode, &["--store-ca=root.crt"], TLS13);
        setup.check_directory("either@localhost", mode, &["--store-ca=root.crt"], Err("name localhost"));
        setup.check_directory("either@127.0.0.1", mode, &["--store-ca=other.crt"], Err("certificate"));
    }
}

#[test]
fn self_signed_certificate_can_be_trust_anchor() {
    let certify = |place: &Place| self_sign(place, "server", "localhost", "-newkey rsa:2048");
    let Some(setup) = Setup::start(&[], certify) else { return };
    self_sign(&setup.place, "twin", "localhost", EC);
    setup.check_directory("either@localhost", "", &["--store-ca=server.crt"], TLS13);
    setup.check_directory("either@localhost", "", &["--store-ca=twin.crt"], UNTRUSTED);
    setup.check_with_psql("either@localhost", "sslmode=verify-full sslrootcert=server.crt", TLS13);
    setup.check_with_psql(
        "either@no.test",
        "sslmode=verify-full sslrootcert=server.crt",
        Err("name no.test"),
    );
    setup.check_with_psql("either@localhost", "sslmode=verify-ca sslrootcert=twin.crt", UNTRUSTED);
}

#[test]
fn certificate_without_extensions_needs_sslrootcert() {
    let Some(setup) = Setup::start(&[], |place| issue(place, "server", "db.test", "")) else { return };
    let verified = "sslmode=verify-full sslrootcert=root.crt";
    setup.check_with_psql("either@db.test", verified, TLS13);
    setup.check_with_psql(
        "either@db.test",
        &format!("{verified} ssl_max_protocol_version=TLSv1.2"),
        Ok("TLSv1.2"),
    );
    setup.check_with_psql("either@no.test", verified, Err("name no.test"));
    setup.check_with_psql("either@db.test", "sslmode=verify-ca sslrootcert=other.crt", Err("certificate"));
    setup.check_directory("either@db.test", "", &["--store-ca=root.crt"], Err("sslrootcert=FILE"));
}

#[test]
fn tls_1_2_only_server_is_supported() {
    let Some(setup) = Setup::start(&["ssl_max_protocol_version = 'TLSv1.2'"], modern) else { return };
    setup.check_directory("secure@db.test", "", &["--store-ca=root.crt"], Ok("TLSv1.2"));
    let verified = "sslmode=verify-full sslrootcert=root.crt channel_binding=require";
    setup.check_with_psql("secure@db.test", verified, Ok("TLSv1.2"));
    setup.check_with_psql(
        "secure@db.test",
        &format!("{verified} ssl_min_protocol_version=TLSv1.3"),
        Err("Version"),
    );
}

#[test]
fn channel_binding_can_be_required() {
    let keys = ["-newkey rsa:2048 -sha512", "-newkey rsa:2048 -sha1", &format!("{EC} -sha384"), EC];
    for key in keys {
        let Some(setup) = Setup::start(&[], |place| self_sign(place, "server", "db.test", key)) else {
            return;
        };
        setup.check_with_psql("either@db.test", "sslmode=require channel_binding=require", TLS13);
        if key == EC {
            setup.check_directory(
                "either@db.test",
                "channel_binding=require",
                &["--store-ca=server.crt"],
                TLS13,
            );
            setup.check_with_psql("directory@db.test", "channel_binding=require", Err("channel binding"));
            setup.check_with_psql("clear@db.test", "channel_binding=require", Err("channel binding"));
        }
    }
}

#[test]
fn directory_can_authenticate_to_the_database_with_a_client_certificate() {
    let Some(setup) = Setup::start(&[], modern) else { return };
    issue(&setup.place, "client", "holder", "");
    let check = |files: &str, expected| {
        setup.check_with_psql(
            "holder@db.test",
            &format!("sslmode=verify-full sslrootcert=root.crt{files}"),
            expected,
        );
    };
    check(" sslcert=client.crt sslkey=client.key", TLS13);
    check(" sslcert=client.crt sslkey=other.key", Err("certificate of sslkey"));
    check(" sslcert=client.crt sslkey=gone", Err("sslkey gone"));
    check("", Err("client certificate"));
}
