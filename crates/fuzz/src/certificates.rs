//! A fuzz target for the certificate files that an operator supplies, and for the certificates that members
//! present.
//!
//! The first input byte selects the parser. To fuzz a member's certificate, the input modifies arbitrary
//! bytes of a genuine one. Verification may accept the result only if nothing significant changed.

use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_security::{Authorities, CertificateHolder, mesh_id};
use peerchannel_wire::{CredentialKind, Delegation, Epoch, MemberCertificate, MeshId, MeshName, NodeId};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType, IsCa,
    KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber,
};

/// The fixed time at which certificates are verified, measured from the Unix epoch. It lies within the
/// validity period of rcgen's certificates, 1975 to 4096.
pub(crate) const UNIX_TIME: Duration = Duration::from_secs(1_800_000_000);

const ANN: NodeId = NodeId::from_bytes([1; 32]);

/// A CA and one member certificate. The keys are generated for each process.
pub(crate) struct TestPki {
    authority: String,
    revocations: String,
    member: String,
    holder: CertificateHolder,
}

impl TestPki {
    pub(crate) fn get() -> &'static Self {
        static PKI: OnceLock<TestPki> = OnceLock::new();
        PKI.get_or_init(|| Self::make().expect("fixed parameters"))
    }

    fn make() -> Result<Self, rcgen::Error> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "plant authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let authority = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;

        let key = KeyPair::generate()?;
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "ann");
        let member = params.signed_by(&key, &authority)?.pem();
        let holder = CertificateHolder::from_pem(member.as_bytes(), key.serialize_pem().as_bytes())
            .map_err(|_| rcgen::Error::CouldNotParseCertificate)?;

        let revoked = RevokedCertParams {
            serial_number: SerialNumber::from(4711_u64),
            revocation_time: rcgen::date_time_ymd(2026, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: rcgen::date_time_ymd(2026, 1, 1),
            next_update: rcgen::date_time_ymd(2026, 2, 1),
            crl_number: SerialNumber::from(1_u64),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        Ok(Self {
            revocations: list.signed_by(&authority)?.pem()?,
            authority: authority.pem(),
            member,
            holder,
        })
    }

    pub(crate) fn authorities(&self) -> Authorities {
        let authorities = Authorities::from_pem(self.authority.as_bytes()).expect("just made");
        authorities.with_revocations(self.revocations.as_bytes()).expect("just made")
    }

    pub(crate) fn delegated(&self, kind: CredentialKind, node: NodeId) -> MemberCertificate {
        self.holder.delegate(&mesh(kind), &node, epoch()).expect("a key that signs")
    }
}

fn mesh(kind: CredentialKind) -> MeshId {
    mesh_id(&MeshName::new("plant").expect("a name"), kind)
}

fn epoch() -> Epoch {
    Epoch::new(7).expect("small")
}

pub(crate) fn run(input: &[u8]) {
    let Some((kind, bytes)) = input.split_first() else { return };
    match kind % 4 {
        0 => drop(Authorities::from_pem(bytes)),
        1 => drop(TestPki::get().authorities().with_revocations(bytes)),
        2 => {
            let half = bytes.len() / 2;
            drop(CertificateHolder::from_pem(&bytes[..half], &bytes[half..]));
        }
        _ => show(bytes),
    }
}

/// Modifies a genuine member certificate and verifies the result. Each edit is three bytes: a two-byte offset
/// and an XOR mask.
fn show(edits: &[u8]) {
    static GENUINE: OnceLock<(Authorities, MemberCertificate)> = OnceLock::new();
    let (authorities, genuine) = GENUINE.get_or_init(|| {
        (TestPki::get().authorities(), TestPki::get().delegated(CredentialKind::Certificate, ANN))
    });
    let mut own = genuine.own().to_vec();
    let mut signature = genuine.signature().to_vec();
    let mut expires = genuine.delegation().expires;
    for edit in edits.as_chunks::<3>().0 {
        let at = usize::from(u16::from_le_bytes([edit[0], edit[1]])) % (own.len() + signature.len() + 8);
        if let Some(byte) = own.get_mut(at) {
            *byte ^= edit[2];
        } else if let Some(byte) = signature.get_mut(at - own.len()) {
            *byte ^= edit[2];
        } else {
            expires ^= u64::from(edit[2]) << ((at % 8) * 8);
        }
    }
    let same = own == genuine.own()[..]
        && signature == genuine.signature()[..]
        && expires == genuine.delegation().expires;
    let delegation = Delegation { epoch: epoch(), expires };
    let chain = vec![Bytes::from(own)];
    let Ok(shown) = MemberCertificate::new(chain, delegation, genuine.scheme(), signature.into()) else {
        return;
    };
    let judged = authorities.check(&mesh(CredentialKind::Certificate), &ANN, &shown, UNIX_TIME);
    assert_eq!(judged.is_ok(), same, "{judged:?}");
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let plant = TestPki::get();
    let with = |kind: u8, text: &str| [&[kind][..], text.as_bytes()].concat();
    vec![
        with(0, &plant.authority),
        with(0, &plant.member),
        with(1, &plant.revocations),
        with(2, &plant.member),
        vec![3],
        vec![3, 0, 0, 1],
        vec![3, 60, 0, 1, 0, 1, 128],
    ]
}
