//! Construction of the CA's next certificate revocation list (CRL).
//!
//! Each CRL extends the previous one, so a revocation is never dropped and the CRL number never decreases.
//! Members would report either as a rollback. Both properties hold even if the register of issued
//! certificates is restored from a backup or the clock goes back.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use peerchannel::CertificateFiles;
use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams, SerialNumber};
use x509_parser::num_bigint::BigUint;
use x509_parser::prelude::{CertificateRevocationList, FromDer as _};

use super::register::Entry;
use crate::failure::Failure;

/// Time from a CRL's issuance to its `nextUpdate`. Members still accept the CRL after that time.
const LIFETIME: Duration = Duration::from_secs(30 * 24 * 3600);

/// The number and revocations of the CA's last published CRL.
#[derive(Debug, Default)]
pub(super) struct PreviousCrl {
    number: BigUint,
    revoked: BTreeMap<BigUint, SystemTime>,
}

impl PreviousCrl {
    /// Reads the CA's CRL file, which may be missing.
    pub(super) fn read(path: &Path) -> Result<Self, Failure> {
        let mut previous = Self::default();
        if !path.exists() {
            return Ok(previous);
        }
        let damaged = |why: String| Failure::runtime(format!("{why}; delete it to rebuild it from `issued`"));
        for der in CertificateFiles::read(path).map_err(|error| damaged(error.to_string()))?.crls() {
            let (_, crl) = CertificateRevocationList::from_der(der)
                .map_err(|error| damaged(format!("{}: {error}", path.display())))?;
            previous.number = previous.number.max(crl.crl_number().cloned().unwrap_or_default());
            for entry in crl.iter_revoked_certificates() {
                previous.revoked.insert(entry.serial().clone(), entry.revocation_date.to_datetime().into());
            }
        }
        Ok(previous)
    }

    /// Returns the parameters of the next CRL: the previous revocations, plus the issued certificates that
    /// are marked as revoked.
    pub(super) fn successor(
        mut self,
        entries: &[Entry],
        now: SystemTime,
        key_id: KeyIdMethod,
    ) -> CertificateRevocationListParams {
        self.revoked.extend(entries.iter().filter_map(|entry| Some((entry.serial.into(), entry.revoked?))));
        let revoked = self.revoked.into_iter().map(|(serial, at)| RevokedCertParams {
            serial_number: SerialNumber::from(serial.to_bytes_be()),
            revocation_time: at.into(),
            reason_code: None,
            invalidity_date: None,
        });
        // The clock keeps the number growing if the previous CRL is lost.
        let seconds = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        CertificateRevocationListParams {
            this_update: now.into(),
            next_update: (now + LIFETIME).into(),
            crl_number: SerialNumber::from((self.number + 1u8).max(seconds.into()).to_bytes_be()),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: key_id,
        }
    }
}
