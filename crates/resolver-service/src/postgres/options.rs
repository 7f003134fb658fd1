//! Interpretation of libpq connection parameters as typed options.
//!
//! A parameter either takes effect or causes an error that names it. The `PG*` environment variables and
//! `~/.pgpass` are not read.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use tokio_postgres::Config;
use tokio_postgres::config::{ChannelBinding, Host, SslNegotiation};

use super::conninfo;
use super::query::STATEMENT_TIMEOUT;

const PORT: u16 = 5432;

/// Default TCP keepalive settings for database connections, as `(idle time, probe interval, probe count)`.
///
/// The first probe is sent after 5 s of idle time. The connection is dropped after three unanswered probes a
/// second apart. The directory server can thus detect a dead database before a client's request needs the
/// connection.
const KEEPALIVE: (Duration, Duration, u32) = (Duration::from_secs(5), Duration::from_secs(1), 3);

/// The libpq keywords that this crate does not implement. A connection string that uses one is rejected.
const UNSUPPORTED: &str = "gssdelegation gsslib krbsrvname max_protocol_version min_protocol_version \
    oauth_client_id oauth_client_secret oauth_issuer oauth_scope passfile replication require_auth \
    requirepeer requiressl scram_client_key scram_server_key service sslcertmode sslcrl sslcrldir \
    sslkeylogfile sslpassword";

/// A parsed connection string.
#[derive(Clone)]
pub(super) struct Options {
    /// Credentials and socket settings. The hosts are in `targets` instead.
    pub(super) config: Config,
    // Invariant: not empty.
    pub(super) targets: Vec<Target>,
    pub(super) role: Role,
    pub(super) is_shuffled: bool,
    pub(super) connect_timeout: Option<Duration>,
    pub(super) tls: TlsOptions,
}

/// One entry of the host list.
#[derive(Debug, Clone)]
pub(super) struct Target {
    pub(super) host: Host,
    /// The IP address from the `hostaddr` parameter. If set, it is dialed instead of the addresses that the
    /// host name resolves to.
    pub(super) address: Option<IpAddr>,
    pub(super) port: u16,
}

/// `target_session_attrs`: the kind of server to accept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Any,
    ReadWrite,
    ReadOnly,
    Primary,
    Standby,
    PreferStandby,
}

/// The TLS parameters; `None` where one was not given.
#[derive(Debug, Clone, Default)]
pub(super) struct TlsOptions {
    pub(super) mode: Option<Mode>,
    pub(super) roots: Option<RootSource>,
    pub(super) certificate: Option<PathBuf>,
    pub(super) key: Option<PathBuf>,
    /// The minimum TLS version, as the `x` of TLS 1.x.
    pub(super) minor_min: Option<u8>,
    pub(super) minor_max: Option<u8>,
    pub(super) sends_name: Option<bool>,
    pub(super) channel_binding: Option<ChannelBinding>,
}

/// `sslmode`, from the weakest to the strictest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mode {
    Disable,
    Allow,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

/// The source of the trusted CA certificates, as set by the `sslrootcert` parameter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RootSource {
    System,
    File(PathBuf),
}

