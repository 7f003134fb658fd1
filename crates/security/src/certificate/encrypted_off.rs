//! Replacements for the decoders of encrypted keys and PKCS#12 files in a build without the `key-formats`
//! feature. They only return errors.

use rustls::pki_types::PrivateKeyDer;
use zeroize::Zeroizing;

use super::{CertificateError, X509File};

pub(super) const fn pkcs12(_: &[u8], _: Option<&[u8]>) -> Result<X509File, CertificateError> {
    Err(CertificateError::FeatureDisabled("PKCS#12"))
}

pub(super) const fn pkcs8(
    _: &[u8],
    _: Option<&[u8]>,
) -> Result<Zeroizing<PrivateKeyDer<'static>>, CertificateError> {
    Err(CertificateError::FeatureDisabled("an encrypted key"))
}

#[cfg(test)]
mod tests {
    use crate::{Identity, durable};

    #[test]
    fn error_for_disabled_format_names_the_cargo_feature() {
        let folder = tempfile::tempdir().unwrap();
        let pem =
            |label| format!("-----BEGIN {label} PRIVATE KEY-----\nAAAA\n-----END {label} PRIVATE KEY-----\n");
        let pkcs12 = vec![0x30, 0x82, 0, 5, 0x02, 1, 3, 0x30, 0];
        for (name, bytes) in
            [("p12", pkcs12), ("pkcs8", pem("ENCRYPTED").into()), ("ssh", pem("OPENSSH").into())]
        {
            let path = folder.path().join(name);
            durable::create(&path, &bytes).unwrap();
            let error = Identity::load(&path).unwrap_err().to_string();
            assert!(error.contains("feature `key-formats`"), "{error}");
        }
    }
}
