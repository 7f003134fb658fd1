//! The shared store: a PostgreSQL database, in which several instances keep one directory.
//!
//! Instances hold nothing of their own. A change is judged and stored by one statement of the
//! database (`schema.sql`), a look-up is answered from it, so what one instance acknowledged
//! is what all others know, at once. What arrives during one statement shares the next.
//!
//! An instance has a few connections, however many clients it has. Each is made again when it
//! ends, with growing pauses; meanwhile clients are told at once to ask elsewhere or later.

mod connect;
mod conninfo;
mod database;
mod handshake;
mod options;
mod query;
mod session;
mod tls;
mod verifier;

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use self::options::{Options, Target};
use self::verifier::{Roots, Rules};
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
    options: Options,
    /// Replaces `sslrootcert`, and makes TLS mandatory.
    authority: Option<Arc<Roots>>,
    /// Where the database is, for people: no secrets.
    place: String,
}

impl PostgresStore {
    /// The database of a libpq connection string: `postgres://USER@HOST:PORT/DATABASE?sslmode=verify-full`
    /// or `host=HOST user=USER dbname=DATABASE sslmode=verify-full`. Several hosts are separated by commas,
    /// and `target_session_attrs=primary` selects among them. Nothing is read or connected yet.
    ///
    /// Unlike in libpq, `sslmode=require` without `sslrootcert` or `channel_binding=require` verifies the
    /// server against the system's authorities.
    ///
    /// # Errors
    /// [`StoreError::Url`], also for a parameter that is not supported; its text has no part of a password.
    pub fn new(url: &str) -> Result<Self, StoreError> {
        let options = Options::parse(url).map_err(|detail| StoreError::Url { detail })?;
        let database = options.config.get_dbname().or(options.config.get_user()).unwrap_or_default();
        let hosts: Vec<String> = options.targets.iter().map(Target::to_string).collect();
        let place = format!("{database:?} at {}", hosts.join(", "));
        Ok(Self { options, authority: None, place })
    }

    /// The password of the URL's user, in the place of one in the URL. Default: that one.
    #[must_use]
    pub fn password(mut self, password: &str) -> Self {
        self.options.config.password(password);
        self
    }

    /// Requires TLS, and a certificate for the host's name that is in this file (PEM or DER) or issued by
    /// one in it. This replaces `sslrootcert`, and any `sslmode` but `verify-ca`, which skips the name.
    ///
    /// # Errors
    /// [`StoreError::Io`] and [`StoreError::Corrupted`] name the file.
    pub fn authority(mut self, file: impl AsRef<Path>) -> Result<Self, StoreError> {
        let path = file.as_ref().to_owned();
        let pem = std::fs::read(&path)
            .map_err(|error| StoreError::Io { path: path.clone(), detail: error.to_string() })?;
        let roots =
            tls::parse_roots(&pem, Rules::WebPki).map_err(|detail| StoreError::Authority { path, detail })?;
        self.authority = Some(Arc::new(roots));
        Ok(self)
    }

    /// Whether a text is meant as the URL of a database, and not as the name of a file.
    #[must_use]
    pub fn is_url(text: &str) -> bool {
        conninfo::strip_scheme(text).is_some()
    }

    /// Whether a text is meant as a connection string of either form.
    #[must_use]
    pub fn is_connection_string(text: &str) -> bool {
        Self::is_url(text) || options::is_list(text)
    }

    /// What it is, for logs and people.
    pub(crate) fn describe(&self) -> String {
        format!("database {}", self.place)
    }

    /// Whether what is said to the database can be read on its way.
    fn is_exposed(&self) -> bool {
        !tls::authenticates(&self.options.tls, self.authority.as_deref())
            && self.options.targets.iter().any(Target::is_remote)
    }
}

impl fmt::Debug for PostgresStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresStore").field("place", &self.place).finish_non_exhaustive()
    }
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
        check("postgres://ann@one/names?port=2", "\"names\" at one:2");
        check("hostaddr=::1 dbname=names password=hunter2", "\"names\" at [::1]:5432");
    }

    #[test]
    fn a_bad_url_is_an_error_that_tells_no_secret() {
        let check = |url: &str, part: &str| {
            let error = PostgresStore::new(url).unwrap_err().to_string();
            assert!(error.contains(part), "{url}: {error}");
            assert!(error.contains("postgres://USER@HOST:PORT/DATABASE"), "{error}");
            assert!(!error.contains("hunter"), "{error}");
        };
        check("mysql://ann:hunter2@host/names", "neither a PostgreSQL URL nor a list");
        check("postgres://ann:hunter2@hunter3@host/names", "%40");
        check("postgres://ann:hunter2@host:port/names", "port");
        check("postgres:///names", "no host");
        check("postgres://ann:hunter2@host/names?colour=red", "colour");
        check("postgres://ann:a?hunter2@host/names", "%3F");
        check("postgres://host/names?password=a&hunter2", "%26");
        check("postgres://host/names?password=a&hunter2=b", "after password");
        check("host=db password=a hunter2", "single quotes");
        check("host=db password=a hunter2=b", "after password");
        check("host=db user= password=hunter2", "missing before password=");
        check("postgres://host/names&password=hunter2", "missing before password=");
        check("host=db password='hunter2", "closing quote");
        check("host=db sslpassword=hunter2", "sslpassword is not supported");
        check("host=db password=hunter2 sslmode=", "sslmode supports only disable, allow");
        check("host=one,two port=1,2,3", "one for each host");
        check("host=one,two hostaddr=::1", "hostaddr");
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
        check("postgres://ann@localhost/names?hostaddr=192.0.2.7", true);
        check("postgres://ann@192.0.2.7/names?sslmode=verify-full", false);
    }
}
