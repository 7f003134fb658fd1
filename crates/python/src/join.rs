//! Conversion of the keyword arguments of `peerchannel.join` into a [`Join`].

use std::net::SocketAddr;
use std::path::PathBuf;

use peerchannel::channel::Channels;
use peerchannel::error::ParseAddressError;
use peerchannel::options::{
    Cache, Setting, SettingKey, SettingValue, TrustedProxy, WebSocketOptions, WebSocketUrl, parse_address,
};
use peerchannel::{CertificateFiles, ChannelPattern, Config, Join, Limits, Role, StoreOptions};
use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::PyDict;

use crate::arguments::{Count, Options, Seconds, named};
use crate::failure::Failure;
use crate::mesh::Mesh;
use crate::pending::Pending;
use crate::runtime::Runtime;
use crate::secrets;

/// Starts joining a mesh.
#[pyfunction]
pub(crate) fn join(py: Python<'_>, options: Bound<'_, PyDict>) -> PyResult<Pending> {
    let options = Options(options);
    let runtime = Runtime::current(py)?;
    let (mesh, ticket_file) = (options.get::<String>("mesh")?, options.get::<PathBuf>("ticket_file")?);
    let password_file = options.get::<PathBuf>("password_file")?;
    let mut tickets = options.list::<String>("ticket")?;
    if password_file.is_some() && options.get::<String>("password")?.is_some() {
        return Err(PyValueError::new_err("give only one of password and password_file"));
    }
    // Checks every argument before a file is read or a task starts.
    let mut configure = configuration(&options)?;
    let (listen, advertise) = (options.get::<Address>("listen")?, options.list::<Address>("advertise")?);
    let listener = options.fields("websocket", "WebSocket")?.as_ref().map(Listener::new).transpose()?;
    options.get::<Seconds>("leave_timeout")?;
    let start = move || {
        configure.add(Join::listen, listen.map(|address| address.resolve("listen")).transpose()?);
        configure.add(Join::websocket, listener.map(Listener::resolve).transpose()?);
        for address in advertise {
            configure.add(Join::advertise, [address.resolve("advertise")?]);
        }
        tickets.extend(ticket_file.as_deref().map(secrets::ticket).transpose()?);
        let join = match mesh {
            Some(mesh) => peerchannel::Mesh::join(mesh),
            None if tickets.is_empty() => return Err(Failure::invalid("give a mesh name or a ticket")),
            None => peerchannel::Mesh::join_ticket(tickets.remove(0)),
        };
        let password = password_file.as_deref().map(secrets::password).transpose()?;
        let join = password.into_iter().fold(join, Join::password);
        Ok(configure.apply(tickets.into_iter().fold(join, Join::ticket)))
    };
    Ok(Pending::spawn(runtime, async move {
        let join = tokio::task::spawn_blocking(start).await??;
        let _forks = runtime.ports().delay_forks().await;
        Ok(Mesh::new(runtime, join.await?))
    }))
}

/// Deferred calls of [`Join`]'s builder methods, applied once the mesh's name is known.
#[derive(Default)]
struct Steps(Vec<Box<dyn FnOnce(Join) -> Join + Send>>);

impl Steps {
    fn add<T: Send + 'static>(&mut self, method: fn(Join, T) -> Join, values: impl IntoIterator<Item = T>) {
        for value in values {
            self.0.push(Box::new(move |join| method(join, value)));
        }
    }

    fn add_if(&mut self, method: fn(Join) -> Join, wanted: bool) {
        if wanted {
            self.0.push(Box::new(method));
        }
    }

    fn apply(self, join: Join) -> Join {
        self.0.into_iter().fold(join, |join, step| step(join))
    }
}

