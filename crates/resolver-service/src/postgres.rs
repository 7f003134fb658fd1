//! The shared store: a PostgreSQL database through which several instances serve one directory.
//!
//! Instances are stateless. One SQL statement (`schema.sql`) validates and stores a change, and lookups query
//! the database, so a change that one instance acknowledged is immediately visible to all. Requests that
//! arrive during one statement are batched into the next.
//!
//! An instance uses a few connections, regardless of the number of clients. Each reconnects with exponential
//! backoff. Meanwhile requests are refused immediately, so that clients retry elsewhere or later.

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

/// A PostgreSQL database that holds the registrations of a directory served by several instances.
///
/// A restart or crash of an instance loses nothing and does not affect the others. What a database crash
/// loses depends on its configuration: no acknowledged change with `synchronous_commit` (the default), and
/// the most recent changes without it. Failover to a lagging replica loses the changes that it had not
/// received.
///
/// The first instance creates the tables, in the schema `peerchannel`.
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
    /// The trusted CAs, if they were set outside the connection string. They replace `sslrootcert` and make
    /// TLS mandatory.
    authority: Option<Arc<Roots>>,
    /// The database name and hosts, for display. Contains no secrets.
    place: String,
}

impl PostgresStore {
    /// Parses a libpq connection string: `postgres://USER@HOST:PORT/DATABASE?sslmode=verify-full` or
    /// `host=HOST user=USER dbname=DATABASE sslmode=verify-full`. Several hosts are separated by commas, and
    /// `target_session_attrs=primary` selects among them. Reads no files and does not connect.
    ///
    /// Unlike in libpq, `sslmode=require` without `sslrootcert` or `channel_binding=require` verifies the
    /// server against the system's authorities.
    ///
    /// # Errors
    /// [`StoreError::Url`], also for an unsupported parameter. The message never contains part of a password.
    pub fn new(url: &str) -> Result<Self, StoreError> {
        let options = Options::parse(url).map_err(|detail| StoreError::Url { detail })?;
        let database = options.config.get_dbname().or(options.config.get_user()).unwrap_or_default();
        let hosts: Vec<String> = options.targets.iter().map(Target::to_string).collect();
        let place = format!("{database:?} at {}", hosts.join(", "));
        Ok(Self { options, authority: None, place })
    }

    /// Sets the user's password, overriding any in the URL. Default: the URL's password.
    #[must_use]
    pub fn password(mut self, password: &str) -> Self {
        self.options.config.password(password);
        self
    }

    /// Requires TLS and sets the trusted certificates from `file` (PEM or DER). The server's certificate must
    /// be in the file or be issued by a CA in it, and must match the host name.
    ///
    /// Overrides `sslrootcert` and `sslmode`. The exception is `sslmode=verify-ca`, which still skips the
    /// host name check.
    ///
    /// # Errors
    /// [`StoreError::Io`] and [`StoreError::Authority`] name the file.
    pub fn authority(mut self, file: impl AsRef<Path>) -> Result<Self, StoreError> {
        let path = file.as_ref().to_owned();
        let pem = std::fs::File::open(&path)
            .and_then(peerchannel_security::X509File::read_bytes)
            .map_err(|error| StoreError::Io { path: path.clone(), detail: error.to_string() })?;
        let roots =
            tls::parse_roots(&pem, Rules::WebPki).map_err(|detail| StoreError::Authority { path, detail })?;
        self.authority = Some(Arc::new(roots));
        Ok(self)
    }

    /// Returns whether `text` looks like a database URL rather than a file name.
    #[must_use]
    pub fn is_url(text: &str) -> bool {
        conninfo::strip_scheme(text).is_some()
    }

    /// Returns whether `text` looks like a connection string, in URL or `key=value` form.
    #[must_use]
    pub fn is_connection_string(text: &str) -> bool {
        Self::is_url(text) || options::is_list(text)
    }

    /// Returns a human-readable description for logs.
    pub(crate) fn describe(&self) -> String {
        format!("database {}", self.place)
    }

    /// Returns whether traffic to the database could be intercepted on the network.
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
    fn description_of_the_database_omits_the_password() {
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
    fn invalid_url_error_omits_password() {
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
    fn only_a_remote_unauthenticated_database_is_open_to_interception() {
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
