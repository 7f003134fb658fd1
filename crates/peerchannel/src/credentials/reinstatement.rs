//! The member's side of a reinstatement and of a change of its rights: a new certificate replaces an expelled one
//! (docs/protocol.md sections 12.4 and 12.5).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use peerchannel_runtime::time::{sleep, timeout};
use peerchannel_wire::{Right, Rights};
use rand::seq::SliceRandom as _;
use tokio::sync::watch;

use super::certificate_files::Reloader;
use super::renewal::{announce, save};
use crate::host::{Host, MemberSource};
use crate::platform::unix_time;
use crate::sealing::Keys;
use crate::types::{MeshEvent, log_target};

/// Number of members that one round asks.
const ASKED_MAX: usize = 3;

/// The bounds of the duration of one round.
const ROUND_MIN: Duration = Duration::from_millis(500);
const ROUND_MAX: Duration = Duration::from_secs(2);

/// Maximum number of changes of rights in one join, each of which takes memory. The next makes the node leave.
const CHANGES_MAX: usize = 1000;

/// Looks for a new certificate whenever this member's may have been replaced, until the node leaves. `offered` has the
/// entry of the keyring that came with the last refusal.
pub(crate) async fn accept_reinstatement(
    host: Arc<Host>,
    source: MemberSource,
    reloader: Arc<Reloader>,
    keys: Arc<Keys>,
    mut offered: watch::Receiver<Option<Bytes>>,
) {
    let certification = reloader.certification();
    let mut expulsions = keys.expulsions();
    let mut changes = 0;
    while changes < CHANGES_MAX {
        if !certification.awaits_replacement() {
            let _ = expulsions.changed().await;
            continue;
        }
        let entries = [offered.borrow_and_update().clone(), keys.reinstatement(&certification.own())];
        let current = source.credential();
        let read = |entry: &Bytes| {
            if certification.is_expelled_by_inviter() {
                current.reinstated(entry, unix_time())
            } else {
                current.with_changed_rights(entry, unix_time())
            }
        };
        let mut credentials = entries.iter().flatten().filter_map(read);
        let Some(credential) = credentials.find(|it| reloader.present_renewed(it.holder()).is_ok()) else {
            tokio::select! {
                Ok(()) = offered.changed() => {}
                () = ask_members(&host) => {}
            }
            continue;
        };

        keys.renew(&credential);
        if credential.rights() == current.rights() {
            tracing::info!(event = "reinstated", "this member is reinstated");
        } else {
            changes += 1;
            change_rights(&host, credential.rights());
        }
        announce(&host, &source, credential);
        save(&host, &source, true).await;
    }
}

/// Makes this node act on its new rights.
fn change_rights(host: &Host, rights: &Rights) {
    let info = host.info();
    let before = info.rights();
    let own = if info.checks_own_rights() { rights } else { before };
    // The core goes first, because it holds back what the new rights allow until its new epoch.
    if host.sender().change_rights(own.clone()).is_err() {
        return;
    }
    info.change_rights(own.clone());
    host.registry().report_forbidden(before, own);
    if host.archive().is_some() && !rights.holds(&Right::Archive) {
        tracing::warn!(
            target: log_target::CERTIFICATES,
            "this member has lost the right `archive`, so others no longer use its store: start it without one"
        );
    }
    host.registry().event(MeshEvent::RightsChanged { rights: rights.clone() });
}

/// Has some members refuse this one, which is how they offer a new certificate.
async fn ask_members(host: &Host) {
    let mut members = host.members().select_alive(|record| Some(record.facts().node));
    members.shuffle(&mut rand::rng());
    let admissions = members.into_iter().take(ASKED_MAX).map(|member| host.connect(member));
    let _ = tokio::join!(timeout(ROUND_MAX, join_all(admissions)), sleep(ROUND_MIN));
}
