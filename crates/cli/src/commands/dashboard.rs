//! The `dashboard` command, which joins a mesh and serves a live web page about it.

use std::time::Duration;

use peerchannel::Mesh;
use peerchannel::security::Right;
use peerchannel_dashboard::Dashboard;

use crate::args::{DashboardArgs, MeshOptions, PageArgs, Settings};
use crate::failure::Failure;
use crate::health;
use crate::output::{say, tell};
use crate::session;
use crate::signals::Stop;
use crate::watch::watch;

/// The default member name of the dashboard's node.
pub(super) const NAME: &str = "dashboard";

/// Timeout for leaving the mesh. The dashboard waits this long for a member to acknowledge its pending
/// messages.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs until a signal, or until the mesh refuses the credential.
pub(super) async fn run(args: DashboardArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    let dashboard = bind(&args.page).await?;
    let options = MeshOptions { echo: Some(true), default_name: Some(NAME), ..args.options };
    let Some(mesh) =
        session::visit_with(session::Traffic::All, args.mesh.as_deref(), options, settings, &mut stop)
            .await?
    else {
        return Ok(());
    };
    session::require(&mesh, |rights| rights.check(Right::Diagnostics)).await?;
    health::set_ready();
    let events = mesh.events();
    let result = tokio::select! {
        () = stop.requested() => Ok(()),
        failure = watch(&mesh, events, None) => Err(failure),
        result = serve(dashboard, mesh.clone()) => result,
    };
    // Messages from the page may be waiting for a member.
    let left = mesh.leave_within(LEAVE_TIMEOUT).await;
    result?;
    left.map_err(|error| Failure::runtime(error.to_string()))
}

/// Binds the page's address, and warns if it is exposed.
pub(super) async fn bind(args: &PageArgs) -> Result<Dashboard, Failure> {
    let mut dashboard = match args.http_listen {
        Some(address) => Dashboard::bind_address(address).await.map_err(|error| {
            Failure::runtime(format!(
                "cannot listen on TCP address {address}: {error}; choose another --http-listen"
            ))
        })?,
        None => bind_loopback(args.port).await?,
    };
    if let Some(url) = args.public_url.clone() {
        tell(&format!("note: {url} must forward to http://{}", dashboard.local_address()));
        dashboard = dashboard.with_public_url(url);
    }
    if dashboard.is_plain_http_beyond_loopback() {
        tell(
            "warning: the dashboard uses plain HTTP beyond loopback, so its token and all messages can be read \
             on the network; let only a reverse proxy with TLS reach it",
        );
    }
    Ok(dashboard)
}

async fn bind_loopback(port: Option<u16>) -> Result<Dashboard, Failure> {
    let port = port.unwrap_or(0);
    Dashboard::bind(port).await.map_err(|error| {
        Failure::runtime(format!(
            "cannot listen on TCP port {port} of 127.0.0.1: {error}; choose another --port"
        ))
    })
}

/// Prints the dashboard's URL, and nothing else, to stdout, and then serves the web page.
pub(super) async fn serve(dashboard: Dashboard, mesh: Mesh) -> Result<(), Failure> {
    tell("Open this URL in a browser; Ctrl-C stops. Whoever has it can read all channels and publish.");
    say(&dashboard.url())?;
    dashboard.serve(mesh).await;
    Ok(())
}
