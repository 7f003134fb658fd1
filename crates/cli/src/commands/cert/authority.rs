//! The certificate authority: creation, issuance and revocation.

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use peerchannel::security::{RESTRICTED_USAGE_OID, RIGHTS_OID, Rights, rights_extension};
use peerchannel::{MemberName, Text};
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyIdMethod, KeyPair, KeyUsagePurpose, SanType, SerialNumber,
};
use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::{FromDer as _, X509Certificate};
use zeroize::Zeroizing;

use super::crl::PreviousCrl;
use super::reader::Reader;
use super::register::{self, Entry};
use crate::args::IssueArgs;
use crate::failure::Failure;
use crate::new_file::{self, Readers};

/// Maximum size of the register of issued certificates, in bytes. It fits millions of them.
const REGISTER_BYTES_MAX: usize = 512 << 20;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// How far a new certificate's `notBefore` time is backdated, in case a verifier's clock is behind.
const BACKDATED: Duration = Duration::from_secs(3600);

/// Paths of the CA's files.
#[derive(Debug, Clone)]
pub(super) struct Paths {
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
    pub(super) revocations: PathBuf,
    register: PathBuf,
}

/// Paths of an issued certificate and its private key.
#[derive(Debug)]
pub(super) struct Issued {
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
}

/// A certificate authority stored in a folder.
pub(super) struct Authority {
    dir: PathBuf,
    paths: Paths,
    issuer: Issuer<'static, KeyPair>,
    // The key identifier by which verifiers match a CRL to its CA.
    key_id: KeyIdMethod,
    // Serializes commands: concurrent writes to the register would lose an entry, and that certificate could
    // not be revoked. Release 0.1.0 takes the same lock, on `ca.pem`.
    _locked: Option<File>,
}

impl Paths {
    fn of(dir: &Path) -> Self {
        Self {
            certificate: dir.join("ca.pem"),
            key: dir.join("ca.key"),
            revocations: dir.join("crl.pem"),
            register: dir.join("issued"),
        }
    }
}

impl Authority {
    /// Creates a CA with no issued certificates and an empty CRL.
    pub(super) fn create(dir: &Path, name: &str, days: u32, force: bool) -> Result<Paths, Failure> {
        let mut params = named(name, SystemTime::now(), days)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate().map_err(|error| unexpected(&error))?;
        let certificate = params.self_signed(&key).map_err(|error| unexpected(&error))?;

        let make = std::fs::create_dir_all(dir);
        make.map_err(|error| {
            Failure::runtime(format!("cannot create the folder {}: {error}", dir.display()))
        })?;
        let paths = Paths::of(dir);
        // Write the key first: if it already exists, no other file is touched.
        new_file::write(&paths.key, Zeroizing::new(key.serialize_pem()).as_bytes(), Readers::Owner, force)?;
        new_file::write(&paths.certificate, certificate.pem().as_bytes(), Readers::All, force)?;
        new_file::write(&paths.register, b"", Readers::All, force)?;
        let key_id = params.key_identifier_method.clone();
        let issuer = Issuer::new(params, key);
        let authority = Self { dir: dir.to_owned(), paths, issuer, key_id, _locked: None };
        authority.write_list(PreviousCrl::default(), &[])?;
        Ok(authority.paths)
    }

