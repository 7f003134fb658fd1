//! The dashboard's HTTP server. It serves the web page's files, streams updates to the page, and handles the
//! user's actions.

use std::fmt;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::http::{StatusCode, header};
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use axum::{Json, Router, middleware};
use futures_util::future::BoxFuture;
use peerchannel::{Mesh, NodeId};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::timeout;

use crate::assets::ASSETS;
use crate::connections;
use crate::failure::Failure;
use crate::groups::Groups;
use crate::guard::{Access, guard};
use crate::history::{Page, Query};
use crate::monitor::{Seen, Update, monitor};
use crate::mqtt::Listeners;
use crate::public_url::PublicUrl;

/// Maximum number of browser pages that receive updates concurrently. The server serializes one update per
/// second for each page.
const PAGES_MAX: usize = 32;

/// Maximum number of concurrent HTTP requests for channel history. It equals the number of history reads that
/// a node runs in parallel.
const READS_MAX: usize = 4;

/// Timeout for each of the two steps of publishing from the web page. First the mesh must accept the message,
/// and then a member must acknowledge it.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(5);

/// A web server that shows one mesh. Anyone with its [URL](Self::url) can read every message and publish.
pub struct Dashboard {
    listener: TcpListener,
    access: Access,
    demo: Option<mpsc::Sender<DemoRequest>>,
}

/// A request that the web page sends when the user clicks one of the [demo
/// controls](Dashboard::demo_controls).
#[derive(Debug)]
#[non_exhaustive]
pub struct DemoRequest {
    /// The requested action.
    pub action: DemoAction,
    /// The channel on which to send the result of the action. If the result is an error, the web page
    /// displays its text.
    pub reply: oneshot::Sender<Result<(), String>>,
}

/// An action requested through a demo control.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DemoAction {
    /// Stop the node with the given id abruptly, as a crash would.
    Kill(NodeId),
    /// Start one more node.
    Add,
}

impl Dashboard {
    /// Creates a dashboard that listens on the TCP port `port` of 127.0.0.1. Port 0 selects any free port.
    /// Cancel safe.
    ///
    /// # Errors
    /// Fails if the port cannot be bound.
    pub async fn bind(port: u16) -> io::Result<Self> {
        Self::bind_address((Ipv4Addr::LOCALHOST, port).into()).await
    }

    /// Creates a dashboard that listens on any TCP address, such as `0.0.0.0:8080` in a container.
    /// Cancel safe.
    ///
    /// The server speaks plain HTTP. It answers requests for `localhost` and, beyond loopback, for any IP
    /// address. Any other host name needs [`with_public_url`](Self::with_public_url).
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use peerchannel_dashboard::Dashboard;
    ///
    /// let dashboard = Dashboard::bind_address("127.0.0.1:0".parse()?).await?;
    /// let dashboard = dashboard.with_public_url("https://ops.example.org/mesh".parse()?);
    /// assert!(dashboard.url().starts_with("https://ops.example.org/mesh/"));
    /// println!("the reverse proxy must forward to {}", dashboard.local_address());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails if the address cannot be bound.
    #[allow(clippy::unused_async, reason = "the signature is public")]
    pub async fn bind_address(address: SocketAddr) -> io::Result<Self> {
        let listener = peerchannel::options::bind_tcp(address)?;
        Ok(Self { access: Access::new(listener.local_addr()?), listener, demo: None })
    }

    /// Sets the URL under which browsers reach this dashboard. The server then also accepts that host name,
    /// origin and path prefix, and [`url`](Self::url) begins with it. A reverse proxy may forward the prefix
    /// or strip it. Default: none.
    #[must_use]
    pub fn with_public_url(mut self, url: PublicUrl) -> Self {
        self.access.public = Some(url);
        self
    }

    /// Returns the page's URL, which contains this server's secret token. A server that listens on all
    /// interfaces and has no public URL gives a loopback URL.
    #[must_use]
    pub fn url(&self) -> String {
        self.access.url()
    }

    /// Returns the bound address, including the assigned port.
    #[must_use]
    pub const fn local_address(&self) -> SocketAddr {
        self.access.address
    }

