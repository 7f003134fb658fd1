//! The translation of `mosquitto.conf` into a listener's options, by the rules of Mosquitto 2 (mosquitto.conf(5)).
//!
//! Every directive is honored, has no effect in Mosquitto either, or is named. One that would leave the listener less
//! protected than Mosquitto is an error, and any other is a warning.

pub(crate) mod bridge;
pub(crate) mod database;
mod limits;
mod listener;
mod log;
mod plugin;
mod reader;
pub(crate) mod rule;
mod unsupported;

#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::str::FromStr;

use crate::endpoint::{Endpoint, Scheme};
use crate::engine::MessageRules;
use crate::limits::Limits;
use crate::policy::Policy;
use crate::start_error::StartError;

/// The settings of a `mosquitto.conf`, for [`BrokerOptions::mosquitto_conf`](crate::BrokerOptions::mosquitto_conf).
///
/// ```no_run
/// use peerchannel_mqtt::{BrokerOptions, MosquittoConf};
///
/// let conf = MosquittoConf::read("/etc/mosquitto/mosquitto.conf")?;
/// let options = BrokerOptions::default().mosquitto_conf(conf);
/// # Ok::<(), peerchannel_mqtt::StartError>(())
/// ```
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct MosquittoConf {
    pub(crate) endpoints: Vec<(Endpoint, Policy)>,
    pub(crate) unix_sockets: Vec<(PathBuf, Scheme, Policy)>,
    /// The limits that are not those of one `listener`.
    pub(crate) limits: Limits,
    pub(crate) rules: MessageRules,
    pub(crate) sessions_max: Option<usize>,
    pub(crate) sys_interval_s: Option<u16>,
    pub(crate) log: log::LogConf,
    pub(crate) packet_max: Option<usize>,
    pub(crate) bridges: Vec<bridge::BridgeConf>,
    /// Where Mosquitto would keep its state.
    pub(crate) database: Option<PathBuf>,
    /// Whether its name is absolute, although it is in the `persistence_location`.
    pub(crate) has_absolute_database: bool,
    store: Option<PathBuf>,
    /// The value of `user`.
    user: Option<String>,
    path: PathBuf,
    warnings: Vec<String>,
}

impl MosquittoConf {
    /// Reads the file and those of its `include_dir`, which blocks.
    ///
    /// # Errors
    /// [`StartError::File`], which lists every line that is invalid, or concerns security and cannot be honored.
    pub fn read(path: impl AsRef<Path>) -> Result<Self, StartError> {
        reader::read(path.as_ref())
    }

    /// Leaves out the listeners, and keeps the limits of the first one, for tests on a simulated network.
    #[doc(hidden)]
    #[must_use]
    pub fn without_endpoints(self) -> Self {
        let limits = self.policies().next().map_or(&self.limits, |policy| &policy.limits).clone();
        Self { endpoints: Vec::new(), unix_sockets: Vec::new(), limits, ..self }
    }

    /// Returns the other directives that cannot be honored, each with its line and the reason. A starting broker logs
    /// them.
    #[must_use]
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Returns a folder for the node's store if the file has `persistence true`: `peerchannel.store` in the
    /// `persistence_location`.
    #[must_use]
    pub fn store(&self) -> Option<&Path> {
        self.store.as_deref()
    }

    /// Returns the size in bytes to which the file limits messages, if it does. The mesh's `max_message` should be at
    /// least that.
    #[must_use]
    pub fn max_message(&self) -> Option<usize> {
        self.rules.payload_max.into_iter().chain(self.packet_max).min()
    }

    /// Returns the paths of the listeners that are Unix sockets.
    pub fn unix_sockets(&self) -> impl Iterator<Item = &Path> {
        self.unix_sockets.iter().map(|(path, ..)| path.as_path())
    }

    /// Returns the value of `user`. A broker does not change the user of its process, so a program that runs as root must
    /// become this one before it starts the broker.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }

    /// Fails if the process is root, although the file names another user.
    ///
    /// # Errors
    /// [`StartError::File`]. [`Broker::start`](crate::Broker::start) checks this too.
    pub fn check_user(&self) -> Result<(), StartError> {
        match self.user() {
            Some(user) if user != "root" && is_root() => Err(crate::files::invalid(&self.path)(format!(
                "it has `user {}`, but this process is root: start it as that user",
                user.escape_debug()
            ))),
            _ => Ok(()),
        }
    }

    pub(crate) fn policies(&self) -> impl Iterator<Item = &Policy> {
        let of_unix = self.unix_sockets.iter().map(|(.., policy)| policy);
        self.endpoints.iter().map(|(_, policy)| policy).chain(of_unix)
    }
}

fn is_root() -> bool {
    #[cfg(unix)]
    return rustix::process::geteuid().is_root();
    #[cfg(not(unix))]
    return false;
}

/// What is wrong with a directive.
#[derive(Debug)]
enum Objection {
    /// The listener starts without it.
    Warning(String),
    Error(String),
}

impl Objection {
    fn warning(text: &str) -> Self {
        Self::Warning(text.to_owned())
    }

    fn error(text: &str) -> Self {
        Self::Error(text.to_owned())
    }
}

/// The text after a directive's name. As in Mosquitto, what follows a switch or a number is ignored.
#[derive(Debug, Clone, Copy)]
struct Value<'a>(&'a str);

impl<'a> Value<'a> {
    fn word(self) -> &'a str {
        crate::files::split_word(self.0).0
    }

    fn switch(self) -> Result<bool, Objection> {
        match self.word() {
            "true" | "1" => Ok(true),
            "false" | "0" => Ok(false),
            _ => Err(Objection::error("expected true or false")),
        }
    }

    /// Returns what follows the first word.
    fn rest(self) -> Self {
        Self(crate::files::split_word(self.0).1)
    }

    fn text(self) -> Result<String, Objection> {
        if self.0.is_empty() { Err(Objection::error("expected a value")) } else { Ok(self.0.to_owned()) }
    }

    fn number<T: FromStr>(self) -> Result<T, Objection> {
        self.word().parse().map_err(|_| Objection::error("expected a number of seconds"))
    }

    fn port(self) -> Result<u16, Objection> {
        self.word().parse().map_err(|_| Objection::error("expected a port from 1 to 65535"))
    }

    /// Returns a size in bytes, or `None` for 0, which sets no limit.
    fn limit(self) -> Result<Option<usize>, Objection> {
        let bytes = self.word().parse().map_err(|_| Objection::error("expected a number of bytes"))?;
        Ok((bytes > 0).then_some(bytes))
    }

    fn path(self) -> Result<PathBuf, Objection> {
        if self.0.is_empty() { Err(Objection::error("expected a path")) } else { Ok(self.0.into()) }
    }
}
