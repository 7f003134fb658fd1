//! Tests of directories that are authenticated by the name in their certificate.

use std::net::{Ipv4Addr, SocketAddr};

use peerchannel_resolver::{MeshKey, Registration, Resolver, ResolverError, ResolverUri, ServiceResolver};
use peerchannel_resolver_service::{MemoryStore, Server, ServerConfig};
use peerchannel_security::{Authorities, CertificateHolder, Certification, Identity};
use peerchannel_wire::{Epoch, MeshId};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

const MESH: MeshKey = MeshKey::from_bytes([0x11; 32]);

/// A test CA.
struct Authority {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

/// A certificate and its private key, both PEM.
type Pair = (String, String);

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "an authority");
        let key = KeyPair::generate().unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        Self { pem, issuer: Issuer::new(params, key) }
    }

    fn issue(&self, name: &str) -> Pair {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().unwrap();
        (params.signed_by(&key, &self.issuer).unwrap().pem(), key.serialize_pem())
    }

    /// Creates a client that trusts this CA and expects the directory to be called `name`.
    fn member(&self, name: &str, directory: SocketAddr) -> (ServiceResolver, Registration) {
        let identity = Identity::generate();
        let node = identity.node_id();
        let (certificate, key) = self.issue("ann");
        let holder = CertificateHolder::from_pem(certificate.as_bytes(), key.as_bytes()).unwrap();
        let own = holder.delegate(&MeshId::from_bytes([1; 32]), &node, Epoch::new(1).unwrap()).unwrap();
        let certification = Certification::new(own, Authorities::from_pem(self.pem.as_bytes()).unwrap());
        let ResolverUri::Service(addresses) = format!("service:{name}@{directory}").parse().unwrap() else {
            panic!("another kind of resolver");
        };
        let resolver = ServiceResolver::new(identity, addresses).with_certification(certification);
        (resolver, Registration { mesh: MESH, node, addresses: vec![([127, 0, 0, 1], 4000).into()] })
    }
}

async fn serve() -> Server {
    let mut config = ServerConfig::default();
    config.listen = (Ipv4Addr::LOCALHOST, 0).into();
    Server::start(&Identity::generate(), config, MemoryStore).await.unwrap()
}

async fn refusal(member: &(ServiceResolver, Registration)) -> String {
    let error = member.0.register(&member.1).await.unwrap_err();
    assert!(matches!(error, ResolverError::Unproven { .. }), "{error}");
    error.to_string()
}

#[tokio::test]
async fn directory_is_authenticated_by_certificate_name() {
    let (ours, foreign) = (Authority::new(), Authority::new());
    let server = serve().await;
    let at = server.local_address();
    let member = || ours.member("directory.plant", at);

    let without = refusal(&member()).await;
    assert!(
        without.contains("failed to authenticate as \"directory.plant\": it presents no certificate"),
        "{without}"
    );

    // Any member has a certificate of the same authority.
    let (certificate, key) = ours.issue("bob");
    server.certify(certificate.as_bytes(), key.as_bytes()).unwrap();
    let other = refusal(&member()).await;
    assert!(other.contains("its certificate is for \"bob\""), "{other}");

    let (certificate, key) = foreign.issue("directory.plant");
    server.certify(certificate.as_bytes(), key.as_bytes()).unwrap();
    let unknown = refusal(&member()).await;
    assert!(unknown.contains("not issued by a CA of this mesh"), "{unknown}");
    assert_eq!(server.metrics().registers, 0, "nothing was asked of any of these");

    // A renewed certificate applies to the next connection. A mismatched key changes nothing.
    let (certificate, key) = ours.issue("directory.plant");
    let name = server.certify(certificate.as_bytes(), key.as_bytes()).unwrap();
    assert_eq!(name.as_str(), "directory.plant");
    let (_, other_key) = ours.issue("directory.plant");
    assert!(server.certify(certificate.as_bytes(), other_key.as_bytes()).is_err());
    let (ann, registration) = member();
    let _ = ann.register(&registration).await.unwrap();
    let (bob, _) = member();
    assert_eq!(bob.resolve(MESH, 5).await.unwrap()[0].node, Some(registration.node));

    // Pinning the node key still works.
    let uri = format!("service:{}@{at}", server.node_id());
    let ResolverUri::Service(addresses) = uri.parse().unwrap() else { panic!("{uri}") };
    let cleo = ServiceResolver::new(Identity::generate(), addresses);
    assert_eq!(cleo.resolve(MESH, 5).await.unwrap().len(), 1);
    server.shutdown().await;
}
