//! Authentication of clients, by files that are read again when they change.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use mqtt_proto::v5::ConnectReasonCode;
use tokio::sync::{Semaphore, watch};
use tokio::task::spawn_blocking;

use super::tls::{ClientChain, Tls};
use super::websocket::Origins;
use crate::auth::{Acl, Login, Passwords, PolicyId};
use crate::engine::{Engine, Uplink};
use crate::files;
use crate::policy::{Files, Policy};
use crate::start_error::StartError;

/// Maximum number of passwords that are hashed at a time, so that wrong guesses cannot take all cores.
const HASHES_MAX: usize = 2;

type Refusal = (ConnectReasonCode, String);

/// The size and the modification time of each file of one setting, or `None` for one that is missing.
type Stamps = Vec<Option<(u64, Option<SystemTime>)>>;

/// A [`Policy`] with the contents of its files.
pub(crate) struct Gate {
    id: PolicyId,
    policy: Policy,
    passwords: watch::Sender<Option<Arc<Passwords>>>,
    acl: watch::Sender<Option<Arc<Acl>>>,
    tls: watch::Sender<Option<Tls>>,
    /// The files of each [`Setting`] as they were before they were first read.
    stamps: [Stamps; 3],
    hashing: Arc<Semaphore>,
}

/// A group of files that is reloaded together.
#[derive(Debug, Clone, Copy)]
pub(super) enum Setting {
    Passwords,
    Acl,
    Tls,
}

impl Setting {
    pub(super) const ALL: [Self; 3] = [Self::Passwords, Self::Acl, Self::Tls];

    pub(super) fn paths(self, files: &Files) -> Vec<&PathBuf> {
        match self {
            Self::Passwords => files.passwords.iter().collect(),
            Self::Acl => files.acl.iter().collect(),
            Self::Tls => files
                .identity
                .iter()
                .flat_map(|(chain, key)| [chain, key])
                .chain(&files.client_ca)
                .chain(&files.crl)
                .collect(),
        }
    }

    pub(super) fn stamps(self, files: &Files) -> Stamps {
        let stamp = |path: &PathBuf| path.metadata().ok().map(|file| (file.len(), file.modified().ok()));
        self.paths(files).into_iter().map(stamp).collect()
    }
}

impl Gate {
    pub(crate) async fn load(id: PolicyId, policy: Policy) -> Result<Self, StartError> {
        let mut gate = Self {
            id,
            policy,
            passwords: watch::Sender::default(),
            acl: watch::Sender::default(),
            tls: watch::Sender::default(),
            stamps: Default::default(),
            hashing: Arc::new(Semaphore::new(HASHES_MAX)),
        };
        if gate.policy.files.acl.is_some() && !gate.policy.has_logins() {
            tracing::warn!(
                "without a password file or a client CA, MQTT clients can claim any user of the ACL"
            );
        }
        if !gate.has_files() {
            return Ok(gate);
        }
        let load = move || {
            gate.stamps = Setting::ALL.map(|setting| setting.stamps(&gate.policy.files));
            Setting::ALL.into_iter().try_for_each(|setting| gate.read(setting)).map(|()| gate)
        };
        spawn_blocking(load).await.map_err(|_| StartError::Left)?
    }

    pub(super) fn has_files(&self) -> bool {
        Setting::ALL.iter().any(|setting| !setting.paths(&self.policy.files).is_empty())
    }

    /// Reads the files of a setting, which blocks. After an error, the setting is unchanged.
    pub(super) fn read(&self, setting: Setting) -> Result<(), StartError> {
        match setting {
            Setting::Passwords => {
                let Some(path) = &self.policy.files.passwords else { return Ok(()) };
                let passwords = parse(Some(path), Passwords::parse)?;
                for problem in passwords.iter().flat_map(|passwords| passwords.skipped()) {
                    tracing::warn!("a user of {path:?} cannot log in: {problem}");
                }
                self.passwords.send_replace(passwords);
            }
            Setting::Acl => _ = self.acl.send_replace(parse(self.policy.files.acl.as_deref(), Acl::parse)?),
            Setting::Tls => _ = self.tls.send_replace(Tls::load(&self.policy)?),
        }
        Ok(())
    }