    /// Returns whether the token and the messages may cross a network unencrypted. That is so if the server
    /// listens beyond loopback, or if its public URL is `http://` with a host other than loopback.
    #[must_use]
    pub fn is_plain_http_beyond_loopback(&self) -> bool {
        self.access.is_plain_http_beyond_loopback()
    }

    /// Adds buttons for killing and adding nodes to the web page. Returns a receiver that yields a request
    /// for each click. The dashboard does not run nodes itself, so the caller must handle these requests.
    pub fn demo_controls(&mut self) -> mpsc::Receiver<DemoRequest> {
        // Further requests wait in their connections.
        let (sender, requests) = mpsc::channel(1);
        self.demo = Some(sender);
        requests
    }

    /// Serves the web page until the node leaves the mesh. Dropping the future stops polling the members and
    /// closes all sockets.
    ///
    /// The dashboard subscribes to all channels. Join `mesh` as
    /// [`Role::Transient`](peerchannel::Role::Transient), so that the dashboard's acknowledgements do not
    /// commit messages. Also enable [echo](peerchannel::Join::echo), so that the page shows the messages that
    /// the user publishes through it.
    pub async fn serve(self, mesh: Mesh) {
        self.serve_boxed(mesh).await;
    }

    /// Keeps the code of the server in this crate.
    fn serve_boxed(self, mesh: Mesh) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (sender, updates) = watch::channel(None);
            let pages = Arc::new(Semaphore::new(PAGES_MAX));
            // Further requests wait in their connections.
            let (dismiss, dismissals) = mpsc::channel(1);
            let reads = Semaphore::new(READS_MAX);
            let (groups, mqtt) = (Arc::new(Groups::default()), Arc::new(Listeners::default()));
            let shared = Arc::new(Shared {
                mesh: mesh.clone(),
                updates,
                groups: groups.clone(),
                mqtt: mqtt.clone(),
                pages,
                reads,
                dismiss,
                demo: self.demo,
            });
            tokio::select! {
                _left = monitor(mesh.clone(), sender, dismissals) => {}
                never = groups.refresh(&mesh) => match never {},
                never = mqtt.refresh(&mesh) => match never {},
                never = connections::serve(self.listener, router(self.access, shared)) => match never {},
            }
        })
    }
}

impl fmt::Debug for Dashboard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Dashboard({})", self.access.address)
    }
}

struct Shared {
    mesh: Mesh,
    updates: watch::Receiver<Option<Arc<Update>>>,
    groups: Arc<Groups>,
    mqtt: Arc<Listeners>,
    pages: Arc<Semaphore>,
    reads: Semaphore,
    dismiss: mpsc::Sender<String>,
    demo: Option<mpsc::Sender<DemoRequest>>,
}

fn router(access: Access, shared: Arc<Shared>) -> Router {
    let pages = access.prefixes().map(|prefix| routes(prefix, access.token()));
    let router = pages.fold(Router::new(), Router::merge);
    router
        .fallback(async || Failure::new(StatusCode::NOT_FOUND, "there is no such page"))
        .layer(middleware::from_fn_with_state(Arc::new(access), guard))
        .with_state(shared)
}

/// Returns the routes of the page and its API under `PREFIX/TOKEN/`.
fn routes(prefix: &str, token: &str) -> Router<Arc<Shared>> {
    let base = format!("{prefix}/{token}");
    let path = |rest: &str| format!("{base}/{rest}");
    let mut router = Router::new()
        // A relative redirect retains a prefix that a reverse proxy has stripped.
        .route(&base, get(Redirect::temporary(&format!("{token}/"))))
        .route(&path("api/updates"), get(updates))
        .route(&path("api/topology"), get(topology))
        .route(&path("api/publish"), post(publish))
        .route(&path("api/history"), post(history))
        .route(&path("api/archives/dismiss"), post(dismiss))
        .route(&path("api/demo/kill"), post(kill))
        .route(&path("api/demo/add"), post(add));
    for asset in ASSETS {
        router = router
            .route(&path(asset.url_path()), get(([(header::CONTENT_TYPE, asset.media_type())], asset.body)));
    }
    router
}

