//! The `--relay-listen` option, which makes the directory also accept clients over WebSockets.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use peerchannel::CertificateFiles;
use peerchannel_resolver_service::{Server, TlsIdentity};

use crate::args::ServeArgs;
use crate::failure::Failure;
use crate::output::tell;

const HTTPS_PORT: u16 = 443;

/// Opens a WebSocket listener on each `--relay-listen` address.
pub(super) async fn listen(server: &mut Server, args: &ServeArgs) -> Result<(), Failure> {
    if args.relay_listen.is_empty() {
        return Ok(());
    }
    let tls = identity(args)?;
    // `[::]` includes IPv4, so a second socket on `0.0.0.0` would conflict with it.
    let is_covered = |address: &SocketAddr| {
        address.ip() == Ipv4Addr::UNSPECIFIED
            && args.relay_listen.contains(&(Ipv6Addr::UNSPECIFIED, address.port()).into())
    };
    for address in args.relay_listen.iter().filter(|address| !is_covered(address)) {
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
    let Some(certificate) = &args.relay_cert else {
        let unexpected = |why: String| Failure::runtime(format!("cannot create a TLS certificate: {why}"));
        let made = rcgen::generate_simple_self_signed(["peerchannel.invalid".to_owned()])
            .map_err(|error| unexpected(error.to_string()))?;
        return TlsIdentity::from_pem(made.cert.der(), made.signing_key.serialized_der())
            .map_err(|error| unexpected(error.to_string()));
    };
    let unusable = |why: String| Failure::runtime(format!("--relay-cert and --relay-key: {why}"));
    let key = args.relay_key.as_ref().unwrap_or(certificate);
    let (certificate, key, passphrase) = (certificate.clone(), key.clone(), args.key_password_file.clone());
    let files = vec![certificate.clone(), key.clone()];
    let read = move || CertificateFiles::read_chain(&certificate, &key, passphrase.as_deref());
    TlsIdentity::reloading(files, move || read().map_err(std::io::Error::other))
        .map_err(|error| unusable(error.to_string()))
}
