//! Load generator for a directory. Like a real client, each client has one request in flight.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use peerchannel_security::Identity;
use peerchannel_transport::{ConnectError, ControlStream, Endpoint, EndpointConfig};
use peerchannel_wire::limits::RESOLVER_FRAME_MAX;
use peerchannel_wire::{MeshKey, NodeId, RESOLVER_ALPN, ResolverReply, ResolverRequest};
use tokio::task::JoinSet;

use crate::Result;

/// Number of concurrent connections.
pub(crate) const CLIENTS: usize = 256;

/// Number of UDP ports that the benchmark's clients share. Each port has its own node identity.
const PORTS: usize = 4;

/// Sampling interval for replies. Clients decode only one reply in this many, so that the directory is the
/// bottleneck rather than the clients.
const DECODE_EVERY: usize = 16;

/// Number of nodes that a resolve request asks for.
const NODES: u32 = 16;

/// Builds a request from the client's index and the request's index.
type RequestFn = Arc<dyn Fn(usize, usize) -> ResolverRequest + Send + Sync>;

/// Connected clients.
pub(crate) struct Clients {
    streams: Vec<ControlStream>,
    // Keeps the ports open.
    _endpoints: Vec<Endpoint>,
}

/// The latency of each reply, sorted.
pub(crate) struct Delays(Vec<Duration>);

impl Delays {
    /// Returns the latency at quantile `share`, in ms.
    pub(crate) fn quantile_ms(&self, share: f64) -> f64 {
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, clippy::cast_precision_loss)]
        let at = (self.0.len() as f64 * share) as usize;
        self.0.get(at).map_or(f64::NAN, |delay| delay.as_secs_f64() * 1e3)
    }
}

/// Generates resolve requests that cycle through `meshes`.
pub(crate) fn resolve(meshes: &[MeshKey]) -> RequestFn {
    let meshes: Arc<[MeshKey]> = meshes.into();
    Arc::new(move |client, count| ResolverRequest::Resolve {
        mesh: meshes[place(client, count, meshes.len())],
        nodes_max: NODES,
    })
}

/// Generates register requests that cycle through `meshes`.
pub(crate) fn register(meshes: &[MeshKey]) -> RequestFn {
    let meshes: Arc<[MeshKey]> = meshes.into();
    Arc::new(move |client, count| ResolverRequest::Register {
        mesh: meshes[place(client, count, meshes.len())],
        addresses: vec![([127, 0, 0, 1], 4000).into()],
    })
}

/// Returns the index of the mesh that a client's request names, so that requests are spread over all meshes.
///
/// The index advances by a fixed step with each request. The step is coprime to powers of ten, so a client
/// visits every mesh before it repeats one.
const fn place(client: usize, count: usize, meshes: usize) -> usize {
    (client / PORTS * 157 + count * 7919) % meshes
}

impl Clients {
    /// Connects all clients, one after another, to the directory at `place`, which has the form
    /// `NODEKEY@ADDR`.
    pub(crate) async fn connect(place: &str) -> Result<Self> {
        let (key, address) = place.split_once('@').ok_or("the directory did not start")?;
        let (key, address): (NodeId, SocketAddr) = (key.parse()?, address.parse()?);
        let mut config = EndpointConfig::default();
        config.alpn = RESOLVER_ALPN.to_vec();
        config.listen = ([127, 0, 0, 1], 0).into();
        let ports = (0..PORTS).map(|_| Endpoint::bind(&Identity::generate(), config.clone()));
        let endpoints = ports.collect::<std::result::Result<Vec<_>, _>>()?;
        let mut streams = Vec::new();
        for endpoint in endpoints.iter().cycle().take(CLIENTS) {
            let connection = loop {
                match endpoint.connect(address, Some(key)).await {
                    Err(ConnectError::Busy { .. }) => tokio::time::sleep(Duration::from_millis(5)).await,
                    connected => break connected?,
                }
            };
            let mut stream = connection.open_control().await?;
            stream.set_frame_limit(RESOLVER_FRAME_MAX);
            streams.push(stream);
        }
        Ok(Self { streams, _endpoints: endpoints })
    }

    /// Runs a closed loop: each client sends its next request as soon as it has a reply. Returns the number
    /// of replies per second and the total number of replies.
    pub(crate) async fn closed_loop(
        &mut self,
        time: Duration,
        make_request: RequestFn,
    ) -> Result<(f64, f64)> {
        let started = Instant::now();
        #[expect(clippy::cast_precision_loss)]
        let answers = self.ask(time, None, make_request).await?.0.len() as f64;
        Ok((answers / started.elapsed().as_secs_f64(), answers))
    }

    /// Sends `rate` requests per second across all clients, regardless of reply latency.
    pub(crate) async fn paced(
        &mut self,
        time: Duration,
        rate: f64,
        make_request: RequestFn,
    ) -> Result<Delays> {
        #[expect(clippy::cast_precision_loss)]
        let pause = Duration::from_secs_f64(self.streams.len() as f64 / rate);
        self.ask(time, Some(pause), make_request).await
    }

    async fn ask(
        &mut self,
        time: Duration,
        pause: Option<Duration>,
        make_request: RequestFn,
    ) -> Result<Delays> {
        let (started, mut asking) = (Instant::now(), JoinSet::new());
        let count = u32::try_from(self.streams.len())?;
        for (client, stream) in self.streams.drain(..).enumerate() {
            let make_request = make_request.clone();
            // Stagger the clients over one interval.
            let first = started + pause.unwrap_or_default() * u32::try_from(client)? / count;
            asking.spawn(run_client(client, stream, make_request, first, pause, started + time));
        }
        let mut delays = Vec::new();
        while let Some(asked) = asking.join_next().await {
            let (stream, of_client) = asked??;
            self.streams.push(stream);
            delays.extend(of_client);
        }
        delays.sort_unstable();
        Ok(Delays(delays))
    }
}

async fn run_client(
    client: usize,
    mut stream: ControlStream,
    make_request: RequestFn,
    first: Instant,
    pause: Option<Duration>,
    until: Instant,
) -> Result<(ControlStream, Vec<Duration>)> {
    let (mut delays, mut due) = (Vec::new(), first);
    loop {
        let now = Instant::now();
        if now.max(due) >= until {
            return Ok((stream, delays));
        }
        // If the previous reply delayed this request, its latency counts from when it was due.
        let asked = match pause {
            Some(_) if due < now => due,
            Some(_) => {
                tokio::time::sleep_until(due.into()).await;
                Instant::now()
            }
            None => now,
        };
        due += pause.unwrap_or_default();
        let number = delays.len();
        stream.send(make_request(client, number).encode(number as u64)).await?;
        let reply = stream.recv().await?.ok_or("the directory closed a stream")?;
        delays.push(asked.elapsed());
        if number % DECODE_EVERY != 0 {
            continue;
        }
        match ResolverReply::decode(reply)? {
            (_, ResolverReply::Registered { .. }) => {}
            (_, ResolverReply::Resolved(nodes)) if !nodes.is_empty() => {}
            (_, other) => return Err(format!("the directory answered {other:?}").into()),
        }
    }
}
