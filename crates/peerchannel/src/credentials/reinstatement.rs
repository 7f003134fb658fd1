//! The member's side of a reinstatement: a new certificate after its inviter was expelled (docs/protocol.md section
//! 12.4).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use peerchannel_runtime::time::{sleep, timeout};
use rand::seq::SliceRandom as _;
use tokio::sync::watch;

use super::certificate_files::Reloader;
use super::renewal::{adopt, save};
use crate::host::{Host, MemberSource};
use crate::platform::unix_time;
use crate::sealing::Keys;

/// Number of members that one round asks.
const ASKED_MAX: usize = 3;

/// The bounds of the duration of one round.
const ROUND_MIN: Duration = Duration::from_millis(500);
const ROUND_MAX: Duration = Duration::from_secs(2);

/// Looks for a new certificate whenever an inviter of this member is expelled, until the node leaves. `offered` has
/// the entry of the keyring that came with the last refusal.
pub(crate) async fn accept_reinstatement(
    host: Arc<Host>,
    source: MemberSource,
    reloader: Arc<Reloader>,
    keys: Arc<Keys>,
    mut offered: watch::Receiver<Option<Bytes>>,
) {
    let certification = reloader.certification();
    let mut expulsions = keys.expulsions();
    loop {
        while certification.is_expelled_by_inviter() {
            let entries = [offered.borrow_and_update().clone(), keys.reinstatement(&certification.own())];
            let mut credentials = entries
                .iter()
                .flatten()
                .filter_map(|entry| source.credential().reinstated(entry, unix_time()));
            if credentials.any(|credential| adopt(&host, &source, &reloader, credential)) {
                tracing::info!(event = "reinstated", "this member is reinstated");
                save(&host, &source, true).await;
                break;
            }
            tokio::select! {
                Ok(()) = offered.changed() => {}
                () = ask_members(&host) => {}
            }
        }
        let _ = expulsions.changed().await;
    }
}

/// Has some members refuse this one, which is how they offer a new certificate.
async fn ask_members(host: &Host) {
    let mut members = host.members().select_alive(|record| Some(record.facts().node));
    members.shuffle(&mut rand::rng());
    let admissions = members.into_iter().take(ASKED_MAX).map(|member| host.connect(member));
    let _ = tokio::join!(timeout(ROUND_MAX, join_all(admissions)), sleep(ROUND_MIN));
}