    /// Applies the current files to the sessions.
    pub(super) fn apply(&self, engine: &mut Engine<impl Uplink>) {
        let acl = self.acl.borrow().clone();
        if let Some(acl) = acl {
            engine.set_acl(self.id, acl);
        }
        engine.check_logins(self.id, |login| self.is_current(login));
    }

    /// Checks a client's credentials. `certified` is the name in its certificate.
    pub(super) async fn authenticate(
        &self,
        certified: Option<Arc<str>>,
        user: Option<Arc<str>>,
        password: Option<Bytes>,
    ) -> Result<Login, Refusal> {
        let passwords = self.passwords.borrow().clone();
        match (certified, user, passwords) {
            (Some(name), ..) => Ok(Login::Certificate(name)),
            (None, Some(user), Some(passwords)) => {
                let (permit, name) = (self.hashing.clone().acquire_owned().await, user.clone());
                let verify = move || {
                    let _permit = permit;
                    passwords.verify(&name, &password.unwrap_or_default())
                };
                let hash =
                    spawn_blocking(verify).await.ok().flatten().ok_or_else(|| wrong_password(&user))?;
                Ok(Login::Password(user, hash))
            }
            // Where some clients prove their names, others cannot just claim one.
            (None, user, _) if self.policy.allows_anonymous || !self.policy.has_logins() => {
                Ok(Login::Anonymous(user.filter(|_| !self.policy.has_logins())))
            }
            (None, _, Some(_)) => {
                Err((ConnectReasonCode::NotAuthorized, "a user name and a password are required".into()))
            }
            (None, _, None) => {
                Err((ConnectReasonCode::NotAuthorized, "a client certificate is required".into()))
            }
        }
    }

    /// Fails if a login has become invalid since it was checked.
    pub(super) fn confirm(&self, login: Login) -> Result<Login, Refusal> {
        if self.is_current(&login) {
            Ok(login)
        } else {
            Err(wrong_password(login.user().unwrap_or_default()))
        }
    }

    fn is_current(&self, login: &Login) -> bool {
        let Login::Password(user, hash) = login else { return true };
        self.passwords.borrow().as_ref().is_some_and(|passwords| passwords.hash_of(user) == Some(hash))
    }

    /// Waits until the authorities or the revocation lists no longer accept a client's certificates.
    pub(super) async fn revoked(&self, chain: &ClientChain) {
        let _ =
            self.tls.subscribe().wait_for(|tls| !tls.as_ref().is_some_and(|tls| tls.accepts(chain))).await;
    }

    pub(super) fn tls(&self) -> Option<Arc<rustls::ServerConfig>> {
        self.tls.borrow().as_ref().map(|tls| tls.config.clone())
    }

    pub(super) fn origins(&self) -> Origins {
        if self.policy.is_open_by_default() { Origins::Local } else { Origins::Any }
    }

    pub(super) const fn policy(&self) -> &Policy {
        &self.policy
    }

    pub(super) const fn first_stamps(&self) -> &[Stamps; 3] {
        &self.stamps
    }
}

fn wrong_password(user: &str) -> Refusal {
    let user = &user[..user.floor_char_boundary(64)];
    (
        ConnectReasonCode::BadUserNameOrPassword,
        format!("the user {user:?} is unknown, or the password is wrong"),
    )
}

fn parse<T>(path: Option<&Path>, parse: fn(&str) -> Result<T, String>) -> Result<Option<Arc<T>>, StartError> {
    let Some(path) = path else { return Ok(None) };
    let text = files::read_text(path)?;
    parse(text.as_str()).map(|parsed| Some(Arc::new(parsed))).map_err(files::invalid(path))
}