/// Streams updates to one browser page as server-sent events. A page that reads slowly misses some updates.
async fn updates(State(shared): State<Arc<Shared>>) -> Result<impl IntoResponse, Failure> {
    let permit = shared.pages.clone().try_acquire_owned();
    let permit =
        permit.map_err(|_| Failure::new(StatusCode::TOO_MANY_REQUESTS, "too many pages are open"))?;
    let (mut updates, demo) = (shared.updates.clone(), shared.demo.is_some());
    updates.mark_changed();
    let state = (updates, shared.groups.clone(), shared.mqtt.clone(), Seen::default(), permit);
    Ok(Sse::new(futures_util::stream::unfold(
        state,
        move |(mut updates, groups, mqtt, mut seen, permit)| async move {
            updates.changed().await.ok()?;
            let update = updates.wait_for(Option::is_some).await.ok()?.clone()?;
            let event = update
                .json_after(&mut seen, &groups.read(), &mqtt.read(), demo)
                .map(|json| Event::default().data(json));
            Some((event, (updates, groups, mqtt, seen, permit)))
        },
    )))
}

async fn topology(State(shared): State<Arc<Shared>>) -> Result<Response, Failure> {
    let update =
        shared.updates.clone().wait_for(Option::is_some).await.ok().and_then(|update| update.clone());
    Ok(Json(&update.ok_or_else(Failure::stopping)?.topology).into_response())
}

#[derive(Deserialize)]
struct Publish {
    channel: String,
    text: String,
}

async fn publish(
    State(shared): State<Arc<Shared>>,
    request: Result<Json<Publish>, JsonRejection>,
) -> Result<Json<Value>, Failure> {
    let Json(Publish { channel, text }) = request?;
    let invalid = |error| Failure::new(StatusCode::BAD_REQUEST, format!("invalid channel: {error}"));
    let channel = shared.mesh.try_channel(&channel).map_err(invalid)?;
    let published = match timeout(PUBLISH_TIMEOUT, channel.publish(text)).await {
        Ok(Ok(published)) => published,
        Ok(Err(error)) => return Err(Failure::new(StatusCode::UNPROCESSABLE_ENTITY, error)),
        Err(_) => {
            return Err(Failure::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "not published: the mesh is congested",
            ));
        }
    };
    let confirmed = matches!(timeout(PUBLISH_TIMEOUT, published.committed()).await, Ok(Ok(())));
    Ok(Json(json!({ "confirmed": confirmed })))
}

async fn history(
    State(shared): State<Arc<Shared>>,
    request: Result<Json<Query>, JsonRejection>,
) -> Result<Json<Page>, Failure> {
    let Json(query) = request?;
    let busy = |_| Failure::new(StatusCode::TOO_MANY_REQUESTS, "too many history requests are running");
    let _permit = shared.reads.try_acquire().map_err(busy)?;
    Page::read(&shared.mesh, query).await.map(Json)
}

#[derive(Deserialize)]
struct Dismiss {
    archive: String,
}

async fn dismiss(
    State(shared): State<Arc<Shared>>,
    request: Result<Json<Dismiss>, JsonRejection>,
) -> Result<Json<Value>, Failure> {
    let Json(Dismiss { archive }) = request?;
    shared.dismiss.send(archive).await.map_err(|_| Failure::stopping())?;
    Ok(Json(json!({})))
}

#[derive(Deserialize)]
struct Kill {
    node: String,
}

async fn kill(
    State(shared): State<Arc<Shared>>,
    request: Result<Json<Kill>, JsonRejection>,
) -> Result<Json<Value>, Failure> {
    let node = request?.node.parse().map_err(|error| Failure::new(StatusCode::BAD_REQUEST, error))?;
    control_demo(&shared, DemoAction::Kill(node)).await
}

async fn add(State(shared): State<Arc<Shared>>) -> Result<Json<Value>, Failure> {
    control_demo(&shared, DemoAction::Add).await
}

async fn control_demo(shared: &Shared, action: DemoAction) -> Result<Json<Value>, Failure> {
    let demo =
        shared.demo.as_ref().ok_or_else(|| Failure::new(StatusCode::NOT_FOUND, "this is not a demo"))?;
    let (reply, outcome) = oneshot::channel();
    demo.send(DemoRequest { action, reply }).await.map_err(|_| Failure::stopping())?;
    let outcome = outcome.await.map_err(|_| Failure::stopping())?;
    outcome.map(|()| Json(json!({}))).map_err(|why| Failure::new(StatusCode::CONFLICT, why))
}