    /// Opens and locks the CA in `dir`.
    pub(super) fn open(dir: &Path, reader: &Reader) -> Result<Self, Failure> {
        let paths = Paths::of(dir);
        let unusable = |path: &Path| {
            let path = path.display().to_string();
            move |error: rcgen::Error| Failure::runtime(format!("{path}: it cannot be used: {error}"))
        };
        let open = |path| File::open(path).map_err(|error| unreadable(path, &error));
        let locked = open(&paths.certificate)?;
        // Best effort: on file systems without locks, the user must avoid concurrent commands.
        let _ = locked.lock();
        let certificates = reader.read(&locked, &paths.certificate)?;
        let key = reader.read(&open(&paths.key)?, &paths.key)?;
        let key = key
            .require_private_key()
            .map_err(|error| Failure::runtime(format!("{}: {error}", paths.key.display())))?;
        let key = KeyPair::try_from(key).map_err(unusable(&paths.key))?;
        // The certificate must match the key, or members could not verify the signatures.
        let has_key = |der: &&[u8]| {
            X509Certificate::from_der(der)
                .is_ok_and(|(_, ca)| ca.public_key().subject_public_key.data == key.public_key_raw())
        };
        let certificate = certificates.certificates().find(has_key).ok_or_else(|| {
            let (certificate, key) = (paths.certificate.display(), paths.key.display());
            Failure::runtime(format!("{certificate} has no certificate for the key in {key}"))
        })?;
        let issuer =
            Issuer::from_ca_cert_der(&certificate.into(), key).map_err(unusable(&paths.certificate))?;
        Ok(Self { dir: dir.to_owned(), paths, issuer, key_id: key_id(certificate), _locked: Some(locked) })
    }

    pub(super) const fn paths(&self) -> &Paths {
        &self.paths
    }

    /// Issues a certificate with a new key.
    pub(super) fn issue(&self, args: &IssueArgs) -> Result<Issued, Failure> {
        let IssueArgs { ref name, ref dns, starts, days, force, .. } = *args;
        MemberName::new(name).map_err(|error| Failure::usage(format!("name {name:?}: {error}")))?;
        let mut params = named(name, starts.unwrap_or_else(SystemTime::now), days)?;
        for host in dns {
            let host = host
                .as_str()
                .try_into()
                .map_err(|error| Failure::usage(format!("--dns {host:?} is not a host name: {error}")))?;
            params.subject_alt_names.push(SanType::DnsName(host));
        }
        // RFC 5280 section 4.2.1 asks for both key identifiers. rcgen writes the subject key identifier only
        // with this setting.
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
        if let Some(rights) = args.rights.rights()?.filter(Rights::is_restricted) {
            // Releases that cannot enforce rights require client authentication, and so refuse the certificate.
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::Other(RESTRICTED_USAGE_OID.to_vec())];
            params
                .custom_extensions
                .push(CustomExtension::from_oid_content(&RIGHTS_OID, rights_extension(&rights)));
        }
        // A positive serial number, one of 2^126, so that a collision is negligible.
        let serial = rand::random::<u128>() >> 2 | 1;
        params.serial_number = Some(SerialNumber::from_slice(&serial.to_be_bytes()));
        let key = KeyPair::generate().map_err(|error| unexpected(&error))?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(|error| unexpected(&error))?;

        // Append the extension, because a name may contain dots.
        let file = |kind| self.dir.join(format!("{}.{kind}", file_name(name)));
        let issued = Issued { certificate: file("pem"), key: file("key") };
        // Register the certificate before writing it, so that it can be revoked even if its file is lost.
        let mut entries = self.register()?;
        if !force && issued.certificate.exists() {
            return Err(Failure::runtime(format!(
                "{} exists: --force replaces it; revoke it first to invalidate it",
                issued.certificate.display()
            )));
        }
        entries.push(Entry { serial, revoked: None, name: name.to_owned() });
        self.write_register(&entries)?;
        new_file::write(&issued.key, Zeroizing::new(key.serialize_pem()).as_bytes(), Readers::Owner, force)?;
        new_file::write(&issued.certificate, certificate.pem().as_bytes(), Readers::All, force)?;
        Ok(issued)
    }

    /// Revokes every certificate issued for `name`, and returns the number newly revoked.
    pub(super) fn revoke(&self, name: &str) -> Result<usize, Failure> {
        let mut entries = self.register()?;
        let now = SystemTime::now();
        let mut count = 0;
        let is_named =
            |issued: &str| issued == name || MemberName::new(issued).is_ok_and(|issued| issued.matches(name));
        for entry in entries.iter_mut().filter(|entry| is_named(&entry.name)) {
            count += usize::from(entry.revoked.is_none());
            entry.revoked.get_or_insert(now);
        }
        if !entries.iter().any(|entry| is_named(&entry.name)) {
            let mut names: Vec<_> = entries.iter().map(|entry| entry.name.as_str()).collect();
            names.dedup();
            names.truncate(10);
            let known = if names.is_empty() { "nobody".to_owned() } else { names.join(", ") };
            return Err(Failure::runtime(format!(
                "nothing was issued for {name:?}: {} has certificates for {known}",
                self.dir.display()
            )));
        }
        // Write the CRL first, so that the revocation takes effect even if writing the register fails.
        self.write_list(PreviousCrl::read(&self.paths.revocations)?, &entries)?;
        self.write_register(&entries)?;
        Ok(count)
    }

    fn register(&self) -> Result<Vec<Entry>, Failure> {
        let path = &self.paths.register;
        let text = File::open(path).and_then(|file| Text::read(file, REGISTER_BYTES_MAX));
        register::parse(text.map_err(|error| unreadable(path, &error))?.as_str())
            .map_err(|why| Failure::runtime(format!("{} is damaged: {why}", path.display())))
    }

    fn write_register(&self, entries: &[Entry]) -> Result<(), Failure> {
        new_file::replace(&self.paths.register, register::text(entries).as_bytes(), Readers::All)
    }

    fn write_list(&self, previous: PreviousCrl, entries: &[Entry]) -> Result<(), Failure> {
        let list = previous.successor(entries, SystemTime::now(), self.key_id.clone());
        let list =
            list.signed_by(&self.issuer).and_then(|list| list.pem()).map_err(|error| unexpected(&error))?;
        new_file::replace(&self.paths.revocations, list.as_bytes(), Readers::All)
    }
}