fn configuration(options: &Options<'_>) -> PyResult<Steps> {
    let mut steps = Steps::default();
    steps.add(Join::name, options.get::<String>("name")?);
    steps.add(Join::password, options.get::<String>("password")?);
    steps.add(
        Join::certificate,
        options.fields("certificate", "Certificate")?.as_ref().map(certificate).transpose()?,
    );
    steps.add(Join::member_file, options.get::<PathBuf>("member_file")?);
    steps.add_if(Join::open, options.flag("open")?);
    steps.add_if(Join::allow_weak_password, options.flag("allow_weak_password")?);
    steps.add_if(Join::literal_name, options.flag("literal_name")?);
    steps.add(Join::resolver, options.list::<String>("resolver")?);
    steps.add(Join::identity, options.get::<PathBuf>("identity")?);
    steps.add(Join::state_folder, options.get::<PathBuf>("state_folder")?);
    steps.add(Join::cache, cache(options)?);
    steps.add(Join::port_mapping, options.get("port_mapping")?);
    steps.add(Join::relay_for_others, options.get("relay_for_others")?);
    steps.add(Join::echo, options.get("echo")?);
    steps.add(Join::role, options.get::<String>("role")?.as_deref().map(role).transpose()?);
    steps.add(Join::store_with, options.fields("store", "Store")?.as_ref().map(store).transpose()?);
    steps.add(Join::outbox, options.get::<PathBuf>("outbox")?);
    steps.add(Join::config, options.get("config")?.as_ref().map(config).transpose()?);
    Ok(steps)
}

/// Builds the configuration from a dictionary. Its keys are those of `Config` in `_options.py`, which match
/// the library's field names.
fn config(settings: &Bound<'_, PyDict>) -> PyResult<Config> {
    let low_power = settings.get_item("low_power")?.map(|value| named("low_power", &value)).transpose()?;
    let mut config = if low_power == Some(true) { Config::low_power() } else { Config::default() };
    let mut parsed = Vec::new();
    for (name, value) in settings {
        let name: String = named("config", &name)?;
        if name == "low_power" {
            continue;
        }
        let key = SettingKey::find(&name).map_err(|_| {
            PyValueError::new_err(format!("config: {name:?} is not a key of peerchannel.Config"))
        })?;
        let text = match key.value(&config) {
            SettingValue::Switch(_) => named::<bool>(&name, &value)?.to_string(),
            SettingValue::Time(_) => named::<Seconds>(&name, &value)?.0.as_secs_f64().to_string(),
            _ => named::<Count<usize>>(&name, &value)?.0.to_string(),
        };
        parsed.push(Setting::new(&name, &text).map_err(Failure::invalid)?);
    }
    config.apply(&parsed);
    Ok(config)
}

/// Converts the argument `cache`, which is a switch or a folder.
fn cache(options: &Options<'_>) -> PyResult<Option<Cache>> {
    let cache = match options.flag("cache") {
        Ok(is_on) => is_on.then(Cache::new),
        Err(_) => Some(Cache::new().folder(options.required::<PathBuf>("cache")?)),
    };
    let password_file = options.get::<PathBuf>("password_file")?;
    Ok(cache.map(|cache| password_file.into_iter().fold(cache, Cache::password_file)))
}

fn certificate(fields: &Options<'_>) -> PyResult<CertificateFiles> {
    let certificate: PathBuf = fields.required("cert")?;
    let key = fields.get("key")?.unwrap_or_else(|| certificate.clone());
    let files = CertificateFiles::new(fields.required::<PathBuf>("ca")?, certificate, key);
    let passphrase = fields.get::<PathBuf>("key_password_file")?;
    let files = passphrase.into_iter().fold(files, CertificateFiles::key_password_file);
    let files =
        fields.list::<PathBuf>("trust_history")?.into_iter().fold(files, CertificateFiles::trust_history);
    Ok(fields.list::<PathBuf>("crl")?.into_iter().fold(files, CertificateFiles::revocations))
}

/// The checked fields of a `WebSocket`.
struct Listener {
    listen: Address,
    url: Option<WebSocketUrl>,
    certificate: Option<(PathBuf, PathBuf)>,
    proxies: Vec<TrustedProxy>,
    origins: Vec<String>,
}

