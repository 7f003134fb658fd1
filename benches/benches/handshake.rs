//! A benchmark that compares the cost of a TLS handshake with the post-quantum key exchange and with X25519
//! alone.
//!
//! Both ends run in one thread, without a network and with ordinary server certificates. Only the key
//! exchange differs.
#![allow(missing_docs, clippy::unwrap_used)]

use std::sync::Arc;

use criterion::{Criterion, criterion_group, criterion_main};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ClientConfig, ClientConnection, NamedGroup, RootCertStore, ServerConfig, ServerConnection};

type Ends = (Arc<ClientConfig>, Arc<ServerConfig>);

fn ends(group: NamedGroup) -> Ends {
    let mut provider = aws_lc_rs::default_provider();
    provider.kx_groups.retain(|known| known.name() == group);
    let provider: Arc<CryptoProvider> = provider.into();
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    let certificate = rcgen::CertificateParams::new(["node.invalid".to_owned()]).unwrap();
    let certificate = certificate.self_signed(&key).unwrap().der().clone();
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone()).unwrap();
    let client = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
    let server = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key)
        .unwrap();
    (client.into(), server.into())
}

/// Runs one handshake and returns the number of bytes exchanged.
fn run_handshake((client, server): &Ends) -> usize {
    let mut client = ClientConnection::new(client.clone(), "node.invalid".try_into().unwrap()).unwrap();
    let mut server = ServerConnection::new(server.clone()).unwrap();
    let mut bytes = 0;
    while client.is_handshaking() || server.is_handshaking() {
        let mut flight = Vec::new();
        while client.wants_write() {
            client.write_tls(&mut flight).unwrap();
        }
        bytes += flight.len();
        server.read_tls(&mut &flight[..]).unwrap();
        server.process_new_packets().unwrap();
        flight.clear();
        while server.wants_write() {
            server.write_tls(&mut flight).unwrap();
        }
        bytes += flight.len();
        let mut rest = &flight[..];
        while !rest.is_empty() {
            client.read_tls(&mut rest).unwrap();
            client.process_new_packets().unwrap();
        }
    }
    bytes
}

fn handshakes(criterion: &mut Criterion) {
    for (name, group) in [("X25519MLKEM768", NamedGroup::X25519MLKEM768), ("X25519", NamedGroup::X25519)] {
        let ends = ends(group);
        println!("{name}: {} bytes", run_handshake(&ends));
        criterion
            .bench_function(&format!("handshake/{name}"), |bencher| bencher.iter(|| run_handshake(&ends)));
    }
}

criterion_group!(benches, handshakes);
criterion_main!(benches);