/// Returns the subject key identifier stored in the CA certificate. It is read rather than recomputed,
/// because another tool may have created the CA and derived the identifier differently from rcgen.
fn key_id(der: &[u8]) -> KeyIdMethod {
    let stated = X509Certificate::from_der(der).ok().and_then(|(_, ca)| {
        ca.extensions().iter().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
            _ => None,
        })
    });
    stated.map_or(KeyIdMethod::Sha256, KeyIdMethod::PreSpecified)
}

/// Builds certificate parameters with the common name `name`, valid for `days` from `starts`.
fn named(name: &str, starts: SystemTime, days: u32) -> Result<CertificateParams, Failure> {
    let ends = starts.checked_add(DAY * days).filter(|_| !name.trim().is_empty());
    let ends =
        ends.ok_or_else(|| Failure::usage("the name must not be empty, and --days must give a valid date"))?;
    let mut params = CertificateParams::default();
    params.distinguished_name.remove(DnType::CommonName);
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) = ((starts - BACKDATED).into(), ends.into());
    Ok(params)
}

/// Converts a member name to a file name, replacing characters that are special to shells or file systems.
fn file_name(name: &str) -> String {
    let safe = |c: char| if c.is_alphanumeric() || "-_@.".contains(c) { c } else { '-' };
    let text: String = name.chars().map(safe).collect();
    // Add a prefix to avoid the CA's own files (also on case-insensitive file systems), hidden files, and
    // names without any letter or digit.
    let own = matches!(text.to_lowercase().as_str(), "ca" | "crl");
    if own || text.starts_with('.') || !text.contains(char::is_alphanumeric) {
        format!("member-{text}")
    } else {
        text
    }
}

fn unreadable(path: &Path, error: &std::io::Error) -> Failure {
    let hint =
        if error.kind() == ErrorKind::NotFound { ": `peerchannel cert ca DIR` creates a CA" } else { "" };
    Failure::runtime(format!("cannot read {}: {error}{hint}", path.display()))
}

fn unexpected(error: &dyn std::fmt::Display) -> Failure {
    Failure::runtime(format!("cannot create the certificate: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_names_map_to_safe_file_names() {
        for (name, file) in [
            ("ann", "ann"),
            ("Ann Müller", "Ann-Müller"),
            ("../../etc/passwd", "member-..-..-etc-passwd"),
            ("ca", "member-ca"),
            ("CA", "member-CA"),
            ("..", "member-.."),
            ("press-7.plant.example", "press-7.plant.example"),
        ] {
            assert_eq!(file_name(name), file);
        }
    }
}
