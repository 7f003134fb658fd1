//! `resolver serve`: the directory service.

mod certificate;
mod database;
mod report;
mod websocket;

use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use peerchannel::Identity;
use peerchannel::resolver::parse_resolver_uri;
use peerchannel_resolver_service::{
    DurableStore, LineShape, MemoryStore, MeshShaper, NearFirstShape, RandomShape, RegistryConfig,
    ServeError, Server, ServerConfig, mesh_keys,
};
use serde_json::json;

use self::certificate::Certificate;
use crate::args::{ServeArgs, Settings, Shape};
use crate::failure::{Failure, with_causes};
use crate::health;
use crate::metrics;
use crate::output::{say, tell};
use crate::signals::Stop;

/// The `--store` value that selects the non-persistent store.
const MEMORY: &str = "memory";

/// Maximum number of addresses in the resolver URI that the directory prints. The list is kept short because
/// clients try the addresses one after another.
const ADDRESSES_MAX: usize = 4;

/// Minimum interval that `--report` may set between two metric reports.
const REPORT_MIN: Duration = Duration::from_millis(100);

/// Runs the directory until a signal.
pub(super) async fn serve(args: ServeArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    let shared = database::named(&args)?;
    if shared.is_some() && args.control_shape.is_some_and(|shape| shape != Shape::Random) {
        return Err(Failure::usage(
            "--control-shape: a shared database supports only `random`; use a file store for other shapes",
        ));
    }
    let mut registry = RegistryConfig::default();
    if let Some(lease) = args.refresh {
        registry.lifetime = lease;
    }
    registry.shaper = args.control_shape.map(shaper);
    let mut config = ServerConfig::default();
    config.listen = args.listen;
    config.registry = registry;
    config.trusted_proxies.clone_from(&args.trusted_proxy);
    config.relay = config.relay.filter(|_| !args.no_relay);
    if let Some((limits, rate)) = config.relay.as_mut().zip(args.relay_rate) {
        limits.bytes_per_second = rate;
        limits.total_bytes_per_second = limits.total_bytes_per_second.max(rate);
    }
    if !args.mesh.is_empty() {
        config.meshes = Some(args.mesh.iter().flat_map(mesh_keys).collect());
    }
    // Open the store before creating the key, so that an unusable store leaves no key file behind.
    let started = if args.store == MEMORY {
        Server::start(&identity(&args)?, config, MemoryStore).await
    } else if let Some(store) = shared {
        Server::start_shared(&identity(&args)?, config, store).await
    } else {
        let path = PathBuf::from(&args.store);
        let store = DurableStore::open(&path).map_err(|error| {
            Failure::runtime(format!("--store {}: {}", path.display(), with_causes(&error)))
        })?;
        Server::start(&identity(&args)?, config, store).await
    };
    let mut server = started.map_err(|error: ServeError| Failure::runtime(with_causes(&error)))?;
    websocket::listen(&mut server, &args).await?;
    let certificate = Certificate::named(&args);
    let name = certificate.as_ref().map(|certificate| certificate.install(&server)).transpose()?;
    metrics::begin(settings)?;
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    let dialable_addresses =
        dialable_addresses(server.local_address(), interfaces.iter().map(if_addrs::Interface::ip));
    let dialable_addresses = dialable_addresses.join(",");
    let uri = format!("service:{}@{dialable_addresses}", server.node_id());
    let named = name.map(|name| format!("service:{}@{dialable_addresses}", name.as_str()));
    // Omit the named URI if it does not round-trip, as when the name contains a comma.
    let named =
        named.filter(|named| parse_resolver_uri(named).is_ok_and(|uri| uri.to_string().contains(named)));
    if args.json {
        let mut ready = json!({
            "event": "listening",
            "node": server.node_id().to_string(),
            "addr": server.local_address(),
            "resolver": uri,
            "registrations": server.metrics().registrations,
        });
        if let Some(named) = named {
            ready["named"] = named.into();
        }
        say(&ready.to_string())?;
    } else {
        say(&uri)?;
        if let Some(named) = named {
            tell(&format!("note: members that trust this certificate's CA can use {named}"));
        }
    }
    health::set_ready();
    watch(&server, &args, certificate.as_ref(), &mut stop).await?;
    server.shutdown().await;
    if args.json { say(&json!({ "event": "left" }).to_string()) } else { Ok(()) }
}

