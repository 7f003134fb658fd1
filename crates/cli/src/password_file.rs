//! A password file that changes while the mesh is joined: its new content becomes the mesh's password
//! for this node, without a restart.

use std::fs::Metadata;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use peerchannel::{ChangePasswordError, Mesh};
use tokio::time::sleep;
use zeroize::Zeroizing;

use crate::args::MeshOptions;
use crate::credential;
use crate::failure::with_causes;

/// How often the file is looked at, as those of certificates are.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);

/// How long the former password is accepted where nobody says otherwise: time to bring the new file
/// to all machines.
pub(crate) const OVERLAP: Duration = Duration::from_secs(60 * 60);

/// That the file is gone is told when it was so this many times on end.
const MISSING_TOLD: u32 = 3;

/// For so long the same password once more is part of one change: tools may write a file twice.
const SETTLED: Duration = Duration::from_secs(10);

/// The file that a password was read from, and how it was then.
pub(crate) struct PasswordFile {
    path: PathBuf,
    overlap: Duration,
    stamp: Option<Stamp>,
    // The last new password, and when it was taken.
    taken: Option<(Zeroizing<String>, Instant)>,
}

type Stamp = (SystemTime, u64, (i64, i64));

impl PasswordFile {
    /// The one of these options, before it is read. `None` where there is none that could change: a
    /// pipe is read once.
    pub(crate) fn of(options: &MeshOptions) -> Option<Self> {
        let path = options.password_file.clone()?;
        let stamp = std::fs::metadata(&path).ok().filter(Metadata::is_file).map(|facts| stamp(&facts))?;
        Some(Self { path, overlap: options.password_overlap.unwrap_or(OVERLAP), stamp, taken: None })
    }

    /// The same new password written once more says that everybody has it: the former one ends now.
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

    /// Changes the mesh's password with the file, until the mesh is left.
    pub(crate) async fn follow(mut self, mesh: Mesh) {
        // A failure to read, or to find memory, may pass without a change of the file.
        let (mut may_pass, mut missing) = (false, 0_u32);
        loop {
            sleep(LOOK_INTERVAL).await;
            // One that is being replaced is there again in a moment.
            let Ok(facts) = std::fs::metadata(&self.path) else {
                missing += 1;
                if missing == MISSING_TOLD {
                    let path = self.path.display();
                    tracing::warn!("password file {path} is missing; the previous password stays in effect");
                }
                continue;
            };
            missing = 0;
            let seen = std::mem::replace(&mut self.stamp, stamp(&facts));
            if seen == self.stamp && !(may_pass && std::fs::File::open(&self.path).is_ok()) {
                continue;
            }
            let told = std::mem::take(&mut may_pass);
            let error = match credential::read("--password-file", &self.path) {
                Err(failure) => {
                    may_pass = std::fs::File::open(&self.path).is_err();
                    failure.to_string()
                }
                Ok(password) => match self.change(&mesh, password, is_written(&seen, &self.stamp)).await {
                    Ok(()) => continue,
                    Err(ChangePasswordError::Left(_)) => return,
                    Err(error) => {
                        may_pass = matches!(error, ChangePasswordError::Stretch(_));
                        format!("password file {}: {}", self.path.display(), with_causes(&error))
                    }
                },
            };
            if !(told && may_pass) {
                tracing::warn!("{error}; the previous password stays in effect");
            }
        }
    }
}

/// Whether the content was written, and not only its rights put right.
fn is_written(before: &Option<Stamp>, after: &Option<Stamp>) -> bool {
    let written = |stamp: &Option<Stamp>| stamp.map(|(at, ..)| at);
    written(before) != written(after)
}

/// What tells that a file was written, or that its owner or its rights were put right.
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
