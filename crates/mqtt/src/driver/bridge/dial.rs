//! The TCP connection and TLS handshake of a bridge.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::SingleCertAndKey;
use rustls::{CertificateError, ClientConfig, RootCertStore};
use tokio::net::{TcpSocket, TcpStream, lookup_host};
use tokio::task::spawn_blocking;
use tokio_rustls::TlsConnector;

use super::verifier::{BrokerVerifier, is_wrong_name};
use crate::driver::stream::Stream;
use crate::driver::tls;
use crate::driver::version1::Trust;
use crate::files::invalid;
use crate::mosquitto::bridge::{BridgeConf, TlsConf};
use crate::options::Dialer;
use crate::start_error::StartError;

/// Checks that a bridge's certificates can be read.
pub(crate) async fn check(conf: &BridgeConf) -> Result<(), StartError> {
    load(&conf.tls).await.map(drop)
}

/// Connects to one of a bridge's addresses. The certificates are read each time, since they may have been renewed.
pub(super) async fn open(
    conf: &BridgeConf,
    index: usize,
    dialer: Option<&Dialer>,
) -> Result<Box<dyn Stream>, String> {
    if let Some(Dialer(dial)) = dialer {
        return Ok(Box::new(dial().ok_or("the connection is refused")?));
    }
    let config = load(&conf.tls).await.map_err(|error| error.to_string())?;
    let (host, port) = &conf.addresses[index];
    let stream = connect((host, *port), conf.source).await.map_err(|error| error.to_string())?;
    let _ = stream.set_nodelay(true);
    let Some(config) = config else { return Ok(Box::new(stream)) };
    let name = ServerName::try_from(host.clone()).map_err(|_| "its address is no valid name for TLS")?;
    match TlsConnector::from(Arc::new(config)).connect(name, stream).await {
        Ok(stream) => Ok(Box::new(stream)),
        Err(error) => {
            let advice = match error.get_ref().and_then(|cause| cause.downcast_ref()) {
                Some(rustls::Error::InvalidCertificate(error)) if is_wrong_name(error) => {
                    "; write a name of the certificate in the address line, or set bridge_insecure true"
                }
                Some(rustls::Error::InvalidCertificate(
                    CertificateError::UnknownIssuer | CertificateError::Other(_),
                )) => "; check bridge_cafile",
                _ => "",
            };
            Err(format!("the TLS handshake failed: {error}{advice}"))
        }
    }
}

async fn connect(target: (&str, u16), source: Option<IpAddr>) -> io::Result<TcpStream> {
    let Some(source) = source else { return TcpStream::connect(target).await };
    let mut failure = io::Error::other("it has no address in the family of bridge_bind_address");
    for address in lookup_host(target).await?.filter(|address| address.is_ipv4() == source.is_ipv4()) {
        let socket = if source.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket
            .bind((source, 0).into())
            .map_err(|error| io::Error::other(format!("bridge_bind_address {source}: {error}")))?;
        match socket.connect(address).await {
            Ok(stream) => return Ok(stream),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

async fn load(conf: &TlsConf) -> Result<Option<ClientConfig>, StartError> {
    if !conf.is_enabled() {
        return Ok(None);
    }
    let conf = conf.clone();
    spawn_blocking(move || configure(&conf)).await.map_err(|_| StartError::Left)?.map(Some)
}

fn configure(conf: &TlsConf) -> Result<ClientConfig, StartError> {
    let source =
        conf.ca_file.as_deref().or(conf.ca_folder.as_deref()).unwrap_or("bridge_tls_use_os_certs".as_ref());
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut authorities = Vec::new();
    if let Some(path) = &conf.ca_file {
        authorities.extend(tls::parse(path)?.certificates().map(|der| CertificateDer::from(der.to_vec())));
    }
    let roots = roots(conf, &authorities)?;
    let standard = WebPkiServerVerifier::builder_with_provider(roots.into(), provider.clone()).build();
    let is_private = conf.ca_folder.is_none() && !conf.trusts_system;
    let verifier = BrokerVerifier {
        standard: standard.map_err(|_| invalid(source)("it has no certificate of an authority"))?,
        private: is_private.then_some(Trust { authorities, crls: Vec::new() }),
        ignores_name: conf.ignores_name,
        algorithms: provider.signature_verification_algorithms,
    };
    let versions = if conf.requires_tls13 { &[&rustls::version::TLS13] } else { rustls::DEFAULT_VERSIONS };
    let builder = ClientConfig::builder_with_provider(provider.clone());
    let builder = builder.with_protocol_versions(versions).map_err(invalid(source))?;
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match conf.chain.as_ref().zip(conf.key.as_ref()) {
        Some((chain, key)) => {
            let identity = SingleCertAndKey::from(tls::identity(chain, key, &provider)?);
            builder.with_client_cert_resolver(Arc::new(identity))
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols.extend(conf.alpn.clone().map(String::into_bytes));
    Ok(config)
}

fn roots(conf: &TlsConf, authorities: &[CertificateDer<'static>]) -> Result<RootCertStore, StartError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(authorities.iter().cloned());
    if let Some(folder) = &conf.ca_folder {
        folder.read_dir().map_err(invalid(folder))?;
        roots.add_parsable_certificates(rustls_native_certs::load_certs_from_paths(None, Some(folder)).certs);
    }
    if conf.trusts_system {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }
    Ok(roots)
}
