//! The TLS parameters of a connection string behave as in `psql`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use super::compare::{PASSWORD, directory, expect, forms, newest, or_skip, psql};
use crate::common::Place;
use crate::common::postgres::Postgres;

const TLS13: Result<&str, &str> = Ok("TLSv1.3");
const PLAIN: Result<&str, &str> = Ok("");
const UNTRUSTED: Result<&str, &str> = Err("not from a trusted authority");

/// The `pg_hba.conf`: `secure` needs TLS, `clear` must not use it, `holder` needs a certificate, and `either`
/// only a password.
const ACCESS: &str = "host all directory 127.0.0.1/32 trust\n\
                      hostssl all secure 127.0.0.1/32 scram-sha-256\n\
                      hostnossl all clear 127.0.0.1/32 scram-sha-256\n\
                      hostssl all holder 127.0.0.1/32 cert\n\
                      host all either 127.0.0.1/32 scram-sha-256\n";

const EC: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256";

/// A TLS server, and a folder with `root.crt` and an unrelated `other.crt` that has the same subject.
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

    /// Asserts the directory's TLS version or error for both connection string forms, and that `psql` gets
    /// the same version or also fails.
    #[track_caller]
    fn like_psql(&self, login: &str, parameters: &str, expected: Result<&str, &str>) {
        let sql = "SELECT version FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
        for connection in self.forms(login, parameters) {
            expect(
                &connection,
                &psql(&self.place, &self.postgres, &connection, sql),
                expected.map_err(|_| ""),
            );
        }
        self.alone(login, parameters, &[], expected);
    }

    #[track_caller]
    fn alone(&self, login: &str, parameters: &str, flags: &[&str], expected: Result<&str, &str>) {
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
fn sslmode_selects_encryption() {
    let Some(setup) = Setup::start(&[], modern) else { return };
    setup.like_psql("secure@127.0.0.1", "sslmode=allow", TLS13);
    setup.like_psql("either@127.0.0.1", "sslmode=allow", PLAIN);
    setup.like_psql("either@127.0.0.1", "", TLS13);
    setup.like_psql("clear@127.0.0.1", "sslmode=prefer", PLAIN);
    setup.like_psql("secure@127.0.0.1", "sslmode=disable", Err("no encryption"));
    setup.like_psql("clear@127.0.0.1", "sslmode=require sslrootcert=root.crt", Err("SSL encryption"));
    // Unlike the directory, `psql` accepts any server in this mode.
    setup.alone("either@127.0.0.1", "sslmode=require", &[], UNTRUSTED);
}

#[test]
fn sslrootcert_and_sslmode_select_verification() {
    let Some(setup) = Setup::start(&[], modern) else { return };
    setup.like_psql("either@db.test", "sslmode=verify-full sslrootcert=root.crt", TLS13);
    setup.like_psql("either@127.0.0.1", "sslmode=verify-full sslrootcert=root.crt", TLS13);
    setup.like_psql("either@no.test", "sslmode=verify-full sslrootcert=root.crt", Err("name no.test"));
    setup.like_psql("either@no.test", "sslmode=verify-ca sslrootcert=root.crt", TLS13);
    setup.like_psql("either@no.test", "sslmode=require sslrootcert=root.crt", TLS13);
    for mode in ["require", "verify-ca", "verify-full"] {
        setup.like_psql(
            "either@db.test",
            &format!("sslmode={mode} sslrootcert=other.crt"),
            Err("certificate"),
        );
    }
    setup.like_psql("either@db.test", "sslmode=verify-full sslrootcert=gone", Err("sslrootcert gone"));
    setup.like_psql("either@db.test", "sslmode=verify-full", UNTRUSTED);
    setup.like_psql("either@db.test", "sslmode=verify-ca", Err("needs sslrootcert"));
    fs::create_dir(setup.place.path(".postgresql")).unwrap();
    fs::copy(setup.place.path("root.crt"), setup.place.path(".postgresql/root.crt")).unwrap();
    setup.like_psql("either@db.test", "sslmode=verify-full", TLS13);
}

#[test]
fn sslrootcert_system_verifies_in_full() {
    let Some(setup) = Setup::start(&[], modern) else { return };
    let is_in_libpq = setup.postgres.sql("SHOW server_version_num").parse::<u32>().unwrap() >= 160_000;
    let check = |login, expected| match is_in_libpq {
        true => setup.like_psql(login, "sslrootcert=system", expected),
        false => setup.alone(login, "sslrootcert=system", &[], expected),
    };
    fs::copy(setup.place.path("root.crt"), setup.place.path("system.crt")).unwrap();
    check("either@db.test", TLS13);
    check("either@no.test", Err("name no.test"));
    fs::copy(setup.place.path("other.crt"), setup.place.path("system.crt")).unwrap();
    check("either@db.test", Err("certificate"));
}

#[test]
fn store_ca_verifies_in_full_whatever_sslmode_says() {
    let Some(setup) = Setup::start(&[], modern) else { return };
    for mode in ["", "sslmode=disable", "sslmode=prefer", "sslmode=require", "sslmode=allow"] {
        setup.alone("either@127.0.0.1", mode, &["--store-ca=root.crt"], TLS13);
        setup.alone("either@localhost", mode, &["--store-ca=root.crt"], Err("name localhost"));
        setup.alone("either@127.0.0.1", mode, &["--store-ca=other.crt"], Err("certificate"));
    }
}

#[test]
fn a_self_signed_certificate_can_be_the_authority() {
    let certify = |place: &Place| self_sign(place, "server", "localhost", "-newkey rsa:2048");
    let Some(setup) = Setup::start(&[], certify) else { return };
    self_sign(&setup.place, "twin", "localhost", EC);
    setup.alone("either@localhost", "", &["--store-ca=server.crt"], TLS13);
    setup.alone("either@localhost", "", &["--store-ca=twin.crt"], UNTRUSTED);
    setup.like_psql("either@localhost", "sslmode=verify-full sslrootcert=server.crt", TLS13);
    setup.like_psql("either@no.test", "sslmode=verify-full sslrootcert=server.crt", Err("name no.test"));
    setup.like_psql("either@localhost", "sslmode=verify-ca sslrootcert=twin.crt", UNTRUSTED);
}

#[test]
fn a_certificate_without_extensions_works_with_sslrootcert() {
    let Some(setup) = Setup::start(&[], |place| issue(place, "server", "db.test", "")) else { return };
    let verified = "sslmode=verify-full sslrootcert=root.crt";
    setup.like_psql("either@db.test", verified, TLS13);
    setup.like_psql("either@db.test", &format!("{verified} ssl_max_protocol_version=TLSv1.2"), Ok("TLSv1.2"));
    setup.like_psql("either@no.test", verified, Err("name no.test"));
    setup.like_psql("either@db.test", "sslmode=verify-ca sslrootcert=other.crt", Err("certificate"));
    setup.alone("either@db.test", "", &["--store-ca=root.crt"], Err("sslrootcert=FILE"));
}

#[test]
fn a_server_can_be_limited_to_tls_1_2() {
    let Some(setup) = Setup::start(&["ssl_max_protocol_version = 'TLSv1.2'"], modern) else { return };
    setup.alone("secure@db.test", "", &["--store-ca=root.crt"], Ok("TLSv1.2"));
    let verified = "sslmode=verify-full sslrootcert=root.crt channel_binding=require";
    setup.like_psql("secure@db.test", verified, Ok("TLSv1.2"));
    setup.like_psql(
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
        setup.like_psql("either@db.test", "sslmode=require channel_binding=require", TLS13);
        if key == EC {
            setup.alone("either@db.test", "channel_binding=require", &["--store-ca=server.crt"], TLS13);
            setup.like_psql("directory@db.test", "channel_binding=require", Err("channel binding"));
            setup.like_psql("clear@db.test", "channel_binding=require", Err("channel binding"));
        }
    }
}

#[test]
fn a_client_certificate_logs_in() {
    let Some(setup) = Setup::start(&[], modern) else { return };
    issue(&setup.place, "client", "holder", "");
    let check = |files: &str, expected| {
        setup.like_psql(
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