impl Options {
    /// Parses a URL or a `key=value` list. The error never contains a value.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let url = conninfo::strip_scheme(text);
        let parameters = match url {
            Some(url) => conninfo::parse_url(url)?,
            None if is_list(text) => conninfo::parse_list(text)?,
            None => return Err("it is neither a PostgreSQL URL nor a list of key=value pairs".to_owned()),
        };
        let mut options = Self::defaults();
        let mut hosts = HostList::default();
        let mut follows_password = false;
        for (key, bytes) in &parameters {
            // As in `user=$UNSET password=secret`. Errors quote the user, the host and file names.
            let is_free_text = matches!(key.as_str(), "password" | "sslpassword" | "options");
            if !is_free_text && String::from_utf8_lossy(bytes).contains("password=") {
                return Err("a value or separator is missing before password=".to_owned());
            }
            let value = Value { key, bytes };
            match key.as_str() {
                // In a URL a socket's folder may contain a comma.
                "host" if url.is_some() && bytes.starts_with(b"/") => hosts.hosts.push(value.host()?),
                "host" => hosts.hosts.extend(value.list(Value::host)?),
                "hostaddr" => hosts.addresses.extend(value.list(Value::parsed)?),
                "port" => hosts.ports.push(value.list(|port| Ok(port.parsed()?.unwrap_or(PORT)))?),
                _ if options.set(value)? => {}
                // It may be the rest of a password that lacks quotes or escapes.
                _ if follows_password => return Err("the parameter after password is unknown".to_owned()),
                _ => return Err(format!("unknown parameter {key:?}")),
            }
            follows_password = key == "password";
        }
        options.targets = hosts.into_targets()?;
        if options.config.get_application_name().is_none() {
            options.config.application_name("peerchannel directory");
        }
        // An attacker can get a certificate from a public CA for some other name.
        if options.tls.roots == Some(RootSource::System)
            && *options.tls.mode.get_or_insert(Mode::VerifyFull) != Mode::VerifyFull
        {
            return Err("sslrootcert=system needs sslmode=verify-full".to_owned());
        }
        Ok(options)
    }

    fn defaults() -> Self {
        let (idle, interval, retries) = KEEPALIVE;
        let mut config = Config::new();
        config.keepalives_idle(idle).keepalives_interval(interval).keepalives_retries(retries);
        config.tcp_user_timeout(STATEMENT_TIMEOUT);
        Self {
            config,
            targets: Vec::new(),
            role: Role::Any,
            is_shuffled: false,
            connect_timeout: None,
            tls: TlsOptions::default(),
        }
    }

    /// Applies a parameter. Returns `false` if it is not a libpq keyword.
    fn set(&mut self, value: Value<'_>) -> Result<bool, String> {
        let (config, tls) = (&mut self.config, &mut self.tls);
        let versions = [("TLSv1", 0), ("TLSv1.1", 1), ("TLSv1.2", 2), ("TLSv1.3", 3)];
        match value.key {
            "user" | "dbname" | "options" if value.bytes.is_empty() => {}
            "user" => _ = config.user(value.text()?),
            "password" => _ = config.password(value.bytes),
            "dbname" => _ = config.dbname(value.text()?),
            "options" => _ = config.options(value.text()?),
            "fallback_application_name" if config.get_application_name().is_some() => {}
            "application_name" | "fallback_application_name" => _ = config.application_name(value.text()?),
            "connect_timeout" => self.connect_timeout = value.seconds()?,
            "tcp_user_timeout" => _ = value.seconds()?.map(|time| config.tcp_user_timeout(time / 1000)),
            "keepalives" => _ = value.parsed::<u64>()?.map(|on| config.keepalives(on != 0)),
            "keepalives_idle" => _ = value.seconds()?.map(|time| config.keepalives_idle(time)),
            "keepalives_interval" => _ = value.seconds()?.map(|time| config.keepalives_interval(time)),
            "keepalives_count" | "keepalives_retries" => {
                value.parsed()?.filter(|count| *count > 0).map(|count| config.keepalives_retries(count));
            }
            "load_balance_hosts" => {
                self.is_shuffled = value.one_of(&[("disable", false), ("random", true)])?;
            }
            "target_session_attrs" => {
                self.role = value.one_of(&[
                    ("any", Role::Any),
                    ("read-write", Role::ReadWrite),
                    ("read-only", Role::ReadOnly),
                    ("primary", Role::Primary),
                    ("standby", Role::Standby),
                    ("prefer-standby", Role::PreferStandby),
                ])?;
            }
            "sslmode" => {
                tls.mode = Some(value.one_of(&[
                    ("disable", Mode::Disable),
                    ("allow", Mode::Allow),
                    ("prefer", Mode::Prefer),
                    ("require", Mode::Require),
                    ("verify-ca", Mode::VerifyCa),
                    ("verify-full", Mode::VerifyFull),
                ])?);
            }
            "channel_binding" => {
                tls.channel_binding = Some(value.one_of(&[
                    ("disable", ChannelBinding::Disable),
                    ("prefer", ChannelBinding::Prefer),
                    ("require", ChannelBinding::Require),
                ])?);
            }
            "sslnegotiation" => {
                let kinds = [("postgres", SslNegotiation::Postgres), ("direct", SslNegotiation::Direct)];
                config.ssl_negotiation(value.one_of(&kinds)?);
            }
            "sslrootcert" if value.bytes == b"system" => tls.roots = Some(RootSource::System),
            "sslrootcert" => tls.roots = value.parsed()?.map(RootSource::File),
            "sslcert" => tls.certificate = value.parsed()?,
            "sslkey" => tls.key = value.parsed()?,
            "sslsni" => tls.sends_name = Some(value.one_of(&[("0", false), ("1", true)])?),
            "ssl_min_protocol_version" => tls.minor_min = Some(value.one_of(&versions)?),
            "ssl_max_protocol_version" => tls.minor_max = Some(value.one_of(&versions[2..])?),
            // These values match the behavior that applies anyway.
            "sslcompression" => value.one_of(&[("0", ())])?,
            "gssencmode" => value.one_of(&[("disable", ()), ("prefer", ())])?,
            "client_encoding" => value.one_of(&[("UTF8", ()), ("UTF-8", ()), ("auto", ())])?,
            key if UNSUPPORTED.split(' ').any(|known| known == key) => {
                return Err(format!("the parameter {key} is not supported"));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}

/// Returns whether `text` looks like a `key=value` list, that is, sets at least one basic parameter.
pub(super) fn is_list(text: &str) -> bool {
    let keys = ["host", "hostaddr", "port", "dbname", "user", "password", "service"];
    let mut before_equals = text.rsplit('=').skip(1);
    before_equals.any(|part| part.split_whitespace().next_back().is_some_and(|key| keys.contains(&key)))
}

impl Target {
    /// Returns whether traffic to this target may leave the machine.
    pub(super) fn is_remote(&self) -> bool {
        match (&self.host, self.address) {
            (_, Some(address)) => !address.is_loopback(),
            (Host::Tcp(name), None) => {
                name != "localhost" && !name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
            }
            #[cfg(unix)]
            (Host::Unix(_), None) => false,
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let port = self.port;
        match &self.host {
            Host::Tcp(name) if name.contains(':') => write!(f, "[{name}]:{port}"),
            Host::Tcp(name) => write!(f, "{name}:{port}"),
            #[cfg(unix)]
            Host::Unix(path) => write!(f, "{} (port {port})", path.display()),
        }
    }
}

/// The values of the `host`, `hostaddr` and `port` parameters, with `None` for an empty entry.
///
/// A URL can name hosts both in its authority part and in its query string. This parser uses both sets, as
/// release 0.1.0 did, whereas libpq lets the query string's hosts replace the others.
#[derive(Default)]
struct HostList {
    hosts: Vec<Option<Host>>,
    addresses: Vec<Option<IpAddr>>,
    /// One list for each `port` parameter.
    ports: Vec<Vec<u16>>,
}

impl HostList {
    fn into_targets(mut self) -> Result<Vec<Target>, String> {
        let count = self.hosts.len().max(self.addresses.len());
        if self.hosts.len() != self.addresses.len()
            && self.hosts.iter().any(Option::is_some)
            && self.addresses.iter().any(Option::is_some)
        {
            return Err("host and hostaddr have different numbers of entries".to_owned());
        }
        let fits = |ports: &Vec<u16>| ports.len() <= 1 || ports.len() == count;
        let ports = Some(self.ports.concat()).filter(fits).or_else(|| self.ports.pop().filter(fits));
        let ports = ports.ok_or("port needs one entry, or one for each host")?;
        let target = |index: usize| {
            let address = self.addresses.get(index).copied().flatten();
            let host = self.hosts.get(index).cloned().flatten();
            let host = host.or_else(|| Some(Host::Tcp(address?.to_string())))?;
            Some(Target { host, address, port: ports.get(index).or(ports.first()).copied().unwrap_or(PORT) })
        };
        let targets: Vec<Target> = (0..count).filter_map(target).collect();
        if targets.is_empty() { Err("it names no host".to_owned()) } else { Ok(targets) }
    }
}

/// The value of a connection parameter. Parse errors name the key but never quote the value.
#[derive(Clone, Copy)]
struct Value<'a> {
    key: &'a str,
    bytes: &'a [u8],
}

impl<'a> Value<'a> {
    fn text(self) -> Result<&'a str, String> {
        str::from_utf8(self.bytes).map_err(|_| format!("{} is not UTF-8", self.key))
    }

    /// Parses the value. Returns `None` if it is empty.
    fn parsed<T: FromStr>(self) -> Result<Option<T>, String> {
        let text = Some(self.text()?).filter(|text| !text.is_empty());
        text.map(str::parse).transpose().map_err(|_| format!("invalid value for {}", self.key))
    }

    /// Parses a number of seconds. Returns `None` if the value is empty, zero or negative, and the caller
    /// then uses the default.
    fn seconds(self) -> Result<Option<Duration>, String> {
        let seconds = self.parsed::<i64>()?.filter(|seconds| *seconds > 0);
        Ok(seconds.map(|seconds| Duration::from_secs(seconds.unsigned_abs().min(u32::MAX.into()))))
    }

    fn host(self) -> Result<Option<Host>, String> {
        #[cfg(unix)]
        if self.bytes.starts_with(b"/") {
            use std::os::unix::ffi::OsStrExt as _;
            return Ok(Some(Host::Unix(std::ffi::OsStr::from_bytes(self.bytes).into())));
        }
        Ok(self.parsed()?.map(Host::Tcp))
    }

    fn list<T>(self, entry: impl Fn(Self) -> Result<T, String>) -> Result<Vec<T>, String> {
        self.bytes.split(|byte| *byte == b',').map(|bytes| entry(Self { bytes, ..self })).collect()
    }

    fn one_of<T: Copy>(self, choices: &[(&str, T)]) -> Result<T, String> {
        let choice = choices.iter().find(|(name, _)| name.as_bytes().eq_ignore_ascii_case(self.bytes));
        choice.map(|(_, meaning)| *meaning).ok_or_else(|| {
            let names: Vec<&str> = choices.iter().map(|(name, _)| *name).collect();
            format!("{} supports only {}", self.key, names.join(", "))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Release 0.1.0 parsed URLs with `tokio-postgres`, so their meaning must not change.
    #[test]
    fn url_parsing_matches_tokio_postgres() {
        for url in [
            "postgres://db",
            "postgresql://ann@db:7/a%20b",
            "postgres://an%40n:p/a:s%ff%s+@one,[::1]:2,three:/names",
            "postgres://ann:@one:1/names?host=two&port=2",
            "postgres://ann@one:1/names?host=two&user=bob&dbname=other&password=a=b&",
            "postgres:///names?host=/run/a,b&port=9",
            "postgres://%2Frun%2Fpostgresql/names?options=-c%20a%3Db",
            "postgres://one,two/?hostaddr=192.0.2.1,192.0.2.2",
        ] {
            let (ours, theirs) = (Options::parse(url).unwrap(), url.parse::<Config>().unwrap());
            let hosts: Vec<Host> = ours.targets.iter().map(|target| target.host.clone()).collect();
            assert_eq!(hosts, theirs.get_hosts(), "{url}");
            for (index, target) in ours.targets.iter().enumerate() {
                let ports = theirs.get_ports();
                assert_eq!(Some(&target.port), ports.get(index).or(ports.first()), "{url}");
                assert_eq!(target.address.as_ref(), theirs.get_hostaddrs().get(index), "{url}");
            }
            assert_eq!(ours.config.get_user(), theirs.get_user(), "{url}");
            assert_eq!(ours.config.get_password(), theirs.get_password(), "{url}");
            assert_eq!(ours.config.get_dbname(), theirs.get_dbname(), "{url}");
            assert_eq!(ours.config.get_options(), theirs.get_options(), "{url}");
        }
    }

    #[test]
    fn key_value_parser_handles_quotes_escapes_and_repeated_keys() {
        let text = r" host=old host = one,two port=7 user=a\ b password='it\'s \\ =' dbname='' ";
        let options = Options::parse(text).unwrap();
        let targets: Vec<String> = options.targets.iter().map(Target::to_string).collect();
        assert_eq!(targets, ["one:7", "two:7"]);
        assert_eq!(options.config.get_user(), Some("a b"));
        assert_eq!(options.config.get_password(), Some(br"it's \ =".as_slice()));
        assert_eq!(options.config.get_dbname(), None);
    }

    #[test]
    fn socket_settings_replace_the_defaults() {
        let options = Options::parse("host=db tcp_user_timeout=1500 keepalives_idle=9 keepalives_count=0");
        let config = options.unwrap().config;
        assert_eq!(config.get_tcp_user_timeout(), Some(&Duration::from_millis(1500)));
        assert_eq!(config.get_keepalives_idle(), Duration::from_secs(9));
        assert_eq!(config.get_keepalives_retries(), Some(KEEPALIVE.2));
    }
}
