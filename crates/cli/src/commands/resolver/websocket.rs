//! `--relay-listen`: the service over TLS and WebSocket.

use std::path::Path;

use peerchannel_resolver_service::{Server, TlsIdentity};

use crate::args::ServeArgs;
use crate::failure::Failure;
use crate::output::tell;

const HTTPS_PORT: u16 = 443;

/// Opens the listeners that the options name.
pub(super) async fn listen(server: &mut Server, args: &ServeArgs) -> Result<(), Failure> {
    if args.relay_listen.is_empty() {
        return Ok(());
    }
    let tls = identity(args)?;
    for address in &args.relay_listen {
        let bound = server.listen_websocket(*address, tls.clone()).await;
        let port =
            bound.map_err(|error| Failure::runtime(format!("--relay-listen {address}: {error}")))?.port();
        let udp_port = server.local_address().port();
        if port != HTTPS_PORT && port != udp_port {
            tell(&format!(
                "note: nodes try TCP ports {HTTPS_PORT} and {udp_port}: forward one of them to port {port}"
            ));
        }
    }
    Ok(())
}

fn identity(args: &ServeArgs) -> Result<TlsIdentity, Failure> {
    let read = |option: &str, path: &Path| {
        std::fs::read(path).map_err(|error| Failure::runtime(format!("{option} {}: {error}", path.display())))
    };
    let (certificate, key) =
        if let Some((certificate, key)) = args.relay_cert.as_ref().zip(args.relay_key.as_ref()) {
            (read("--relay-cert", certificate)?, read("--relay-key", key)?)
        } else {
            let made = rcgen::generate_simple_self_signed(["peerchannel.invalid".to_owned()])
                .map_err(|error| Failure::runtime(format!("cannot make a TLS certificate: {error}")))?;
            (made.cert.pem().into_bytes(), made.signing_key.serialize_pem().into_bytes())
        };
    TlsIdentity::from_pem(&certificate, &key)
        .map_err(|error| Failure::runtime(format!("--relay-cert and --relay-key: {error}")))
}
