//! The `mqtt` command, which runs a member with an MQTT listener.

#[cfg(target_os = "linux")]
mod account;

use std::time::Duration;

use peerchannel::Mesh;
use peerchannel::security::MemberRole;
use peerchannel_mqtt::{Broker, BrokerOptions, BrokerStats, MosquittoConf, StartError};
use tokio::time::sleep;

use crate::args::tuning::{self, Tuned};
use crate::args::{MeshOptions, MqttArgs, MqttPlan, Settings};
use crate::failure::{Failure, with_causes};
use crate::health;
use crate::json::MqttLine;
use crate::output::{say, tell};
use crate::session;
use crate::signals::Stop;
use crate::watch::watch_as_first;

/// The default member name of the command's node.
const NAME: &str = "mqtt";

/// The default endpoint: MQTT's registered port, on loopback.
pub(super) const ENDPOINT: &str = "127.0.0.1:1883";

/// MQTT's registered ports, without and with TLS.
const PORTS: [u16; 2] = [1883, 8883];

/// The default of `max_message`. It fits a camera's image, and is half of what other members accept by default.
const MESSAGE_MAX: usize = 8 << 20;

/// The default of `--keep` for the store of a `mosquitto.conf`, whose disk was not sized for history.
const HISTORY_OF_CONF: &str = "#,bytes=256MiB";

/// Minimum interval between two `mqtt_stats` lines.
const STATS_INTERVAL: Duration = Duration::from_secs(10);

/// Runs until a signal, or until the mesh refuses the credential.
pub(super) async fn run(args: MqttArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    let has_conf = args.mqtt.has_conf();
    let plan = args.mqtt.build(Some(ENDPOINT))?.unwrap_or_default();
    let mut options = MeshOptions { default_name: Some(NAME), ..args.options };
    prepare(&mut options, &plan, settings, &stop)?;
    if has_conf {
        #[cfg(target_os = "linux")]
        account::leave_root(plan.conf.user(), &needs(args.mesh.as_deref(), &options, &plan, settings))?;
    }
    check_user(&plan)?;
    let Some(mesh) = session::join(args.mesh.as_deref(), options, settings, &mut stop).await? else {
        return Ok(());
    };
    let events = mesh.events();
    session::await_rights(&mesh, |rights| session::has_role(rights, MemberRole::Mqtt)).await;
    let Some(broker) = start(&mesh, plan.options, &mut stop).await? else {
        // The node has stored messages since it joined, even without a listener.
        return session::check_store(&mesh);
    };
    health::require_store();
    health::set_ready();
    let mut result = tokio::select! {
        () = stop.requested() => Ok(()),
        failure = watch_as_first(&mesh, events) => Err(failure),
        result = report(&mesh, &broker, &plan.conf, args.json) => result,
    };
    if args.json {
        result = result.and(say(&MqttLine::stats(&broker.stats()).text()));
    }
    broker.stop().await;
    // With a store, messages that no other member takes over are on disk, unless the store has failed.
    if mesh.store_status().is_some() {
        mesh.leave().await;
    } else {
        session::leave(&mesh).await;
    }
    result.and(session::check_store(&mesh))
}

/// Prepares the process for a listener, and amends the options of its node.
pub(super) fn prepare(
    options: &mut MeshOptions,
    plan: &MqttPlan,
    settings: &Settings,
    stop: &Stop,
) -> Result<(), Failure> {
    let complete = settings.complete(options.clone());
    if let Some(port) = complete.listen.map(|address| address.port()).filter(|port| PORTS.contains(port)) {
        tell(&format!(
            "warning: --listen is the mesh's UDP address; for MQTT clients on other machines, give --mqtt-listen :{port} with --mqtt-password-file FILE or --mqtt-allow-anonymous"
        ));
    }
    if complete.outbox.is_some() {
        return Err(Failure::usage("an MQTT listener does not use --outbox: give --store DIR instead"));
    }
    if let (None, Some(folder)) = (&complete.store, plan.conf.store()) {
        tell(&format!(
            "the store is {folder:?}, because mosquitto.conf asks for persistence; --store names another"
        ));
        options.store = Some(folder.to_owned());
        if complete.keep.is_empty() {
            options.keep.extend(HISTORY_OF_CONF.parse());
        }
    }
    if !tuning::limits_messages(&complete.tuning) {
        let bytes = plan.conf.max_message().unwrap_or_default().clamp(MESSAGE_MAX, tuning::MESSAGE_MAX);
        options.tuning.extend(format!("max_message={bytes}").parse::<Tuned>());
    }
    stop.survive_reload_signal();
    options.tuning.extend("standalone=true".parse::<Tuned>());
    raise_file_limit();
    Ok(())
}

