//! The `web` command: a member that serves a page, whose visitors join the mesh through its WebSocket listener.

mod folder;
mod link;
mod site;

use std::net::{Ipv6Addr, SocketAddr};
use std::time::{Duration, SystemTime};

use peerchannel::Mesh;
use tokio::time::sleep;

use self::folder::Folder;
pub(super) use self::link::page_url;
use self::link::{Access, Link};
use self::site::Site;
use crate::args::{ADMIT_LIFETIME_MAX, MeshOptions, Settings, WebArgs};
use crate::credential::member_file;
use crate::failure::{Failure, with_causes};
use crate::health;
use crate::output::{say, tell};
use crate::session;
use crate::signals::Stop;
use crate::watch::watch_as_first;

/// The default member name of the command's node.
const NAME: &str = "web";

/// The default TCP port. It is fixed, because a browser stores its key and cursors by the page's origin.
const PORT: u16 = 4580;

/// Minimum lifetime of a link, which leaves time to open it.
const LIFETIME_MIN: Duration = Duration::from_secs(1);

/// Maximum delay before an expired link is replaced.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Runs until a signal, or until the mesh refuses the credential.
pub(super) async fn run(args: WebArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    if !(LIFETIME_MIN..=ADMIT_LIFETIME_MAX).contains(&args.lifetime) {
        return Err(Failure::usage("--lifetime: a link lasts from 1 second to 30 days"));
    }
    let mut options = settings.complete(MeshOptions { default_name: Some(NAME), ..args.options });
    let mesh = args.mesh.clone().map_or_else(|| session::mesh_name(None, &options), Ok)?;
    options.member_file = member_file(&mesh, &options)?;
    let private: Vec<_> = options.paths_mut().map(|path| path.clone()).collect();
    let site = Site::new(args.page_dir.map(|path| Folder::open(&path, &private)).transpose()?);
    let access = access(&options, args.no_admit, args.lifetime)?;
    options.listener.ws_listen.get_or_insert(SocketAddr::from((Ipv6Addr::UNSPECIFIED, PORT)));
    let serve = |listener| site.attach(listener);
    let Some(mesh) = session::join_serving(args.mesh.as_deref(), options, settings, &mut stop, serve).await?
    else {
        return Ok(());
    };
    health::set_ready();
    let events = mesh.events();
    let result = tokio::select! {
        () = stop.requested() => Ok(()),
        failure = watch_as_first(&mesh, events) => Err(failure),
        result = print_links(&mesh, access, args.no_qr) => result,
    };
    session::leave(&mesh).await;
    result
}

fn access(options: &MeshOptions, no_admit: bool, lifetime: Duration) -> Result<Access, Failure> {
    if options.has_certificate() {
        return Err(Failure::usage(
            "browsers cannot join a mesh that requires certificates of a CA: use `peerchannel create`, or a password",
        ));
    }
    if options.member_file.is_some() {
        return Ok(Access::Enrolled);
    }
    Ok(match (options.open, no_admit) {
        (true, _) => Access::Open,
        (false, true) => Access::Password,
        (false, false) => Access::Ticket(lifetime),
    })
}

/// Prints a link, and a new one whenever it expires.
async fn print_links(mesh: &Mesh, access: Access, no_qr: bool) -> Result<(), Failure> {
    loop {
        let link = Link::new(mesh, access).await.map_err(|error| {
            let advice = if matches!(access, Access::Ticket(_)) { "; or use --no-admit" } else { "" };
            Failure::runtime(format!("cannot create the link: {}{advice}", with_causes(&error)))
        })?;
        if !no_qr {
            tell(&link.qr_code());
        }
        tell(&link.notes());
        say(&link.to_string())?;
        let Access::Ticket(lifetime) = access else { return std::future::pending().await };
        // Tickets expire by the wall clock, which also runs while the machine sleeps.
        let expiry = SystemTime::now() + lifetime;
        while let Ok(left) = expiry.duration_since(SystemTime::now()) {
            sleep(left.min(CLOCK_CHECK_INTERVAL)).await;
        }
        tell("note: that link has expired; here is a new one");
    }
}
