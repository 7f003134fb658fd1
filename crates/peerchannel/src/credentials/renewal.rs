//! Both ends of a certificate's renewal (docs/protocol.md section 12.2).
//!
//! Admission has shown the inviter the certificate to renew, so a stream carries only the reply.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use peerchannel_runtime::time::{sleep, timeout};
use peerchannel_security::MemberCredential;
use peerchannel_wire::{ChannelName, IssuedCertificates, NodeId, Right};
use rand::seq::SliceRandom as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::certificate_files::Reloader;
use crate::host::{Host, MemberSource};
use crate::net::{Builtin, MemberStream, stream};
use crate::platform::unix_time;
use crate::sealing::Roster;
use crate::types::{MeshEvent, log_target};

/// Timeout of one exchange, which allows for hole punching.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of inviters that one attempt asks, and of renewals that an inviter serves at once.
const INVITERS_MAX: usize = 4;
const SERVED_MAX: usize = 16;

/// The bounds of the interval between attempts, which is a twentieth of the lifetime. The upper one also bounds
/// how late a jump of the wall clock is noticed.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);

/// Renews this member's certificate from half its lifetime on, until the node leaves.
pub(crate) async fn renew(
    host: Arc<Host>,
    source: MemberSource,
    reloader: Arc<Reloader>,
    roster: Arc<Roster>,
) {
    let Some(lifetime) = source.credential().lifetime() else { return };
    let interval = (lifetime / 20).clamp(RETRY_MIN, RETRY_MAX);
    let mut peers = host.watches().peers();
    let is_due = |credential: &MemberCredential| {
        let lifetime = credential.lifetime().unwrap_or(lifetime);
        credential.expires().saturating_sub(unix_time()) <= lifetime / 2 || credential.awaits_renewal()
    };
    let mut urgent_within = lifetime / 4;
    let mut is_saved = true;
    source.set_overdue(is_due(&source.credential()));
    // Only a renewal needs the member table, which a short-lived node fetches on demand.
    while !is_due(&source.credential()) || host.settled().await.is_ok() {
        let credential = source.credential();
        let now = unix_time();
        let is_urgent = credential.expires().saturating_sub(now) < urgent_within;
        if is_due(&credential) {
            peers.mark_unchanged();
            let mut renewed = ask_inviters(&host, &credential, is_urgent).await;
            // The roster has no certificate for inviting, so an inviter takes its entry only as a last resort.
            if renewed.is_none() && (is_urgent || !credential.rights().holds(&Right::Invite)) {
                renewed = find_in_roster(&roster, &reloader, &credential).await;
            }
            if let Some(renewed) = renewed
                && reloader.present_renewed(renewed.holder()).is_ok()
            {
                announce(&host, &source, renewed);
                // An inviter's own expiry can make the certificate shorter than its lifetime.
                let validity = source.credential().expires().saturating_sub(now);
                urgent_within = (lifetime / 4).min(validity / 2);
                is_saved = save(&host, &source, true).await;
            }
        }
        source.set_overdue(false);
        is_saved = is_saved || save(&host, &source, false).await;
        sleep(RETRY_MIN).await;
        // A new member may be an inviter that is online only briefly.
        let _ = timeout(interval - RETRY_MIN, peers.changed()).await;
    }
}

/// Returns an earlier renewal that did not reach the member file.
async fn find_in_roster(
    roster: &Roster,
    reloader: &Reloader,
    credential: &MemberCredential,
) -> Option<MemberCredential> {
    roster.await_exchange().await;
    let entry = roster.keys().reinstatement(&reloader.certification().own())?;
    credential.reinstated(&entry, unix_time()).filter(|listed| listed.expires() > credential.expires())
}

/// Tells the application of the new certificate that this node presents.
pub(super) fn announce(host: &Host, source: &MemberSource, credential: MemberCredential) {
    let expires = UNIX_EPOCH + credential.expires();
    source.replace(credential);
    host.registry().event(MeshEvent::CertificateRenewed { expires });
}

pub(super) async fn save(host: &Host, source: &MemberSource, reports: bool) -> bool {
    let result = source.save().await;
    if let Err(error) = &result
        && reports
    {
        let error = format!("the renewed certificate cannot be stored in {error}");
        tracing::warn!(target: log_target::CERTIFICATES, "{error}");
        host.registry().event(MeshEvent::CredentialNotSaved { error });
    }
    result.is_ok()
}

/// Expelling an inviter also expels the members that it has renewed. Another inviter than the owner or the current
/// one is therefore used only if it `is_urgent`.
async fn ask_inviters(
    host: &Host,
    credential: &MemberCredential,
    is_urgent: bool,
) -> Option<MemberCredential> {
    let mut inviters = host.members().select_alive(|record| {
        let is_inviter = record.rights().holds(&Right::Invite) && record.rights().covers(credential.rights());
        is_inviter.then(|| record.clone())
    });
    inviters.retain(|record| credential.awaits_renewal() || credential.is_outlasted_by(record));
    inviters.retain(|record| is_urgent || credential.trusts_to_renew(record));
    inviters.shuffle(&mut rand::rng());
    inviters.sort_by_cached_key(|record| !credential.trusts_to_renew(record));
    for inviter in inviters.iter().take(INVITERS_MAX).map(|record| record.facts().node) {
        let issued = timeout(EXCHANGE_TIMEOUT, ask(host, inviter)).await.ok().flatten();
        if let Some(renewed) = issued.and_then(|issued| credential.renewed(issued, unix_time())) {
            return Some(renewed);
        }
    }
    None
}

async fn ask(host: &Host, inviter: NodeId) -> Option<IssuedCertificates> {
    let channel = ChannelName::new(Builtin::Renewal.channel()).ok()?;
    let stream = stream::open(host.connect(inviter).await.ok()?, &channel).await.ok()?;
    let mut reply = Vec::new();
    stream.take(IssuedCertificates::ENCODED_MAX as u64).read_to_end(&mut reply).await.ok()?;
    IssuedCertificates::decode(&reply).ok()
}

/// Renews the certificates of other members, until the node leaves.
pub(crate) async fn serve_renewals(source: MemberSource, mut streams: mpsc::Receiver<MemberStream>) {
    let mut replies = JoinSet::new();
    while let Some(mut stream) = streams.recv().await {
        while replies.try_join_next().is_some() {}
        if replies.len() >= SERVED_MAX {
            continue;
        }
        let Some(shown) = stream.certificate() else { continue };
        match source.credential().renew(shown, unix_time()) {
            Ok(issued) => {
                replies.spawn(timeout(EXCHANGE_TIMEOUT, async move {
                    stream.write_all(&issued.encode()).await?;
                    stream.finish().await
                }));
            }
            Err(error) => {
                tracing::debug!(node = %stream.member().short(), %error, "a certificate is not renewed");
            }
        }
    }
}
