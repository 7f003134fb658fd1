//! A directory service with its relay, on a public host.

use std::net::{Ipv6Addr, SocketAddr};

use peerchannel::Identity;
use peerchannel_resolver_service::{MemoryStore, Server, ServerConfig, TlsIdentity};

use crate::machine::Machine;
use crate::member::STEP_TIMEOUT;
use crate::{Host, Result};

const PORT: u16 = 4400;

/// A running directory service. Dropping it kills the service without a graceful shutdown.
pub(crate) struct Service {
    _machine: Machine,
    _server: Server,
    uri: String,
}

impl Service {
    /// Listens on UDP port 4400 and TCP port 443.
    pub(crate) fn start(host: &Host) -> Result<Self> {
        let machine = Machine::boot(host)?;
        let server = machine.start("the service", STEP_TIMEOUT, async {
            let mut config = ServerConfig::default();
            config.listen = (Ipv6Addr::UNSPECIFIED, PORT).into();
            let mut server = Server::start(&Identity::generate(), config, MemoryStore).await?;
            let made = rcgen::generate_simple_self_signed(["service.invalid".to_owned()])?;
            let tls = TlsIdentity::from_pem(
                made.cert.pem().as_bytes(),
                made.signing_key.serialize_pem().as_bytes(),
            )?;
            server.listen_websocket((Ipv6Addr::UNSPECIFIED, 443).into(), tls).await?;
            Ok(server)
        });
        let server = server.wait()?;
        let uri =
            format!("service:{}@{}:{PORT},{}", server.node_id(), host.ip, SocketAddr::new(host.ipv6(), PORT));
        Ok(Self { _machine: machine, _server: server, uri })
    }

    pub(crate) fn uri(&self) -> &str {
        &self.uri
    }
}