impl Listener {
    fn new(fields: &Options<'_>) -> PyResult<Self> {
        let certificate = match (fields.get::<PathBuf>("cert")?, fields.get("key")?) {
            (Some(certificate), key) => Some((certificate.clone(), key.unwrap_or(certificate))),
            (None, Some(_)) => return Err(PyValueError::new_err("websocket: key needs cert")),
            (None, None) => None,
        };
        let url =
            fields.get::<String>("url")?.map(|url| url.parse()).transpose().map_err(Failure::invalid)?;
        let proxy = |text: &String| text.parse().map_err(|why| Failure::invalid(format!("{text:?}: {why}")));
        let proxies = fields.list::<String>("trusted_proxy")?.iter().map(proxy).collect::<Result<_, _>>()?;
        let origins = fields.list("allow_origin")?;
        Ok(Self { listen: fields.required("listen")?, url, certificate, proxies, origins })
    }

    /// Looks up the listen address, which blocks.
    fn resolve(self) -> Result<WebSocketOptions, Failure> {
        let options = WebSocketOptions::new(self.listen.resolve("websocket")?);
        let options = self.url.into_iter().fold(options, WebSocketOptions::url);
        let options = self.origins.into_iter().fold(options, WebSocketOptions::allow_origin);
        let options = self.proxies.into_iter().fold(options, WebSocketOptions::trusted_proxy);
        Ok(self
            .certificate
            .into_iter()
            .fold(options, |options, (chain, key)| options.certificate(chain, key)))
    }
}

fn store(fields: &Options<'_>) -> PyResult<StoreOptions> {
    let mut store = StoreOptions::new(fields.required::<PathBuf>("path")?);
    for rule in fields.list("keep")? {
        let rule = Options::of_dataclass("keep", &rule, "Keep")?;
        let pattern = ChannelPattern::new(&rule.required::<String>("pattern")?).map_err(Failure::invalid)?;
        let limits = Limits::default();
        let limits = rule.get("max_bytes")?.map_or(limits, |Count(bytes)| limits.bytes(bytes));
        let limits = rule.get("max_age")?.map_or(limits, |Seconds(age)| limits.age(age));
        store = store.keep(pattern, limits);
    }
    for id in fields.list::<String>("forget_archives")? {
        let invalid = |_| Failure::invalid(format!("{id:?} is not the id of an archive"));
        store = store.forget_archive(id.parse().map_err(invalid)?);
    }
    for pattern in fields.list::<String>("require_archive")? {
        store = store
            .require_archive(Channels::Matching(ChannelPattern::new(&pattern).map_err(Failure::invalid)?));
    }
    if let Some(Count(bytes)) = fields.get("outbox_bytes")? {
        store = store.outbox_bytes(bytes);
    }
    Ok(if fields.flag("outbox_only")? { store.outbox_only() } else { store })
}

fn role(name: &str) -> PyResult<Role> {
    match name {
        "auto" => Ok(Role::Auto),
        "custodian" => Ok(Role::Custodian),
        "transient" => Ok(Role::Transient),
        _ => Err(PyValueError::new_err(format!(
            "role: expected \"auto\", \"custodian\" or \"transient\", not {name:?}"
        ))),
    }
}

struct Address(String);

const EXPECTED_ADDRESS: &str =
    "expected an IP address and port such as '0.0.0.0:4000', ':4000' or 'HOST:4000'";

impl Address {
    /// Parses the value of `option`. This blocks while a host name is looked up.
    fn resolve(&self, option: &str) -> Result<SocketAddr, Failure> {
        parse_address(&self.0).map_err(|error| {
            Failure::invalid(match error {
                ParseAddressError::Syntax => format!("{option}: {EXPECTED_ADDRESS}, not {:?}", self.0),
                error => format!("{option}: {error}"),
            })
        })
    }
}

impl FromPyObject<'_, '_> for Address {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        match object.extract() {
            Ok(text) => Ok(Self(text)),
            Err(_) => Err(PyTypeError::new_err(format!("{EXPECTED_ADDRESS}, not {}", object.repr()?))),
        }
    }
}
