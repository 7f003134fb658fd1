//! The reading of `mosquitto.conf` and its included files, line by line.

use std::net::{Ipv6Addr, UdpSocket};
use std::path::{Path, PathBuf};

use super::bridge::BridgeConf;
use super::listener::{Listener, Security};
use super::{MosquittoConf, Objection, Value, unsupported};
use crate::files::{self, split_word};
use crate::options::{Files, StartError};

/// The index of the listener that has no `listener` line. Each file's directives apply to it until such a line.
const DEFAULT: usize = 0;

pub(super) fn read(path: &Path) -> Result<MosquittoConf, StartError> {
    let mut reader = Reader { listeners: vec![Listener::at("the default listener")], ..Reader::default() };
    reader.read_file(path)?;
    reader.check_bridges();
    reader.translate_listeners();
    reader.translate_persistence();
    if reader.errors.is_empty() {
        return Ok(reader.conf);
    }
    Err(files::invalid(path)(format!("change or remove these settings:\n  {}", reader.errors.join("\n  "))))
}

#[derive(Debug, Default)]
struct Reader {
    conf: MosquittoConf,
    errors: Vec<String>,
    listeners: Vec<Listener>,
    /// The listener to which directives apply.
    current: usize,
    is_in_included_file: bool,
    has_per_listener_settings: bool,
    security: Security,
    is_persistent: bool,
    persistence_location: PathBuf,
    persistence_file: Option<PathBuf>,
}

impl Reader {
    fn read_file(&mut self, path: &Path) -> Result<(), StartError> {
        let text = files::read_text(path)?;
        for (number, line) in files::lines(text.as_str()) {
            let place = format!("{}:{number}", path.display());
            match line.map(split_word) {
                Ok((name, value)) => {
                    // The value is not shown, because it can be a password.
                    let place = format!("{place}: {}", name.escape_debug());
                    if let Err(objection) = self.apply(&place, name, Value(value)) {
                        self.object(&place, objection);
                    }
                }
                Err(problem) => self.object(&place, Objection::Error(problem)),
            }
        }
        Ok(())
    }

    fn object(&mut self, place: &str, objection: Objection) {
        match objection {
            Objection::Warning(text) => self.conf.warnings.push(format!("{place}: {text}")),
            Objection::Error(text) => self.errors.push(format!("{place}: {text}")),
        }
    }

    fn apply(&mut self, place: &str, name: &str, value: Value<'_>) -> Result<(), Objection> {
        let listener = &mut self.listeners[self.current];
        let security =
            if self.has_per_listener_settings { &mut listener.security } else { &mut self.security };
        if let Some(result) = security.set(name, value).or_else(|| listener.set(name, value)) {
            return result;
        }
        if let Some(bridge) = self.conf.bridges.last_mut()
            && bridge.set(name, value)?
        {
            return Ok(());
        }
        match name {
            "include_dir" => self.include(&value.path()?)?,
            "listener" => self.begin_listener(place, value)?,
            "port" | "bind_address" if self.current != DEFAULT => {
                return Err(Objection::error(
                    "releases of Mosquitto differ in which listener the next lines concern: write it as a listener line",
                ));
            }
            "port" => self.listeners[DEFAULT].port = Some(value.port()?),
            "bind_address" => self.listeners[DEFAULT].host = Some(value.word().to_owned()),
            "per_listener_settings" => {
                self.has_per_listener_settings = value.switch()?;
                if self.has_per_listener_settings && self.security != Security::default() {
                    return Err(Objection::error(
                        "it must precede allow_anonymous, password_file and acl_file",
                    ));
                }
            }
            "message_size_limit" => self.conf.payload_max = value.limit()?,
            "max_packet_size" => self.conf.packet_max = value.limit()?,
            "persistence" | "retained_persistence" => self.is_persistent = value.switch()?,
            "persistence_location" => self.persistence_location = value.path()?,
            "persistence_file" => self.persistence_file = Some(value.path()?),
            "connection" => self.conf.bridges.push(BridgeConf::new(place, value)?),
            _ => unsupported::check(name, value)?,
        }
        Ok(())
    }

    fn begin_listener(&mut self, place: &str, value: Value<'_>) -> Result<(), Objection> {
        self.current = self.listeners.len();
        self.listeners.push(Listener::at(place));
        let listener = &mut self.listeners[self.current];
        let host = Value(split_word(value.0).1).word();
        listener.is_skipped = true;
        let port = value.port()?;
        if port == 0 && host.contains('/') {
            return Err(Objection::warning("this listener is not opened, because it is a Unix socket"));
        }
        listener.is_skipped = false;
        listener.port = Some(port);
        if !host.is_empty() && !host.starts_with('#') {
            listener.host = Some(host.to_owned());
        }
        Ok(())
    }

