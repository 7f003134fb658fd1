//! `init`: sets up this machine with a credential, the default configuration and, on request, a service.
//!
//! Everything that can be checked is checked before the first file is written. Each step skips what an earlier run has
//! done, so a run that failed can be repeated.

mod config;
mod invitations;
mod questions;
mod systemd;

use std::ffi::OsString;
use std::net::{Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use peerchannel::{MemberName, MeshName, Ticket};
use peerchannel_mqtt::MosquittoConf;

use self::config::ConfigUpdate;
use self::systemd::Unit;
use super::permissions::{OWNER, create_member_file};
use crate::args::{InitArgs, Keep, Layer, MeshOptions, Settings, service, state_folder};
use crate::credential::{default_member_file, member_file};
use crate::failure::Failure;
use crate::output::{tell, tell_all};
use crate::printable::printable;
use crate::private_file::open_ticket;
use crate::session;
use crate::signals::Stop;

/// The default UDP port of the service. It is fixed, because other machines remember it.
const PORT: u16 = 4555;

/// How this machine gets its credential.
enum Credential {
    /// It has one already, or the options name one.
    Existing,
    /// It creates the mesh, and this member file.
    Create(PathBuf),
    Enroll(Box<Ticket>),
}

pub(super) async fn run(mut args: InitArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    questions::ask(&mut args, settings, &mut stop).await?;
    let ticket = ticket(&args)?;
    let mesh = match &ticket {
        Some(ticket) => ticket.facts().mesh.to_string(),
        None => session::mesh_name(args.mesh.as_deref(), &settings.complete(args.options.clone()))?,
    };
    let mesh =
        MeshName::new(&mesh).map_err(|error| Failure::usage(format!("mesh name {mesh:?}: {error}")))?;
    let mut shared = typed_options(&args, &mesh, ticket.as_ref())?;
    let mut update = ConfigUpdate::open(settings, &mesh)?;
    let credential = choose_credential(&mesh, ticket, &settings.complete(shared.mesh.clone()), &args)?;
    let invitees = invitations::names(&args.invite)?;
    let unit = match service_command(&args)? {
        Some(command) => Some(Unit::new(command, update.path())?),
        None => None,
    };
    let mut settings = settings.clone();
    if unit.is_some() {
        let typed = service::take_exclusive(&mut shared);
        let defaults = service_defaults(&mesh, &typed, &settings.service)?;
        update.add_service(&typed.clone().over(defaults.clone()))?;
        settings.service = typed.over(settings.service).over(defaults);
    }
    let owner = shared.mesh.name.take_if(|_| !matches!(credential, Credential::Existing));
    update.add_shared(&shared)?;
    update.check()?;

    let options = MeshOptions { mesh_name: None, ..shared.mesh };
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
    update.save()?;
    let mut is_serving = false;
    if let Some(unit) = unit {
        create_folders(&settings.service.mesh)?;
        let rules = &settings.service.mesh.keep;
        tell_all(Keep::describe_all(rules).into_iter().map(|rule| format!("the archive {rule}")));
        tell_all(rules.iter().filter_map(Keep::warning));
        is_serving = unit.start().await?;
    }
    invitations::run(&name, options, invitees, is_serving, &settings, &mut stop).await?;
    tell("this machine is set up; try `peerchannel sub -c chat` and `peerchannel pub -c chat hello`");
    if std::env::var_os("SUDO_USER").is_some() {
        tell("note: the setup belongs to the user that sudo runs as, so those commands need sudo too");
    }
    Ok(())
}

/// Returns the ticket that the command line gives, if any.
fn ticket(args: &InitArgs) -> Result<Option<Ticket>, Failure> {
    let ticket = match (args.mesh.as_deref().or(args.options.mesh_name.as_deref()), &args.options.ticket_file)
    {
        (Some(text), _) => text.parse::<Ticket>().ok(),
        (None, Some(path)) => Some(open_ticket(path)?.0),
        (None, None) => None,
    };
    if ticket.as_ref().is_some_and(|ticket| ticket.grant().is_some()) {
        return Err(Failure::usage(
            "this ticket replaces a password only until it expires, so it cannot set up a machine: ask for the \
             password, and run `peerchannel init MESH --password-file FILE`",
        ));
    }
    Ok(ticket)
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

/// `options` are complete.
fn choose_credential(
    mesh: &MeshName,
    ticket: Option<Ticket>,
    options: &MeshOptions,
    args: &InitArgs,
) -> Result<Credential, Failure> {
    let path = member_file(mesh.as_str(), options)?;
    let is_member = path.as_deref().is_some_and(Path::exists);
    let has_other = path.is_none() && (options.has_credential() || options.has_certificate());
    if has_other && !args.invite.is_empty() {
        return Err(Failure::usage(
            "--invite is for a mesh that `init` has created; with a password, certificates or --open, run the same \
             `init` on the other machines",
        ));
    }
    let credential = match ticket {
        Some(ticket) if ticket.enrollment().is_some() && has_other => {
            return Err(Failure::usage(
                "the ticket is the whole credential: remove the password, certificate or --open",
            ));
        }
        Some(ticket) if ticket.enrollment().is_some() => Credential::Enroll(Box::new(ticket)),
        _ if is_member || has_other => Credential::Existing,
        Some(_) => {
            return Err(Failure::usage(
                "this ticket only locates the mesh: add its --password-file, or ask for a line from \
                 `peerchannel init --invite NAME`",
            ));
        }
        None => Credential::Create(path.map_or_else(|| default_member_file(mesh), Ok)?),
    };
    if !args.seal.is_empty() && !matches!(credential, Credential::Create(_)) {
        return Err(Failure::usage("--seal is only for a new mesh"));
    }
    Ok(credential)
}

/// Returns the arguments of the service, if one is requested.
fn service_command(args: &InitArgs) -> Result<Option<Vec<OsString>>, Failure> {
    let is_archive = args.archive || args.options.store.is_some() || !args.options.keep.is_empty();
    Ok(match &args.mosquitto_conf {
        Some(path) => {
            MosquittoConf::read(path).map_err(|error| Failure::usage(error.to_string()))?;
            Some(vec!["mqtt".into(), "--mosquitto-conf".into(), absolute(path)?.into()])
        }
        None if args.mqtt => Some(vec!["mqtt".into()]),
        None => is_archive.then(|| vec!["archive".into()]),
    })
}

/// Returns the options that a service needs, and that neither the command line nor the file has.
fn service_defaults(mesh: &MeshName, typed: &Layer, configured: &Layer) -> Result<Layer, Failure> {
    let given = typed.mesh.clone().over(configured.mesh.clone());
    let folder = || {
        let member_file = default_member_file(mesh)?;
        let folder =
            state_folder().zip(member_file.file_stem()).map(|(state, stem)| state.join("meshes").join(stem));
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
