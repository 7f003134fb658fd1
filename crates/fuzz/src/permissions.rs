//! A fuzz target for the formats of permissions: rights, expulsions, enrollment, member files and certificates.
//!
//! The first input byte selects the parser. Signed objects are fuzzed by XORing the input onto a genuine one, which
//! verification may accept only if nothing significant changed.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use data_encoding::BASE64;
use peerchannel_security::{Certification, Identity, Invitee, MemberCredential};
use peerchannel_wire::{
    ChannelName, EnrollmentRequest, Epoch, Expulsion, Extension, IssuedCertificates, MemberCertificate,
    MemberName, MeshId, MeshName, RenewalTerms, Rights,
};

use crate::certificates::UNIX_TIME;

const MESH: MeshId = MeshId::from_bytes([1; 32]);

struct Genuine {
    owner: MemberCredential,
    certification: Certification,
    issued: IssuedCertificates,
    expulsion: Expulsion,
}

static GENUINE: LazyLock<Genuine> = LazyLock::new(|| genuine().expect("fixed parameters"));

fn genuine() -> Option<Genuine> {
    let (node, name) = (Identity::from_seed(&[2; 32]), MemberName::new("ann").ok()?);
    let owner =
        MemberCredential::create(&MeshName::new("m").ok()?, &MemberName::new("owner").ok()?, UNIX_TIME)
            .ok()?;
    let shown = owner.holder().delegate(&MESH, &node.node_id(), Epoch::new(1)?).ok()?;
    let invitee = Invitee::new(name.clone(), "publish:a/# read:b invite".parse().ok()?);
    let issued = owner.enroll(&invitee, [3; 32], None, UNIX_TIME).ok()?;
    let signer = (node.node_id(), Arc::new(shown.clone()), UNIX_TIME.as_secs());
    let expulsion = Expulsion::new(&MESH, (&name, UNIX_TIME.as_secs()), signer, |bytes| node.sign(bytes));
    Some(Genuine {
        certification: Certification::new(shown, owner.authorities().ok()?),
        owner,
        issued,
        expulsion,
    })
}

pub(crate) fn run(input: &[u8]) {
    let Some((kind, bytes)) = input.split_first() else { return };
    match kind % 5 {
        0 => rights(bytes),
        1 => {
            let _ = (
                EnrollmentRequest::decode(bytes),
                IssuedCertificates::decode(bytes),
                RenewalTerms::decode(bytes),
            );
            let _ = Extension::decode(Bytes::copy_from_slice(bytes));
        }
        2 => expulsion(bytes),
        3 => member_file(bytes),
        _ => certificate(bytes),
    }
}

pub(crate) fn changed(genuine: &[u8], input: &[u8]) -> Vec<u8> {
    genuine.iter().zip(input.iter().chain(std::iter::repeat(&0))).map(|(byte, mask)| byte ^ mask).collect()
}

/// Parses two sets of rights and a channel, one per line. A covered set must allow nothing that the other does not.
fn rights(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let mut lines = text.split('\n');
    let mut next = || lines.next()?.parse::<Rights>().ok();
    let Some(wide) = next() else { return };
    assert_eq!(wide.to_string().parse().as_ref(), Ok(&wide));
    let narrow = next().filter(|narrow| wide.covers(narrow));
    if let Some((narrow, Ok(channel))) = narrow.zip(lines.next().map(ChannelName::new)) {
        assert!(wide.may_read(&channel) || !narrow.may_read(&channel));
        assert!(wide.may_publish(&channel) || !narrow.may_publish(&channel));
    }
}

fn expulsion(input: &[u8]) {
    let Genuine { certification, expulsion: genuine, .. } = &*GENUINE;
    let Ok(expulsion) = Expulsion::from_bytes(&changed(&genuine.to_bytes(), input)) else { return };
    if certification.check_expulsion(&MESH, &expulsion, UNIX_TIME).is_ok() {
        assert_eq!(expulsion.transcript(&MESH), genuine.transcript(&MESH));
    }
}

/// Repairs the checksum, so that the parsers behind it are reached.
fn member_file(input: &[u8]) {
    let _ = String::from_utf8_lossy(input).parse::<MemberCredential>();
    let text: String = GENUINE.owner.to_text().lines().skip(1).collect();
    let Ok(genuine) = BASE64.decode(text.as_bytes()) else { return };
    let content = changed(&genuine[..genuine.len() - 4], input);
    let sum = blake3::derive_key("peerchannel/1 member file checksum", &content);
    let text = format!("peerchannel-member 1 {}", BASE64.encode(&[&content, &sum[..4]].concat()));
    if let Ok(credential) = text.parse::<MemberCredential>() {
        let _ = credential.check_invitee(&Invitee::new(credential.name().clone(), Rights::ALL), UNIX_TIME);
    }
}

/// A renewal parses the rights and terms of a certificate.
fn certificate(input: &[u8]) {
    let Genuine { owner, issued, expulsion, .. } = &*GENUINE;
    let (chain, signed) =
        (vec![changed(&issued.chain[0], input).into(), issued.issuer.clone()], &expulsion.certificate);
    if let Ok(shown) =
        MemberCertificate::new(chain, *signed.delegation(), signed.scheme(), signed.signature().clone())
    {
        let _ = owner.renew(&shown, UNIX_TIME);
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = vec![b"\0read:a/# publish:+/b%20c expel\nread:a/+/x\na/1/x".to_vec()];
    seeds.extend(
        [EnrollmentRequest::new([1; 32], [2; 32]).encode(), GENUINE.issued.encode()]
            .map(|bytes| [&[1], &bytes[..]].concat()),
    );
    seeds.extend((2..5).map(|kind| [&[kind][..], &[0; 700]].concat()));
    seeds
}