/// Fails before the node creates any file as root, if `mosquitto.conf` names another user.
pub(super) fn check_user(plan: &MqttPlan) -> Result<(), Failure> {
    plan.conf.check_user().map_err(|error| Failure::usage(error.to_string()))
}

/// Returns the files and ports of a listener and its node.
#[cfg(target_os = "linux")]
fn needs(mesh: Option<&str>, options: &MeshOptions, plan: &MqttPlan, settings: &Settings) -> account::Needs {
    let options = settings.complete(options.clone());
    // The join reports any error.
    let name = session::mesh_name(mesh, &options).ok();
    let member_file = name.and_then(|name| crate::credential::member_file(&name, &options).ok().flatten());
    let MeshOptions { ticket_file, password_file, ca, cert, key, key_password_file, listener, .. } = options;
    let files =
        [ticket_file, password_file, ca, cert, key, key_password_file, listener.ws_cert, listener.ws_key];
    let addresses = [options.listen, listener.ws_listen, settings.general.metrics];

    let mut needs = account::Needs::default();
    needs.reads.extend(files.into_iter().flatten().chain(options.crl).chain(options.trust_history));
    needs.reads.extend(plan.options.files().into_iter().map(Into::into));
    // Each is replaced, or has further files beside it.
    for file in [member_file, options.identity].into_iter().flatten() {
        needs.writes.extend(std::path::absolute(file).ok().and_then(|file| Some(file.parent()?.to_owned())));
    }
    needs.writes.extend([options.store, options.state_dir, options.cache_dir].into_iter().flatten());
    needs.writes.extend(plan.conf.unix_sockets().map(Into::into));
    needs.ports.extend(addresses.into_iter().flatten().map(|address| address.port()));
    needs.ports.extend(plan.options.ports());
    needs
}

/// Starts a listener. Leaves the mesh if that fails, or if a signal interrupts it, which gives `None`.
pub(super) async fn start(
    mesh: &Mesh,
    options: BrokerOptions,
    stop: &mut Stop,
) -> Result<Option<Broker>, Failure> {
    let result = tokio::select! {
        started = Broker::start(mesh, options) => match started {
            Ok(broker) => return Ok(Some(broker)),
            Err(error) => Err(error),
        },
        () = stop.requested() => Ok(None),
    };
    mesh.leave().await;
    result.map_err(|error| {
        let advice = match &error {
            StartError::Bind { source, .. } if source.kind() == std::io::ErrorKind::AddrNotAvailable => {
                "; it is not an address of this machine"
            }
            StartError::Bind { source, .. } if source.kind() == std::io::ErrorKind::PermissionDenied => {
                "; a port below 1024 needs root, or the capability CAP_NET_BIND_SERVICE"
            }
            StartError::Bind { .. } => {
                "; is another broker running? Stop it, or choose another port in --mqtt-listen or mosquitto.conf"
            }
            _ => "",
        };
        Failure::runtime(format!("{}{advice}", with_causes(&error)))
    })
}

/// Prints the endpoints, and with `json` the counters whenever they have changed.
async fn report(mesh: &Mesh, broker: &Broker, conf: &MosquittoConf, json: bool) -> Result<(), Failure> {
    if !json {
        let mut endpoints: Vec<_> = broker.endpoints().iter().map(ToString::to_string).collect();
        if endpoints.is_empty() {
            endpoints.extend(conf.unix_sockets().map(|path| format!("{path:?}")));
        }
        let name = mesh.mesh_name().as_str();
        let address = mesh.local_address();
        say(&format!(
            "serving MQTT for {name:?} at {}; members connect at {address}",
            endpoints.join(" and ")
        ))?;
        return std::future::pending().await;
    }
    say(&MqttLine::listening(broker).text())?;
    let mut printed = BrokerStats::default();
    loop {
        sleep(STATS_INTERVAL).await;
        if std::mem::replace(&mut printed, broker.stats()) != printed {
            say(&MqttLine::stats(&printed).text())?;
        }
    }
}

/// Raises the limit of open files to its maximum, because each client takes one and the default is often 1,024.
fn raise_file_limit() {
    #[cfg(unix)]
    {
        use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        // macOS reports no maximum, but refuses more than this.
        let wanted = maximum.unwrap_or(10_240);
        if current.is_some_and(|current| current < wanted) {
            // The listener warns if it runs out of files.
            let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum });
        }
    }
}
