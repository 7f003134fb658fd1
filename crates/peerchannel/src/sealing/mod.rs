//! Sealed channels: encryption at the publishing handle, decryption in the subscription, and the tasks that replicate
//! the keyring (docs/protocol.md section 13). Every mesh with member files has a keyring, because that holds its roster.
//!
//! ```text
//!  publish ─► sealers ─► core ═══ ciphertext ═══► queue ─► unsealer ─► subscription
//!                ▲                                          │    ▲
//!  folder ◄──► keys ◄──► replicas ═ neighbors, archives     └► lookup ═ other readers
//! ```
//!
//! The core, the outbox and the store see only sealed payloads. The security crate decides who gets which key.
//!
//! # Invariants
//! * No message of a sealed channel is published, or yielded, in plain text.
//! * A publish that begins after this node has applied an expulsion uses a key that the expelled member lacks.
//! * A cursor never passes a message that waits for its key.

mod keys;
mod lookup;
mod replicas;
mod roster;
mod sealers;
mod session;
mod unsealer;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use peerchannel_runtime::time::{sleep, timeout};
use peerchannel_wire::limits::{MESSAGE_MAX, SEAL_OVERHEAD_MAX};

pub(crate) use self::keys::Keys;
use self::lookup::Lookups;
use self::replicas::{EXCHANGE_WAIT, Replicas};
pub(crate) use self::roster::Roster;
pub(crate) use self::sealers::Sealers;
use self::unsealer::MessageKeys;
pub(crate) use self::unsealer::Unsealer;
use crate::host::{Host, Task};
use crate::types::{SealingStats, StoredError};

/// Delay before a member grants keys that others lack, in which an inviter's or expeller's own grants usually arrive.
const SERVE_DELAY: Duration = Duration::from_millis(250);

/// Maximum multiple of [`SERVE_DELAY`] by which members with all rights stagger their grants.
const STAGGER_MAX: usize = 120;

/// The state of a mesh with sealed channels.
pub(crate) struct Sealing {
    host: Arc<Host>,
    keys: Arc<Keys>,
    replicas: Arc<Replicas>,
    sealers: Sealers,
    message_keys: MessageKeys,
    lookups: Arc<Lookups>,
}

impl Sealing {
    pub(crate) fn new(host: Arc<Host>, roster: &Roster) -> Self {
        let keys = roster.keys().clone();
        let replicas = roster.replicas().clone();
        Self {
            sealers: Sealers::new(host.clone(), keys.clone(), replicas.clone()),
            lookups: Arc::new(Lookups::new(host.clone(), keys.clone(), replicas.clone())),
            message_keys: MessageKeys::default(),
            host,
            keys,
            replicas,
        }
    }

    /// Returns the background tasks.
    pub(crate) fn tasks(self: &Arc<Self>) -> [Task; 3] {
        let sealing = self.clone();
        [
            Box::pin(self.lookups.clone().run()),
            Box::pin(self.clone().serve_readers()),
            Box::pin(async move { sealing.sealers.prepare_wanted().await }),
        ]
    }

    pub(crate) const fn sealers(&self) -> &Sealers {
        &self.sealers
    }

    /// Grants keys whenever the members or the expulsions have changed. Never completes.
    async fn serve_readers(self: Arc<Self>) {
        let Some(mut renewals) = self.host.info().member().map(|member| member.changes()) else {
            return;
        };
        let mut revisions = self.keys.revisions();
        self.replicas.reached(0).await;
        loop {
            sleep(SERVE_DELAY * rand::random_range(1..=self.rivals().clamp(1, STAGGER_MAX)) as u32).await;
            revisions.mark_unchanged();
            self.update_keys().await;
            tokio::select! {
                _ = revisions.changed() => {}
                _ = renewals.changed() => {}
            }
        }
    }

    /// Returns the number of live members that would make the same grants as this one.
    fn rivals(&self) -> usize {
        if self.host.info().rights().is_restricted() {
            return 0;
        }
        self.host.members().select_alive(|record| (!record.rights().is_restricted()).then_some(())).len() + 1
    }

    /// Adds what this member owes the keyring: its renewed certificate, a generation after an expulsion if it has all
    /// rights, and grants. Cancel safe.
    pub(crate) fn update_keys(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.keys.with(|keyring, now| {
                if let Some(member) = self.host.info().member() {
                    keyring.renew(&member.credential(), now);
                }
                if keyring.lacks_shared_generation(now) {
                    keyring.create_generation(now);
                }
            });
            self.keys.serve().await;
        })
    }

    /// Passes this member's entries to a neighbor before it leaves. Cancel safe.
    pub(crate) async fn hand_over(&self) {
        let exchange = async {
            self.replicas.reached(0).await;
            self.update_keys().await;
            self.replicas.reached(self.keys.with(|keyring, _| keyring.own_version())).await;
        };
        let _ = timeout(EXCHANGE_WAIT, exchange).await;
    }

    /// Waits until `copies` archives have stored the keys of the messages that this node has sealed. Cancel safe.
    pub(crate) fn deposit(&self, copies: usize, within: Duration) -> BoxFuture<'_, Result<(), StoredError>> {
        Box::pin(async move {
            let version = self.sealers.used_version();
            let deposited = timeout(within, self.replicas.deposit(version, copies)).await;
            Ok(deposited.map_err(|_| self.replicas.shortfall(version, copies))??)
        })
    }

    pub(crate) fn stats(&self) -> SealingStats {
        let (keyring_bytes, keys_evicted) = self.keys.size();
        SealingStats {
            sealed: self.sealers.sealed(),
            undecryptable: self.message_keys.failures(),
            key_requests: self.lookups.requests(),
            keyring_bytes,
            keys_evicted,
        }
    }
}

/// Raises the core's limit on a message's size, so that the configured one applies to the plaintext.
pub(crate) fn allow_for_overhead(config: &mut peerchannel_mesh::Config) {
    let limit = (config.max_message + SEAL_OVERHEAD_MAX).min(config.retention_bytes / 4).min(MESSAGE_MAX);
    let buffers =
        [&mut config.hold_back_bytes, &mut config.publish_window_bytes, &mut config.held_alone_bytes];
    for size in buffers.into_iter().chain([&mut config.max_message]) {
        *size = limit.max(*size);
    }
}
