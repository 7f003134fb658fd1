//! [`Broker`], the handle of a running listener.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use peerchannel::Mesh;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::auth::PolicyId;
use crate::driver::{self, Gate, Shared, Socket};
use crate::endpoint::{Endpoint, Scheme};
use crate::mosquitto::MosquittoConf;
use crate::options::BrokerOptions;
use crate::policy::Policy;
use crate::start_error::StartError;
use crate::stats::BrokerStats;

/// How long [`Broker::stop`] waits until the sessions are saved and the clients are told.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The policy that the options themselves describe. Those of a `mosquitto.conf` follow it.
const OWN_POLICY: PolicyId = 0;

/// An MQTT listener on a node. A node should have only one. Like every handle, it keeps the node in the mesh.
///
/// Stop it with [`stop`](Self::stop). Dropping it is like a crash, except that the other listeners notice at once.
#[must_use = "the listener stops when it is dropped"]
pub struct Broker {
    shared: Arc<Shared>,
    endpoints: Vec<Endpoint>,
    _tasks: JoinSet<()>,
}

impl Broker {
    /// Binds the endpoints, loads the mesh's sessions and retained messages, and begins to accept clients.
    ///
    /// The node must be [standalone](peerchannel::Join::standalone). If it has no neighbor, the call first
    /// [waits for one](BrokerOptions::neighbor_timeout). Cancel safe.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn start(mesh: &Mesh, options: BrokerOptions) -> Result<Self, StartError> {
        Self::start_boxed(mesh, options).await
    }

    /// Keeps the code of the listener's tasks in this crate.
    fn start_boxed(mesh: &Mesh, options: BrokerOptions) -> BoxFuture<'_, Result<Self, StartError>> {
        Box::pin(async move {
            options.validate()?;
            if !mesh.is_standalone() {
                return Err(StartError::NotStandalone);
            }
            driver::check_rights(mesh.rights())?;
            options.conf.check_user()?;
            warn_of_conf(mesh, &options.conf);
            let mut policies = vec![&options.policy];
            for policy in options.conf.policies() {
                if !policies.contains(&policy) {
                    policies.push(policy);
                }
            }
            let mut gates = Vec::new();
            for (id, policy) in policies.iter().enumerate() {
                gates.push(Gate::load(id, (*policy).clone()).await?);
            }
            let Bound { endpoints, sockets } = bind(&options)?;
            let mut tasks = JoinSet::new();
            let shared = driver::start(mesh, (&options, &endpoints), gates, &mut tasks).await?;
            shared.with(|engine| engine.set_log_topics(options.conf.log.topics()));
            for (socket, scheme, policy) in sockets {
                let id = policies.iter().position(|known| *known == policy).expect("each policy is listed");
                tasks.spawn(driver::accept(shared.clone(), id, scheme, socket));
            }
            Ok(Self { shared, endpoints, _tasks: tasks })
        })
    }

    /// Serves a client on a stream that the application has accepted, such as a Unix socket. `address` names the
    /// client in the log. The password and ACL files of the options apply, and not those of a `mosquitto.conf`.
    /// Must be called within a tokio runtime.
    pub fn serve(&self, stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static, address: &str) {
        driver::serve(&self.shared, OWN_POLICY, Box::new(stream), address);
    }

    /// Returns the TCP endpoints, with the ports that were picked.
    #[must_use]
    pub fn endpoints(&self) -> &[Endpoint] {
        &self.endpoints
    }

    /// Returns the listener's counters.
    #[must_use]
    pub fn stats(&self) -> BrokerStats {
        self.shared.with(|engine| engine.stats())
    }

    /// Disconnects the clients, publishes their wills, and waits up to 5 s until their sessions are saved. Call it
    /// before leaving the mesh. Dropping the future drops the listener.
    pub async fn stop(self) {
        self.shared.with(|engine| engine.stop());
        let stopped = async {
            while !self.shared.is_idle() {
                sleep(Duration::from_millis(10)).await;
            }
        };
        let _ = timeout(STOP_TIMEOUT, stopped).await;
    }
}

/// The sockets of a listener, and the endpoints of those that use TCP.
#[derive(Default)]
struct Bound<'a> {
    endpoints: Vec<Endpoint>,
    sockets: Vec<(Socket, Scheme, &'a Policy)>,
}

fn bind(options: &BrokerOptions) -> Result<Bound<'_>, StartError> {
    let mut bound = Bound::default();
    let own = options.endpoints.iter().map(|endpoint| (*endpoint, &options.policy));
    let of_conf = options.conf.endpoints.iter().map(|(endpoint, policy)| (*endpoint, policy));
    for (endpoint, policy) in own.chain(of_conf) {
        let (endpoint, socket) = Socket::bind(endpoint)?;
        bound.endpoints.push(endpoint);
        bound.sockets.push((socket, endpoint.scheme, policy));
    }
    for (path, scheme, policy) in &options.conf.unix_sockets {
        match Socket::bind_unix(path) {
            Ok(socket) => bound.sockets.push((socket, *scheme, policy)),
            Err(error) if bound.endpoints.is_empty() => return Err(crate::files::invalid(path)(error)),
            // The TCP ports are of use without it.
            Err(error) => tracing::warn!("MQTT clients cannot connect at the Unix socket {path:?}: {error}"),
        }
    }
    Ok(bound)
}

/// Logs what a listener on this node cannot honor.
fn warn_of_conf(mesh: &Mesh, conf: &MosquittoConf) {
    for warning in conf.warnings() {
        tracing::warn!("{warning}");
    }
    if conf.store().is_some() && mesh.store_status().is_none() {
        tracing::warn!("mosquitto.conf asks for persistence, but this node has no store");
    }
    let limit = mesh.max_message();
    if let Some(wanted) = conf.max_message().filter(|wanted| *wanted > limit) {
        tracing::warn!(
            "mosquitto.conf allows messages of {wanted} bytes, but the mesh's max_message is {limit}"
        );
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.shared.abandon();
    }
}

impl fmt::Debug for Broker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Broker").field("endpoints", &self.endpoints).finish_non_exhaustive()
    }
}
