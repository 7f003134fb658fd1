//! Loading of the directory's certificate from `--cert` and `--key`.
//!
//! The certificate lets members identify the directory without knowing its key. The directory polls the files
//! for changes, as members do, so a renewed certificate needs no restart.

use std::future::pending;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use peerchannel::{CertificateFiles, MemberName};
use peerchannel_resolver_service::Server;
use tokio::time::sleep;

use crate::args::ServeArgs;
use crate::failure::{Failure, with_causes};
use crate::private_file::warn_if_readable_by_others;

/// Interval at which the directory checks its certificate and key files for changes. Members check their own
/// certificate files at the same interval.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The files of a directory's certificate.
pub(super) struct Certificate {
    certificate: PathBuf,
    key: PathBuf,
    key_password_file: Option<PathBuf>,
}

type Stamps = Vec<Option<(SystemTime, u64)>>;

impl Certificate {
    /// Returns the certificate files given on the command line, if any.
    pub(super) fn named(args: &ServeArgs) -> Option<Self> {
        let certificate = args.cert.clone()?;
        let key = args.key.clone().unwrap_or_else(|| certificate.clone());
        Some(Self { certificate, key, key_password_file: args.key_password_file.clone() })
    }

    /// Loads the certificate and installs it in the server. Returns the name that it certifies.
    pub(super) fn install(&self, server: &Server) -> Result<MemberName, Failure> {
        let chain =
            CertificateFiles::read_chain(&self.certificate, &self.key, self.key_password_file.as_deref())
                .map_err(|error| Failure::runtime(error.to_string()))?;
        for path in self.key_password_file.iter().chain([&self.key]).filter(|path| path.is_file()) {
            if let Ok(file) = std::fs::File::open(path) {
                warn_if_readable_by_others(path, &file);
            }
        }
        let certificates = chain.certificates().collect::<Vec<_>>().concat();
        // Clients that know the directory by its key or its address are still served.
        if let Err(error) = chain.check_usage() {
            tracing::warn!("--cert {}: {error}", self.certificate.display());
        }
        chain.require_private_key().and_then(|key| server.certify(&certificates, key.secret_der())).map_err(
            |error| {
                Failure::runtime(format!("--cert {}: {}", self.certificate.display(), with_causes(&error)))
            },
        )
    }

    /// Reinstalls the certificate whenever its files change. Never returns.
    pub(super) async fn follow(certificate: Option<&Self>, server: &Server) {
        let Some(files) = certificate else { return pending().await };
        let mut seen = files.stamps();
        loop {
            sleep(POLL_INTERVAL).await;
            let stamps = files.stamps();
            if std::mem::replace(&mut seen, stamps.clone()) != stamps {
                match files.install(server) {
                    Ok(name) => tracing::info!(name = name.as_str(), "the certificate was replaced"),
                    Err(error) => tracing::warn!("{error}; the previous certificate stays in use"),
                }
            }
        }
    }

    fn stamps(&self) -> Stamps {
        let stamp = |path: &PathBuf| {
            let facts = std::fs::metadata(path).ok()?;
            Some((facts.modified().ok()?, facts.len()))
        };
        [&self.certificate, &self.key].into_iter().chain(&self.key_password_file).map(stamp).collect()
    }
}
