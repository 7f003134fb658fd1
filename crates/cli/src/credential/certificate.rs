//! Selection of a member's certificate files from the command's options.

use std::path::Path;

use peerchannel::{CertificateError, CertificateFiles};

use crate::args::MeshOptions;
use crate::failure::Failure;
use crate::private_file::warn_if_readable_by_others;

/// Returns the certificate files that the options name, if any.
pub(super) fn files(options: &MeshOptions) -> Result<Option<CertificateFiles>, Failure> {
    if !options.has_certificate() {
        return Ok(None);
    }
    let key = options.key.as_ref().or_else(|| options.cert.as_ref().filter(|cert| !lacks_key(cert)));
    let (Some(ca), Some(cert), Some(key)) = (&options.ca, &options.cert, key) else {
        let given = [options.ca.is_some(), options.cert.is_some(), key.is_some()];
        let missing = ["--ca FILE", "--cert FILE", "--key FILE"].into_iter().zip(given);
        let missing: Vec<_> = missing.filter(|(_, given)| !given).map(|(option, _)| option).collect();
        let is_typo = options.cert.is_none() && key.is_some_and(|key| !key.exists());
        let hint = if is_typo { ". To publish a latest value, use --keyed instead of --key" } else { "" };
        return Err(Failure::usage(format!(
            "a mesh with certificates also needs {}; `peerchannel cert --help` shows how to create them{hint}",
            missing.join(" and ")
        )));
    };
    for path in options.key_password_file.iter().chain([key]).filter(|path| path.is_file()) {
        if let Ok(file) = std::fs::File::open(path) {
            warn_if_readable_by_others(path, &file);
        }
    }
    let files = CertificateFiles::new(ca, cert, key);
    let files = options.key_password_file.iter().fold(files, CertificateFiles::key_password_file);
    let files = options.trust_history.iter().fold(files, CertificateFiles::trust_history);
    Ok(Some(options.crl.iter().fold(files, CertificateFiles::revocations)))
}

/// Returns whether a certificate file is known to contain no private key. A pipe is not checked, since it can
/// be read only once.
fn lacks_key(path: &Path) -> bool {
    path.is_file()
        && CertificateFiles::read(path)
            .is_ok_and(|file| matches!(file.require_private_key(), Err(CertificateError::Key(_))))
}
