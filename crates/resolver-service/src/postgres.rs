//! The shared store: a PostgreSQL database, in which several instances keep one directory.
//!
//! Instances hold nothing of their own. A change is judged and stored by one statement of the
//! database (`schema.sql`), a look-up is answered from it, so what one instance acknowledged
//! is what all others know, at once. What arrives during one statement shares the next.
//!
//! An instance has a few connections, however many clients it has. Each is made again when it
//! ends, with growing pauses; meanwhile clients are told at once to ask elsewhere or later.

mod database;
mod session;
mod tls;

use std::fmt;
use std::path::Path;

use peerchannel_security::X509File;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslMode};

use crate::store::StoreError;

pub(crate) use database::Database;

/// A directory that several instances serve: its registrations are in a PostgreSQL database.
///
/// What a restart or a crash of an instance loses: nothing, and the others go on. What one of the
/// database loses is up to how it runs: with `synchronous_commit` (its default) nothing that was
/// acknowledged, without it the last moments; a fail-over to a replica that was behind loses what
/// that had not received.
///
/// The tables are made by the first instance, in a schema `peerchannel`.
///
/// ```no_run
/// use peerchannel_resolver_service::{PostgresStore, Server, ServerConfig};
/// use peerchannel_security::Identity;
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let store = PostgresStore::new("postgres://directory@db.example.org/directory")?
///     .password(std::fs::read_to_string("database.pass")?.trim_end())
///     .authority("database-ca.pem")?;
/// // The same identity in each instance: clients know the directory by one key.
/// let identity = Identity::load("directory.key")?;
/// let server = Server::start_shared(&identity, ServerConfig::default(), store).await?;
/// # server.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct PostgresStore {
    config: Config,
    /// Whose certificate the database must have; without it there is no TLS.
    authority: Option<RootCertStore>,
    /// Where the database is, for people: no secrets.
    place: String,
}

impl PostgresStore {
    /// The database at a URL of PostgreSQL's form: `postgres://USER@HOST:PORT/DATABASE`, several
    /// `HOST:PORT` with commas between them, and options behind a `?` (as
    /// `target_session_attrs=read-write` to find the primary server of several). Nothing is
    /// connected yet.
    ///
    /// # Errors
    /// [`StoreError::Url`]; its text has no part of a password.
    pub fn new(url: &str) -> Result<Self, StoreError> {
        let fault = |detail: &str| StoreError::Url { detail: detail.to_owned() };
        if !Self::is_url(url) {
            return Err(fault("it begins otherwise"));
        }
        // Else a part of the password would be taken for the host, and told to everybody.
        let (server, options) = url.split_once('?').unwrap_or((url, ""));
        if server.matches('@').count() > 1 || options.contains('@') {
            return Err(fault("an @ within a user's name or password is written %40"));
        }
        let config: Config = url.parse().map_err(|error: tokio_postgres::Error| {
            let cause = error.into_source().map(|cause| cause.to_string());
            StoreError::Url { detail: cause.unwrap_or_else(|| "it is malformed".to_owned()) }
        })?;
        if config.get_hosts().is_empty() {
            return Err(fault("it names no host"));
        }
        let place = place(&config);
        Ok(Self { config, authority: None, place })
    }

    /// The password of the URL's user, in the place of one in the URL. Default: that one.
    #[must_use]
    pub fn password(mut self, password: &str) -> Self {
        self.config.password(password);
        self
    }

    /// Speaks TLS with the database alone, which must have a certificate for its host's name by
    /// one of the authorities in this file (PEM or DER). Without this there is no TLS: good for a
    /// database on the same machine.
    ///
    /// # Errors
    /// [`StoreError::Io`] and [`StoreError::Corrupted`] name the file.
    pub fn authority(mut self, file: impl AsRef<Path>) -> Result<Self, StoreError> {
        let path = file.as_ref().to_owned();
        let pem = std::fs::read(&path)
            .map_err(|error| StoreError::Io { path: path.clone(), detail: error.to_string() })?;
        let unusable = |detail: String| StoreError::Authority { path: path.clone(), detail };
        let file = X509File::parse(&pem).map_err(|error| unusable(error.to_string()))?;
        if file.crls().next().is_some() {
            return Err(unusable(
                "it contains a CRL, and CRLs are not supported for the database".to_owned(),
            ));
        }
        let mut authorities = RootCertStore::empty();
        for der in file.certificates() {
            authorities.add(CertificateDer::from(der)).map_err(|error| unusable(error.to_string()))?;
        }
        if authorities.is_empty() {
            return Err(unusable("it has no certificate".to_owned()));
        }
        self.authority = Some(authorities);
        Ok(self)
    }

