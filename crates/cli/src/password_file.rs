//! Polling of the password file, so that a new password applies to the joined mesh without a restart.

use std::fs::Metadata;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use peerchannel::{ChangePasswordError, Mesh};
use tokio::time::sleep;
use zeroize::Zeroizing;

use crate::args::{MeshOptions, PASSWORD_OVERLAP};
use crate::failure::with_causes;
use crate::private_file;

/// Interval at which the password file is checked for changes. Certificate files are checked at the same
/// interval.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Number of consecutive checks that must find the password file missing before a warning is printed.
const MISSING_CHECKS_MAX: u32 = 3;

/// Debounce period after a password change.
///
/// Writing the new password a second time normally makes the node stop accepting the old one. Within this
/// period a second write is ignored, because some tools write a file twice.
const SETTLED: Duration = Duration::from_secs(10);

/// A password file and its last seen metadata.
pub(crate) struct PasswordFile {
    path: PathBuf,
    overlap: Duration,
    stamp: Option<Stamp>,
    // The last new password, and when it was applied.
    taken: Option<(Zeroizing<String>, Instant)>,
}

type Stamp = (SystemTime, u64, (i64, i64));

impl PasswordFile {
    /// Records the metadata of the `--password-file`. Call this before reading the file. Returns `None`
    /// unless it is a regular file, since a pipe can be read only once.
    pub(crate) fn of(options: &MeshOptions) -> Option<Self> {
        let path = options.password_file.clone()?;
        let stamp = std::fs::metadata(&path).ok().filter(Metadata::is_file).map(|facts| stamp(&facts))?;
        Some(Self { path, overlap: options.password_overlap.unwrap_or(PASSWORD_OVERLAP), stamp, taken: None })
    }

    /// Applies a new mesh password. The old password is still accepted for the period set by
    /// `--password-overlap`.
    ///
    /// If the operator later writes the same new password to the file again, the old one expires at once.
    /// That second write signals that all members have the new password.
    async fn change(
        &mut self,
        mesh: &Mesh,
        password: Zeroizing<String>,
        is_written: bool,
    ) -> Result<(), ChangePasswordError> {
        let known = self.taken.as_ref().filter(|(known, _)| *known == password).map(|(_, since)| *since);
        if known.is_some_and(|since| is_written && since.elapsed() >= SETTLED) {
            return mesh.change_password(&password, Duration::ZERO).await;
        }
        mesh.change_password(&password, self.overlap).await?;
        self.taken = Some((password, known.unwrap_or_else(Instant::now)));
        Ok(())
    }

    /// Polls the file and applies password changes until the node leaves the mesh.
    pub(crate) async fn follow(mut self, mesh: Mesh) {
        // `is_transient` marks a transient read or allocation failure, which is retried even if the file is
        // unchanged.
        let mut is_transient = false;
        let mut missing = 0_u32;
        loop {
            sleep(POLL_INTERVAL).await;
            // The file may be missing briefly while it is being replaced.
            let Ok(facts) = std::fs::metadata(&self.path) else {
                missing += 1;
                if missing == MISSING_CHECKS_MAX {
                    let path = self.path.display();
                    tracing::warn!("password file {path} is missing; the previous password stays in effect");
                }
                continue;
            };
            missing = 0;
            let seen = std::mem::replace(&mut self.stamp, stamp(&facts));
            if seen == self.stamp && !(is_transient && std::fs::File::open(&self.path).is_ok()) {
                continue;
            }
            let reported = std::mem::take(&mut is_transient);
            let error = match private_file::read("--password-file", &self.path) {
                Err(failure) => {
                    is_transient = std::fs::File::open(&self.path).is_err();
                    failure.to_string()
                }
                Ok(password) => match self.change(&mesh, password, is_written(&seen, &self.stamp)).await {
                    Ok(()) => continue,
                    Err(ChangePasswordError::Left(_)) => return,
                    Err(error) => {
                        is_transient = matches!(error, ChangePasswordError::Stretch(_));
                        format!("password file {}: {}", self.path.display(), with_causes(&error))
                    }
                },
            };
            if !(reported && is_transient) {
                tracing::warn!("{error}; the previous password stays in effect");
            }
        }
    }
}

/// Returns whether the file's content was written between the two metadata snapshots. A change of permissions
/// alone does not count.
fn is_written(before: &Option<Stamp>, after: &Option<Stamp>) -> bool {
    let written = |stamp: &Option<Stamp>| stamp.map(|(at, ..)| at);
    written(before) != written(after)
}

/// Returns the metadata that changes when a file is written or its owner or permissions change.
fn stamp(facts: &Metadata) -> Option<Stamp> {
    #[cfg(unix)]
    let changed = {
        use std::os::unix::fs::MetadataExt as _;
        (facts.ctime(), facts.ctime_nsec())
    };
    #[cfg(not(unix))]
    let changed = (0, 0);
    Some((facts.modified().ok()?, facts.len(), changed))
}