    fn include(&mut self, folder: &Path) -> Result<(), Objection> {
        if self.is_in_included_file {
            return Err(Objection::error("only the main file may include others"));
        }
        let paths =
            included_files(folder).map_err(|error| Objection::Error(format!("{folder:?}: {error}")))?;
        let current = self.current;
        self.is_in_included_file = true;
        for path in paths {
            self.current = DEFAULT;
            if let Err(error) = self.read_file(&path) {
                self.errors.push(error.to_string());
            }
        }
        self.is_in_included_file = false;
        self.current = current;
        Ok(())
    }

    fn translate_listeners(&mut self) {
        let mut listeners = std::mem::take(&mut self.listeners);
        let has_others = listeners.len() > 1;
        let default = &mut listeners[DEFAULT];
        let is_portless = default.port.is_none() && default.host.is_none();
        if is_portless {
            // Releases of Mosquitto differ in whether such settings open port 1883.
            if default.has_transport_settings() || (has_others && default.has_password_file()) {
                let text = "the settings of a listener, such as certfile, need a listener line before them in their file";
                self.errors.push(text.to_owned());
            }
            if has_others {
                default.is_skipped = true;
                if default.security != Security::default() {
                    let text = "with per_listener_settings, allow_anonymous and acl_file have no effect before a listener line";
                    self.conf.warnings.push(text.to_owned());
                }
            } else {
                // Mosquitto's local only mode.
                default.host = Some("127.0.0.1".to_owned());
                default.security.allow_anonymous_by_default();
                self.security.allow_anonymous_by_default();
            }
        }
        if !has_others && is_portless && has_ipv6_loopback() {
            let mut second = listeners[DEFAULT].clone();
            second.host = Some("::1".to_owned());
            listeners.push(second);
        }
        for listener in listeners.iter().filter(|listener| !listener.is_skipped) {
            let security = if self.has_per_listener_settings { &listener.security } else { &self.security };
            match listener.translate(security) {
                Ok((endpoint, policy)) if policy.allows_anonymous || policy.has_logins() => {
                    self.check_files(&policy.files);
                    self.conf.endpoints.push((endpoint, policy));
                }
                Ok((endpoint, _)) => {
                    let mut text = format!(
                        "no client could log in at {endpoint}: add a password_file, or allow_anonymous true"
                    );
                    if self.has_per_listener_settings {
                        text += ", after this line, because per_listener_settings is true";
                    }
                    self.object(&listener.place, Objection::Error(text));
                }
                Err(problem) => self.object(&listener.place, Objection::Error(problem)),
            }
        }
        if self.conf.endpoints.is_empty() && self.errors.is_empty() {
            self.errors.push("none of the listeners is one for MQTT over TCP or WebSocket".to_owned());
        }
    }

    /// Names all missing files at once. The listener reads them only when it starts.
    fn check_files(&mut self, files: &Files) {
        let (chain, key) = files.identity.clone().unzip();
        for (name, path) in [
            ("password_file", &files.passwords),
            ("acl_file", &files.acl),
            ("certfile", &chain),
            ("keyfile", &key),
            ("cafile", &files.client_ca),
            ("crlfile", &files.crl),
        ] {
            if let Some(path) = path
                && let Err(error) = path.metadata()
            {
                let text = format!("{name} {path:?}: {error}");
                if !self.errors.contains(&text) {
                    self.errors.push(text);
                }
            }
        }
    }

    fn check_bridges(&mut self) {
        // An invalid line would be reported as a missing one too.
        if !self.errors.is_empty() {
            return;
        }
        for (index, bridge) in self.conf.bridges.iter().enumerate() {
            let is_duplicate = self.conf.bridges[..index].iter().any(|other| other.name == bridge.name);
            let problem = if is_duplicate { Some("another bridge has this name") } else { bridge.problem() };
            self.errors.extend(problem.map(|problem| format!("{}: {problem}", bridge.place)));
        }
    }

    fn translate_persistence(&mut self) {
        if !self.is_persistent {
            return;
        }
        self.conf.store = Some(self.persistence_location.join("peerchannel.store"));
        let file = self.persistence_file.as_deref().unwrap_or("mosquitto.db".as_ref());
        self.conf.database = Some(self.persistence_location.join(file));
    }
}

fn has_ipv6_loopback() -> bool {
    UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok()
}

/// Returns the files that end in `.conf`, in Mosquitto's order: by letter, and upper case before lower case.
fn included_files(folder: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in folder.read_dir()? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "conf") {
            paths.push(path);
        }
    }
    paths.sort_by_cached_key(|path| {
        let bytes = path.as_os_str().as_encoded_bytes();
        bytes.iter().map(|byte| (byte.to_ascii_uppercase(), *byte)).collect::<Vec<_>>()
    });
    Ok(paths)
}
