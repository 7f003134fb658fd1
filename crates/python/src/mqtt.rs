//! The Python class of an MQTT listener.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use peerchannel::Mesh;
use peerchannel_mqtt::{Broker, BrokerOptions, BrokerStats, Endpoint, MosquittoConf, StartError};
use pyo3::prelude::*;

use crate::arguments::Count;
use crate::failure::Failure;
use crate::lock;
use crate::pending::Pending;
use crate::runtime::{Local, Runtime};
use crate::values::converted_by_pyo3;

/// The keyword arguments of `Mesh.serve_mqtt`.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct Options {
    listen: Vec<String>,
    password_file: Option<PathBuf>,
    acl_file: Option<PathBuf>,
    allow_anonymous: bool,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
    client_ca: Option<PathBuf>,
    crl: Option<PathBuf>,
    copies: Option<Count<usize>>,
    max_sessions: Count<usize>,
    require_certificate: bool,
    allow_x509v1: bool,
    proxy_protocol: bool,
}

impl Options {
    pub(crate) fn build(self) -> Result<BrokerOptions, Failure> {
        if self.listen.is_empty() || (self.key.is_some() && self.cert.is_none()) {
            return Err(Failure::invalid("listen needs an endpoint, and key needs cert"));
        }
        let mut options = BrokerOptions::default().max_sessions(self.max_sessions.0);
        for text in &self.listen {
            let endpoint = text.parse::<Endpoint>();
            options = options
                .listen(endpoint.map_err(|error| Failure::invalid(format!("listen={text:?}: {error}")))?);
        }
        options = self.password_file.into_iter().fold(options, BrokerOptions::password_file);
        options = self.acl_file.into_iter().fold(options, BrokerOptions::acl_file);
        options = self.client_ca.into_iter().fold(options, BrokerOptions::client_ca);
        options = self.crl.into_iter().fold(options, BrokerOptions::crl);
        options = self.copies.into_iter().fold(options, |options, Count(copies)| options.copies(copies));
        if let Some(chain) = self.cert {
            options = options.certificate(&chain, self.key.as_ref().unwrap_or(&chain));
        }
        if self.require_certificate {
            options = options.require_certificate();
        }
        if self.allow_x509v1 {
            options = options.allow_x509v1();
        }
        if self.proxy_protocol {
            options = options.proxy_protocol();
        }
        Ok(if self.allow_anonymous { options.allow_anonymous() } else { options })
    }
}

/// The arguments of `Mesh.serve_mosquitto_conf`.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct ConfOptions {
    path: PathBuf,
    copies: Option<Count<usize>>,
    max_sessions: Count<usize>,
}

impl ConfOptions {
    /// Reads the file, which blocks.
    pub(crate) fn build(self) -> Result<BrokerOptions, Failure> {
        let conf = MosquittoConf::read(self.path).map_err(failure)?;
        let mut options = BrokerOptions::default().mosquitto_conf(conf).max_sessions(self.max_sessions.0);
        if let Some(Count(copies)) = self.copies {
            options = options.copies(copies);
        }
        Ok(options)
    }
}

/// A running listener, or the counters of one that has stopped.
type State = Arc<Mutex<Result<Broker, BrokerStats>>>;

/// The listener of one node, which stops before the node leaves.
#[derive(Default)]
pub(crate) struct Slot(tokio::sync::Mutex<Option<State>>);

impl Slot {
    /// Starts the listener. `options` is called once no other start or stop is in progress.
    pub(crate) async fn start(
        &self,
        runtime: &'static Runtime,
        mesh: &Mesh,
        options: impl FnOnce() -> Result<BrokerOptions, Failure>,
    ) -> Result<MqttListener, Failure> {
        let mut slot = self.0.lock().await;
        let options = options()?;
        if slot.as_ref().is_some_and(|state| lock(state).is_ok()) {
            return Err(Failure::invalid(
                "this node already has an MQTT listener: give it several endpoints",
            ));
        }
        let broker = Broker::start(mesh, options).await.map_err(failure)?;
        let endpoints = broker.endpoints().iter().map(ToString::to_string).collect();
        let state = slot.insert(Arc::new(Mutex::new(Ok(broker)))).clone();
        Ok(MqttListener { state: Local::new(runtime, state), endpoints })
    }

    pub(crate) async fn stop(&self) {
        if let Some(state) = self.0.lock().await.take() {
            stop(&state).await;
        }
    }
}

#[pyclass(frozen, module = "peerchannel._native")]
pub(crate) struct MqttListener {
    state: Local<State>,
    #[pyo3(get)]
    endpoints: Vec<String>,
}

converted_by_pyo3!(MqttListener);

#[pymethods]
impl MqttListener {
    fn stats(&self) -> PyResult<BTreeMap<&'static str, u64>> {
        Ok(stats(&lock(self.state.get()?)).fields().collect())
    }

    fn stop(&self) -> PyResult<Pending> {
        let state = self.state.get()?.clone();
        Ok(Pending::spawn(self.state.runtime(), async move {
            stop(&state).await;
            Ok(())
        }))
    }
}

fn stats(state: &Result<Broker, BrokerStats>) -> BrokerStats {
    state.as_ref().map_or_else(|stats| *stats, Broker::stats)
}

async fn stop(state: &State) {
    let running = {
        let mut state = lock(state);
        let last = stats(&state);
        std::mem::replace(&mut *state, Err(last))
    };
    if let Ok(broker) = running {
        broker.stop().await;
    }
}

fn failure(error: StartError) -> Failure {
    match error {
        StartError::NotStandalone => {
            Failure::invalid("an MQTT listener must also work alone: join with config={\"standalone\": True}")
        }
        StartError::Unauthenticated(_) => Failure::invalid(format!(
            "{error}: give password_file or client_ca, or else allow_anonymous=True"
        )),
        StartError::Conflict(_) => Failure::invalid(error),
        StartError::Left => Failure::Left,
        StartError::Bind { ref source, .. } => Failure::new("MqttError", format!("{error}: {source}")),
        _ => Failure::new("MqttError", error),
    }
}
