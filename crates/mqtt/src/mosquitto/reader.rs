//! The reading of `mosquitto.conf` and its included files, line by line.

use std::path::{MAIN_SEPARATOR_STR, Path, PathBuf};
use std::sync::Arc;

use super::bridge::{BridgeConf, StartType};
use super::limits::{self, EmptyIds, ListenerLimits};
use super::listener::{Addresses, Listener, Security};
use super::plugin::{Plugins, Scope};
use super::{MosquittoConf, Objection, Value, unsupported};
use crate::files::{self, split_word};
use crate::policy::{Files, Policy};
use crate::start_error::StartError;

/// The index of the listener that has no `listener` line. Each file's directives apply to it until such a line.
const DEFAULT: usize = 0;

pub(super) fn read(path: &Path) -> Result<MosquittoConf, StartError> {
    let mut reader = Reader { listeners: vec![Listener::at("the default listener")], ..Reader::default() };
    reader.conf.path = path.to_owned();
    reader.read_file(path)?;
    reader.check_bridges();
    reader.complete_bridges();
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
    empty_ids: EmptyIds,
    plugins: Plugins,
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
        let has_per_listener_settings = self.has_per_listener_settings;
        let empty_ids = if has_per_listener_settings { &mut listener.empty_ids } else { &mut self.empty_ids };
        if empty_ids.set(name, value)?
            || listener.limits.set(name, value)?
            || limits::set_global(&mut self.conf, name, value)?
            || self.conf.log.set(name, value)?
            || self.plugins.set(
                Scope { place, listener: self.current, has_per_listener_settings },
                name,
                value,
            )?
        {
            return Ok(());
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
            "message_size_limit" => self.conf.rules.payload_max = value.limit()?,
            "max_packet_size" => self.conf.packet_max = value.limit()?,
            "persistence" | "retained_persistence" => self.is_persistent = value.switch()?,
            "persistence_location" => self.persistence_location = value.path()?,
            "persistence_file" => self.persistence_file = Some(value.path()?),
            "user" => self.conf.user = Some(value.text()?),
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
        listener.port = Some(value.port()?);
        listener.is_skipped = false;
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
                for plugin in self.plugins.only_of(DEFAULT) {
                    let place = &plugin.place;
                    self.errors.push(format!(
                        "{place}: it would apply to no listener: use it after a listener line"
                    ));
                }
                if default.limits != ListenerLimits::default() || default.empty_ids != EmptyIds::default() {
                    let text = "the limits of a listener, such as max_connections, have no effect before a listener line";
                    self.conf.warnings.push(text.to_owned());
                }
                if default.security != Security::default() {
                    let text = "with per_listener_settings, allow_anonymous and acl_file have no effect before a listener line";
                    self.conf.warnings.push(text.to_owned());
                }
            } else {
                // Mosquitto's local only mode.
                default.host = Some("localhost".to_owned());
                default.security.allow_anonymous_by_default();
                self.security.allow_anonymous_by_default();
            }
        }
        if !self.has_per_listener_settings {
            self.empty_ids.apply(&mut self.conf.limits);
        }
        let has_tcp = listeners.iter().any(|listener| !listener.is_skipped && !listener.is_unix());
        let mut implied = Vec::new();
        for (index, listener) in listeners.iter().enumerate().filter(|(_, listener)| !listener.is_skipped) {
            let translated = self.translate_listener(index, listener);
            // A file whose Unix socket is unusable must still open its TCP ports.
            if has_tcp && listener.is_unix() {
                let problem = match &translated {
                    Ok((_, policy)) => find_unreadable(&policy.files),
                    Err(problem) => Some(problem.clone()),
                };
                if let Some(problem) = problem {
                    self.object(&listener.place, Objection::Warning(format!("it is not opened: {problem}")));
                    continue;
                }
            }
            match translated {
                Ok((Addresses::Tcp(endpoints), policy)) => {
                    self.check_files(&policy.files);
                    let mut endpoints = endpoints.into_iter().map(|endpoint| (endpoint, policy.clone()));
                    self.conf.endpoints.extend(endpoints.next());
                    implied.extend(endpoints);
                }
                Ok((Addresses::Unix(path, scheme), policy)) => {
                    self.check_files(&policy.files);
                    self.conf.unix_sockets.push((path, scheme, policy));
                }
                Err(problem) => self.object(&listener.place, Objection::Error(problem)),
            }
        }
        // The further addresses of a host name yield to a listener that names them.
        for (endpoint, policy) in implied {
            let is_taken = self.conf.endpoints.iter().any(|(other, _)| other.address == endpoint.address);
            if !is_taken {
                self.conf.endpoints.push((endpoint, policy));
            }
        }
        if self.conf.policies().next().is_none() && self.errors.is_empty() {
            self.errors.push("none of the listeners is one for MQTT".to_owned());
        }
    }

    fn translate_listener(&self, index: usize, listener: &Listener) -> Result<(Addresses, Policy), String> {
        let mut limits = self.conf.limits.clone();
        let mut security = self.security.clone();
        if self.has_per_listener_settings {
            security = listener.security.clone();
            listener.empty_ids.apply(&mut limits);
        }
        listener.limits.apply(index, &mut limits);
        for plugin in self.plugins.of_listener(index) {
            security.add_plugin(plugin)?;
        }
        let (addresses, policy) = listener.translate(&security)?;
        if !policy.allows_anonymous && !policy.has_logins() {
            let mut text =
                "no client could log in here: add a password_file, or allow_anonymous true".to_owned();
            if self.has_per_listener_settings {
                text += ", after this line, because per_listener_settings is true";
            }
            return Err(text);
        }
        Ok((addresses, Policy { limits: Arc::new(limits), ..policy }))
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

    fn complete_bridges(&mut self) {
        for bridge in &mut self.conf.bridges {
            if bridge.start_type == StartType::Lazy && !bridge.has_queue() {
                bridge.start_type = StartType::Automatic;
                let text = "start_type lazy is ignored, because the bridge queues nothing and would never connect again";
                self.conf.warnings.push(format!("{}: {text}", bridge.place));
            }
            bridge.queue = self.conf.limits.queue;
            bridge.queue.keeps_qos0 |= bridge.start_type == StartType::Lazy;
        }
    }

    fn translate_persistence(&mut self) {
        if !self.is_persistent {
            return;
        }
        self.conf.store = Some(self.persistence_location.join("peerchannel.store"));
        let file = self.persistence_file.as_deref().unwrap_or("mosquitto.db".as_ref());
        // Mosquitto concatenates the two, even if the file's name is absolute.
        let has_location = !self.persistence_location.as_os_str().is_empty();
        self.conf.has_absolute_database = has_location && file.has_root();
        let file = if has_location { file.strip_prefix(MAIN_SEPARATOR_STR).unwrap_or(file) } else { file };
        self.conf.database = Some(self.persistence_location.join(file));
    }
}

fn find_unreadable(files: &Files) -> Option<String> {
    files.paths().into_iter().find_map(|path| Some(format!("{path:?}: {}", std::fs::File::open(path).err()?)))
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
