//! The certificate that the options name.

use peerchannel::CertificateFiles;

use super::warn_if_readable_by_others;
use crate::args::MeshOptions;
use crate::failure::Failure;

/// The files of a certificate, if one was chosen.
pub(super) fn files(options: &MeshOptions) -> Result<Option<CertificateFiles>, Failure> {
    if !options.has_certificate() {
        return Ok(None);
    }
    let (Some(ca), Some(cert), Some(key)) = (&options.ca, &options.cert, &options.key) else {
        let given = [options.ca.is_some(), options.cert.is_some(), options.key.is_some()];
        let missing = ["--ca FILE", "--cert FILE", "--key FILE"].into_iter().zip(given);
        let missing: Vec<_> = missing.filter(|(_, given)| !given).map(|(option, _)| option).collect();
        return Err(Failure::usage(format!(
            "a mesh with certificates needs {} too; `peerchannel cert` makes them",
            missing.join(" and ")
        )));
    };
    if let Ok(file) = std::fs::File::open(key) {
        warn_if_readable_by_others(key, &file);
    }
    let files = CertificateFiles::new(ca, cert, key);
    Ok(Some(options.crl.iter().fold(files, CertificateFiles::revocations)))
}
