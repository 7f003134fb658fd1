//! `cert show`: prints the certificates and revocation lists in a file.

use std::fs::File;
use std::path::Path;

use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer as _, X509Certificate};
use x509_parser::revocation_list::CertificateRevocationList;

use super::reader::{Reader, unreadable};
use crate::failure::Failure;
use crate::output::say;
use crate::printable::printable;

/// Prints the file's certificates and CRLs in human-readable form.
pub(super) fn run(file: &Path, reader: &Reader) -> Result<(), Failure> {
    let fault = |why: String| Failure::runtime(format!("{}: {why}", file.display()));
    let content = reader.read(&File::open(file).map_err(|error| unreadable(file, &error))?, file)?;
    for (index, der) in content.certificates().enumerate() {
        let (_, certificate) = X509Certificate::from_der(der)
            .map_err(|error| fault(format!("a damaged certificate: {error}")))?;
        certificate_lines(&certificate)?;
        if index == 0 {
            let rights = content.rights().map_err(|error| fault(error.to_string()))?;
            if rights.is_restricted() {
                say(&format!("rights    {}", printable(&rights.to_string())))?;
            }
        }
    }
    for der in content.crls() {
        let (_, list) = CertificateRevocationList::from_der(der)
            .map_err(|error| fault(format!("a damaged revocation list: {error}")))?;
        list_lines(&list)?;
    }
    let any = content.certificates().chain(content.crls()).next().is_some();
    if any { Ok(()) } else { Err(fault("it contains no certificate or revocation list".into())) }
}

fn certificate_lines(certificate: &X509Certificate<'_>) -> Result<(), Failure> {
    let line = |what: &str, value: &str| say(&format!("{what:<9} {}", printable(value)));
    line(if certificate.is_ca() { "authority" } else { "member" }, &certificate.subject().to_string())?;
    let names = certificate.subject_alternative_name().ok().flatten();
    for name in names.iter().flat_map(|names| &names.value.general_names) {
        if let GeneralName::DNSName(name) = name {
            line("dns", name)?;
        }
    }
    line("issuer", &certificate.issuer().to_string())?;
    line("serial", &certificate.raw_serial_as_string())?;
    line("from", &certificate.validity().not_before.to_string())?;
    line("until", &certificate.validity().not_after.to_string())
}

fn list_lines(list: &CertificateRevocationList<'_>) -> Result<(), Failure> {
    let line = |what: &str, value: &str| say(&format!("{what:<9} {}", printable(value)));
    line("revoked", &format!("by {}", list.issuer()))?;
    line("as of", &list.last_update().to_string())?;
    for revoked in list.iter_revoked_certificates() {
        line("serial", &format!("{} on {}", revoked.raw_serial_as_string(), revoked.revocation_date))?;
    }
    Ok(())
}