/// Records metrics, prints reports and reloads the certificate until a signal.
async fn watch(
    server: &Server,
    args: &ServeArgs,
    certificate: Option<&Certificate>,
    stop: &mut Stop,
) -> Result<(), Failure> {
    // Without `--metrics` there is no recorder, so this is a no-op.
    let mut recording = pin!(report::record(server));
    let mut following = pin!(Certificate::follow(certificate, server));
    loop {
        let report = async {
            match args.report {
                Some(pause) => tokio::time::sleep(pause.max(REPORT_MIN)).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = stop.requested() => return Ok(()),
            () = &mut recording => {}
            () = &mut following => {}
            () = report => say(&report::reported(&server.metrics(), args.json))?,
        }
    }
}

fn shaper(shape: Shape) -> Arc<dyn MeshShaper> {
    match shape {
        Shape::Random => Arc::new(RandomShape),
        Shape::NearFirst => Arc::new(NearFirstShape),
        Shape::Line => Arc::new(LineShape),
    }
}

/// Returns the addresses at which clients can dial a directory bound to `listening`. A wildcard address
/// expands to the machine's addresses. Loopback is used only if there is no other address.
fn dialable_addresses(listening: SocketAddr, of_machine: impl Iterator<Item = IpAddr>) -> Vec<String> {
    let is_advertised = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) => !ip.is_link_local(),
        // Link-local addresses need a scope id, which is meaningless on other machines.
        IpAddr::V6(ip) => listening.is_ipv6() && !ip.is_unicast_link_local(),
    };
    let mut ips: Vec<IpAddr> = of_machine.filter(is_advertised).collect();
    ips.sort_by_key(|ip| (ip.is_loopback(), ip.is_ipv6(), *ip));
    if ips.first().is_some_and(|first| !first.is_loopback()) {
        ips.retain(|ip| !ip.is_loopback());
    }
    if !listening.ip().is_unspecified() || ips.is_empty() {
        return vec![listening.to_string()];
    }
    let place = |ip| SocketAddr::new(ip, listening.port()).to_string();
    ips.into_iter().take(ADDRESSES_MAX).map(place).collect()
}

/// Loads or creates the directory's identity. Clients authenticate the directory by this key, so a directory
/// with a persistent store also saves the key.
fn identity(args: &ServeArgs) -> Result<Identity, Failure> {
    let path = match &args.identity {
        Some(path) => path.clone(),
        None if args.store == MEMORY => return Ok(Identity::generate()),
        None => database::key(&args.store).unwrap_or_else(|| beside(Path::new(&args.store))),
    };
    if path.exists() {
        return Ok(Identity::load(&path)?);
    }
    let identity = Identity::generate();
    identity.save_new(&path)?;
    Ok(identity)
}

fn beside(store: &Path) -> PathBuf {
    let mut name = OsString::from(store);
    name.push(".key");
    name.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printed_addresses_are_dialable() {
        let check = |listening: &str, machine: &[&str], printed: &[&str]| {
            let machine = machine.iter().map(|ip| ip.parse().unwrap());
            assert_eq!(dialable_addresses(listening.parse().unwrap(), machine), printed, "{listening}");
        };
        let machine = ["127.0.0.1", "::1", "fe80::1", "2001:db8::7", "192.0.2.7"];
        check("[::]:4400", &machine, &["192.0.2.7:4400", "[2001:db8::7]:4400"]);
        check("0.0.0.0:4400", &machine, &["192.0.2.7:4400"]);
        check("127.0.0.1:5", &machine, &["127.0.0.1:5"]);
        check("[::]:4400", &["127.0.0.1"], &["127.0.0.1:4400"]);
    }

    #[test]
    fn default_key_file_is_beside_store() {
        assert_eq!(beside(Path::new("a/b.db")), Path::new("a/b.db.key"));
    }
}
