//! Extraction of the member name, expiry time and key usage from an X.509 certificate.

use std::time::Duration;

use peerchannel_wire::MemberName;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::CertificateFault;

/// The fields of an X.509 certificate that this crate checks itself, after `webpki` has verified the chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Subject {
    /// The common name, or the first DNS name.
    pub(super) name: MemberName,
    /// Whether `name` is one of the DNS names, which are the only names that name constraints cover.
    pub(super) name_is_dns: bool,
    /// Expiry, as time since 1970.
    pub(super) expires: Duration,
    /// Whether the key may sign: the key usage is absent or includes `digitalSignature`.
    pub(super) signs: bool,
}

impl Subject {
    pub(super) fn read(der: &[u8]) -> Result<Self, CertificateFault> {
        let certificate = parse(der)?;
        let dns = dns_names(&certificate);
        let common = certificate.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
        let shown = common.filter(|name| !name.is_empty()).or(dns.first().map(String::as_str));
        let name = shown
            .and_then(|name| MemberName::new(name).ok())
            .filter(|name| !name.as_str().is_empty())
            .ok_or(CertificateFault::Nameless)?;
        let name_is_dns = dns.iter().any(|dns| dns.eq_ignore_ascii_case(name.as_str()));
        let usage = certificate.key_usage().map_err(|error| invalid(&error))?;
        let signs = usage.is_none_or(|usage| usage.value.digital_signature());
        Ok(Self { name, name_is_dns, expires: expiry_of(&certificate), signs })
    }
}

/// Returns a certificate's expiry, as time since 1970.
pub(super) fn expires(der: &[u8]) -> Result<Duration, CertificateFault> {
    Ok(expiry_of(&parse(der)?))
}

/// Returns whether a CA certificate has name constraints.
pub(super) fn is_constrained(der: &[u8]) -> Result<bool, CertificateFault> {
    Ok(parse(der)?.name_constraints().map_err(|error| invalid(&error))?.is_some())
}

pub(super) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, CertificateFault> {
    let (_, certificate) = X509Certificate::from_der(der).map_err(|error| invalid(&error))?;
    Ok(certificate)
}

fn invalid(error: &dyn std::fmt::Display) -> CertificateFault {
    CertificateFault::Invalid(error.to_string())
}

fn expiry_of(certificate: &X509Certificate<'_>) -> Duration {
    Duration::from_secs(certificate.validity().not_after.timestamp().try_into().unwrap_or(0))
}

fn dns_names(certificate: &X509Certificate<'_>) -> Vec<String> {
    let Ok(Some(names)) = certificate.subject_alternative_name() else { return Vec::new() };
    let dns = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        _ => None,
    };
    names.value.general_names.iter().filter_map(dns).collect()
}
