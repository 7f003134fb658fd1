//! `init`: sets up this machine with a credential, the default configuration and, on request, a service.
//!
//! Everything that can be checked is checked before the first file is written. Each step skips what an earlier run has
//! done, so a run that failed can be repeated.

mod config;
mod credential;
mod invitations;
mod questions;
mod systemd;

use std::io::ErrorKind::AddrInUse;
use std::net::{Ipv6Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use peerchannel::{MemberName, MeshName, Ticket};

use self::config::ConfigUpdate;
use self::credential::Credential;
use self::systemd::Unit;
use super::mqtt::ENDPOINT;
use super::permissions::{OWNER, create_member_file};
use crate::args::{InitArgs, Keep, Layer, MeshOptions, Settings, default_member_file, service, state_path};
use crate::failure::Failure;
use crate::output::{tell, tell_all};
use crate::printable::printable;
use crate::session;
use crate::signals::Stop;

/// The default UDP port of the service. It is fixed, because other machines remember it.
const PORT: u16 = 4555;

pub(super) async fn run(mut args: InitArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    questions::ask(&mut args, settings, &mut stop).await?;
    let ticket = credential::ticket(&args)?;
    let mesh = match &ticket {
        Some(ticket) => ticket.facts().mesh.to_string(),
        None => session::mesh_name(args.mesh.as_deref(), &settings.complete(args.options.clone()))?,
    };
    let mesh =
        MeshName::new(&mesh).map_err(|error| Failure::usage(format!("mesh name {mesh:?}: {error}")))?;
    let mut shared = typed_options(&args, &mesh, ticket.as_ref())?;
    let mut update = ConfigUpdate::open(settings, &mesh)?;
    let credential = credential::choose(&mesh, ticket, &shared.mesh, &args, settings)?;
    let invitees = invitations::names(&args.invite)?;
    let unit = unit(&args, update.path())?;
    let mut settings = settings.clone();
    if unit.is_some() {
        let options = settings.complete(shared.mesh.clone());
        if options.ask_password || options.password_env.is_some() {
            return Err(Failure::usage(
                "a service has no terminal and no variables: give --password-file FILE",
            ));
        }
        let typed = service::take_exclusive(&mut shared);
        let defaults = service_defaults(&mesh, &typed, &settings.service)?;
        update.add_service(&typed.clone().over(defaults.clone()))?;
        settings.service = typed.over(settings.service).over(defaults);
    }
    let owner = shared.mesh.name.take_if(|_| !matches!(credential, Credential::Existing));
    update.add_shared(&shared)?;
    update.check()?;
    if matches!(credential, Credential::Create(_)) {
        let options = settings.complete(shared.mesh.clone());
        tokio::select! {
            unused = credential::check_name_is_unused(&mesh, &options) => unused?,
            () = stop.requested() => return Err(Failure::Interrupted),
        }
    }

    let options = MeshOptions { mesh_name: None, outbox: None, ..shared.mesh };
    let name = shared.mesh.mesh_name.unwrap_or_else(|| mesh.to_string());
    match credential {
        Credential::Existing => {}
        Credential::Create(path) => {
            let owner = owner.or(settings.complete(options.clone()).name).unwrap_or_else(host_name);
            create_member_file(mesh.as_str(), &owner, &args.seal, &path)?;
            tell(&printable(&format!("created the mesh {:?}, with {owner:?} as its owner", mesh.as_str())));
            tell(&printable(&format!(
                "{} controls the mesh: keep it secret, and back it up",
                path.display()
            )));
        }
        Credential::Enroll(ticket) => {
            let joined =
                session::visit(Some(&ticket.to_string()), options.clone(), &settings, &mut stop).await?;
            let joined = joined.ok_or(Failure::Interrupted)?;
            session::leave(&joined).await;
            tell(&printable(&format!("joined the mesh {:?} as {:?}", mesh.as_str(), joined.name().as_str())));
        }
    }
    let is_changed = update.save()?;
    let mut is_serving = false;
    if let Some(unit) = unit {
        create_folders(&settings.service.mesh)?;
        let rules = &settings.service.mesh.keep;
        tell_all(Keep::describe_all(rules).into_iter().map(|rule| format!("the archive {rule}")));
        tell_all(rules.iter().filter_map(Keep::warning));
        is_serving = unit.start(is_changed).await?;
    }
    invitations::run(&name, options, invitees, is_serving, &settings, &mut stop).await?;
    tell("this machine is set up; try `peerchannel sub -c chat` and `peerchannel pub -c chat hello`");
    if std::env::var_os("SUDO_USER").is_some() {
        tell("note: the setup belongs to the user that sudo runs as, so those commands need sudo too");
    }
    Ok(())
}

/// Returns the options of the command line as the configuration file needs them.
fn typed_options(args: &InitArgs, mesh: &MeshName, ticket: Option<&Ticket>) -> Result<Layer, Failure> {
    if !args.options.tuning.is_empty() {
        return Err(Failure::usage(
            "--tuning is not saved: add the table [tuning] to the configuration file",
        ));
    }
    let mut options = MeshOptions { ticket_file: None, ..args.options.clone() };
    // A ticket that only locates the mesh is needed for every join.
    let locator = ticket.filter(|ticket| ticket.enrollment().is_none());
    options.mesh_name = Some(locator.map_or_else(|| mesh.to_string(), ToString::to_string));
    for path in options.paths_mut() {
        *path = absolute(path)?;
    }
    if let Some(path) = &options.password_file {
        crate::private_file::read("--password-file", path)?;
    }
    for uri in &options.resolver {
        peerchannel::resolver::parse_resolver_uri(uri)
            .map_err(|error| Failure::usage(format!("--resolver {uri:?}: {error}")))?;
    }
    Ok(Layer { mesh: options, ..Layer::default() })
}

/// Returns the unit of the service, if one is requested.
fn unit(args: &InitArgs, config: &Path) -> Result<Option<Unit>, Failure> {
    // A saved rule is never overwritten, so a doubtful one is not saved.
    if let Some(doubt) = args.options.keep.iter().find_map(Keep::doubt) {
        return Err(Failure::usage(doubt));
    }
    if !args.has_broker() {
        return args.has_service().then(|| Unit::new(vec!["archive".into()], config)).transpose();
    }
    args.broker.clone().build(Some(ENDPOINT))?;
    let unit = Unit::new([vec!["mqtt".into()], args.broker_words.clone()].concat(), config)?;
    let is_taken =
        |address: &SocketAddr| TcpListener::bind(address).is_err_and(|error| error.kind() == AddrInUse);
    if !unit.is_written()
        && let Some(address) = args.broker.addresses(ENDPOINT).into_iter().find(is_taken)
    {
        return Err(Failure::runtime(format!(
            "another program, such as Mosquitto, listens at {address}: stop it, or give another --mqtt-listen ADDR:PORT"
        )));
    }
    Ok(Some(unit))
}

/// Returns the options that a service needs, and that neither the command line nor the file has.
fn service_defaults(mesh: &MeshName, typed: &Layer, configured: &Layer) -> Result<Layer, Failure> {
    let given = typed.mesh.clone().over(configured.mesh.clone());
    let folder = || {
        let member_file = default_member_file(mesh)?;
        let folder = member_file.file_stem().and_then(|stem| state_path("meshes", stem));
        folder.ok_or_else(|| {
            Failure::usage("this user has no home folder: give --store DIR and --identity FILE")
        })
    };
    let mut defaults = MeshOptions::default();
    if given.store.is_none() {
        defaults.store = Some(folder()?.join("store"));
    }
    if given.identity.is_none() {
        defaults.identity = Some(folder()?.join("node.key"));
    }
    if given.listen.is_none() {
        defaults.listen = Some(SocketAddr::from((Ipv6Addr::UNSPECIFIED, PORT)));
    }
    if let Some(listen) = typed.mesh.listen.or(defaults.listen)
        && configured.mesh.listen.is_none()
        && service::is_bound(listen)
    {
        let port = listen.port();
        return Err(Failure::runtime(format!(
            "another program has the UDP port {port}: give --listen :PORT"
        )));
    }
    Ok(Layer { mesh: defaults, ..Layer::default() })
}

fn create_folders(service: &MeshOptions) -> Result<(), Failure> {
    for folder in [&service.identity, &service.store].into_iter().flatten().filter_map(|path| path.parent()) {
        create_folder(folder)?;
    }
    Ok(())
}

fn create_folder(folder: &Path) -> Result<(), Failure> {
    std::fs::create_dir_all(folder)
        .map_err(|error| Failure::runtime(format!("cannot create {}: {error}", folder.display())))
}

fn absolute(path: &Path) -> Result<PathBuf, Failure> {
    std::path::absolute(path).map_err(|error| Failure::runtime(format!("{}: {error}", path.display())))
}

/// Returns this machine's name, if it is a valid member name.
fn host_name() -> String {
    let name =
        std::env::var("COMPUTERNAME").or_else(|_| std::fs::read_to_string("/proc/sys/kernel/hostname"));
    let name = name.unwrap_or_default().trim().to_owned();
    if name.is_empty() || MemberName::new(&name).is_err() { OWNER.to_owned() } else { name }
}
