//! Routing of extension frames.

use bytes::Bytes;
use peerchannel_wire::{Extension, PeerStatus};

use super::Node;
use crate::input::LinkId;
use crate::time::Time;

impl Node {
    pub(crate) fn on_extension(&mut self, now: Time, from: LinkId, payload: Bytes) {
        let extension = match Extension::decode(payload) {
            Ok(Some(Extension::EpochNotice(notice))) => {
                return self.on_epoch_notice(now, from, notice);
            }
            Ok(Some(extension)) => extension,
            Ok(None) => return,
            Err(_) => return self.violation(now, from, "a malformed extension frame"),
        };
        let allowed = self
            .links
            .get(from)
            .is_some_and(|link| link.carries_floods() && link.features.contains(extension.feature()));
        if !allowed {
            return self.violation(now, from, "an extension frame on a link without its feature");
        }
        match extension {
            Extension::Status(status) => self.on_peer_status(now, from, status),
            Extension::Timelines { streams, ends_baseline } => {
                self.on_timelines(now, from, &streams, ends_baseline);
            }
            Extension::TimelineRequest(stream) => self.send_timelines(now, from, [stream]),
            Extension::CustodyRequest(request) => self.on_custody_request(now, from, request),
            Extension::CustodyReply { nonce, positions } => self.on_custody_reply(now, nonce, positions),
            Extension::HistoryTruncated(token) => self.on_history_truncated(from, token),
            Extension::PartitionLoss(age) => self.report_absence(now, age),
            _ => {}
        }
    }

    fn on_peer_status(&mut self, now: Time, from: LinkId, status: PeerStatus) {
        let Some(change) = self.update_status(now, from, status) else { return };
        if status.custodian {
            self.note_custodian_met();
        }
        if change.missed {
            self.send_missed_timelines(now, from);
        }
        if change.promoted {
            self.ask_for_history(now, from);
        }
        if let Some(age) = change.forgotten {
            self.report_absence(now, age);
        }
        self.custodians_changed(now);
    }
}