    /// Whether a text is meant as such a URL, and not as the name of a file.
    #[must_use]
    pub fn is_url(text: &str) -> bool {
        text.starts_with("postgres://") || text.starts_with("postgresql://")
    }

    /// What it is, for logs and people.
    pub(crate) fn describe(&self) -> String {
        format!("database {}", self.place)
    }

    /// Whether what is said to the database can be read on its way.
    fn is_exposed(&self) -> bool {
        let is_elsewhere = |host: &Host| match host {
            Host::Tcp(name) => {
                name != "localhost" && !name.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
            }
            #[cfg(unix)]
            Host::Unix(_) => false,
        };
        self.authority.is_none() && self.config.get_hosts().iter().any(is_elsewhere)
    }

    /// That TLS was asked for by the URL, but nobody said whom to trust.
    fn check(&self) -> Result<(), StoreError> {
        if self.config.get_ssl_mode() == SslMode::Require && self.authority.is_none() {
            let detail = "sslmode=require needs the authority of the database's certificate";
            return Err(StoreError::Url { detail: detail.to_owned() });
        }
        Ok(())
    }
}

impl fmt::Debug for PostgresStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresStore").field("place", &self.place).finish_non_exhaustive()
    }
}

fn place(config: &Config) -> String {
    let ports = config.get_ports();
    let hosts = config.get_hosts().iter().enumerate().map(|(index, host)| {
        let port = ports.get(index).or(ports.first()).copied().unwrap_or(5432);
        match host {
            Host::Tcp(name) if name.contains(':') => format!("[{name}]:{port}"),
            Host::Tcp(name) => format!("{name}:{port}"),
            #[cfg(unix)]
            Host::Unix(path) => format!("{} (port {port})", path.display()),
        }
    });
    let database = config.get_dbname().or(config.get_user()).unwrap_or_default();
    format!("{database:?} at {}", hosts.collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_told_without_its_password() {
        let check = |url: &str, place: &str| {
            let store = PostgresStore::new(url).unwrap().password("hunter2");
            assert_eq!(store.place, place);
            assert!(!format!("{store:?}").contains("hunter"), "{store:?}");
        };
        check("postgres://ann:hunter2@db.example.org/names", "\"names\" at db.example.org:5432");
        check("postgresql://ann:hunter2@[::1]:77", "\"ann\" at [::1]:77");
        check("postgres://ann@one:1,two:2/names", "\"names\" at one:1, two:2");
    }

    #[test]
    fn a_bad_url_is_an_error_that_tells_no_secret() {
        let check = |url: &str, part: &str| {
            let error = PostgresStore::new(url).unwrap_err().to_string();
            assert!(error.contains(part), "{url}: {error}");
            assert!(error.contains("postgres://USER@HOST:PORT/DATABASE"), "{error}");
            assert!(!error.contains("hunter"), "{error}");
        };
        check("mysql://ann:hunter2@host/names", "it begins otherwise");
        check("postgres://ann:hunter2@hunter3@host/names", "%40");
        check("postgres://ann:hunter2@host:port/names", "port");
        check("postgres:///names", "no host");
        check("postgres://ann:hunter2@host/names?colour=red", "colour");
    }

    #[test]
    fn only_what_leaves_the_machine_in_clear_is_exposed() {
        let check = |url: &str, exposed: bool| {
            assert_eq!(PostgresStore::new(url).unwrap().is_exposed(), exposed, "{url}");
        };
        check("postgres://ann@localhost/names", false);
        check("postgres://ann@127.0.0.1,[::1]/names", false);
        check("postgres://ann@localhost,db.example.org/names", true);
        check("postgres://ann@192.0.2.7/names", true);
    }
}
