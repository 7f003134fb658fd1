//! Routing of received extension frames to the components that handle them.

use bytes::Bytes;
use peerchannel_wire::{Extension, PeerStatus};

use super::Node;
use crate::broadcast::broadcast_env;
use crate::context::Moment;
use crate::epochs::epochs_env;
use crate::history::history_env;
use crate::input::LinkId;
use crate::publish::publish_env;
use crate::time::Time;

impl Node {
    pub(super) fn on_extension(&mut self, now: Time, from: LinkId, payload: Bytes) {
        let bytes = payload.len();
        let extension = match Extension::decode(payload) {
            Ok(Some(Extension::EpochNotice(notice))) => {
                return self.epochs.on_epoch_notice(&mut epochs_env!(self), now, from, notice);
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
        if let Extension::Have(ranges) | Extension::AlsoCalled { ranges, .. } = &extension {
            for range in ranges {
                self.publish.note_arrival(range.stream().origin, bytes / ranges.len());
            }
        }
        match extension {
            Extension::Status(status) => self.on_peer_status(now, from, status),
            Extension::Timelines { streams, ends_baseline } => {
                self.broadcast.on_timelines(&mut broadcast_env!(self), now, from, &streams, ends_baseline);
            }
            Extension::TimelineRequest(stream) => {
                self.broadcast.send_timelines(&mut broadcast_env!(self), now, from, [stream]);
            }
            Extension::PredecessorRequest(stream) => {
                self.broadcast.on_predecessor_request(&mut broadcast_env!(self), now, from, stream);
            }
            Extension::CustodyRequest(request) => {
                self.publish.on_custody_request(&mut publish_env!(self), now, from, request);
            }
            Extension::CustodyReply { nonce, positions } => {
                self.publish.on_custody_reply(&mut publish_env!(self), now, nonce, positions);
            }
            Extension::Expulsions(frame) if self.membership.certificates().own().is_some() => {
                self.policy.expulsions_mut().on_frame(&mut self.cx, &self.links, now, from, frame);
            }
            Extension::HistoryTruncated(token) => self.history.on_history_truncated(from, token),
            Extension::PartitionLoss(age) => {
                self.broadcast.report_absence(&mut broadcast_env!(self), now, age);
            }
            Extension::Have(batches) => {
                self.broadcast.on_have(&mut broadcast_env!(self), now, from, batches);
            }
            Extension::HaveChunks(chunks) => {
                self.broadcast.on_have_chunks(&mut broadcast_env!(self), now, from, chunks);
            }
            Extension::PullChunks(chunks) => {
                self.broadcast.on_pull_chunks(&mut broadcast_env!(self), now, from, chunks);
            }
            Extension::Want(messages) => self.broadcast.on_want(&mut broadcast_env!(self), from, &messages),
            Extension::Awaited { nonce, member } => self.publish.on_awaited(from, nonce, member),
            Extension::AlsoCalled { nonce, ranges } => {
                self.publish.on_also_called(&self.links, from, nonce, ranges);
            }
            Extension::Progress { nonce, bytes } => self.publish.on_progress(from, nonce, bytes),
            Extension::Mute(stream) => self.best_effort.on_mute(&self.links, now, from, stream),
            Extension::Unmute => self.best_effort.on_unmute(from),
            Extension::Select { serial, channels } => {
                self.links.set_selection(from, channels.into_iter().collect());
                self.broadcast.on_select(&mut broadcast_env!(self), now, from, serial);
            }
            Extension::Selected { serial, complete } => {
                self.broadcast.on_selected(&mut broadcast_env!(self), now, from, serial, complete);
            }
            Extension::Backbone(label) => {
                self.broadcast.on_backbone(&mut broadcast_env!(self), now, from, label);
            }
            _ => {}
        }
    }

    fn on_peer_status(&mut self, now: Time, from: LinkId, status: PeerStatus) {
        let Some(change) = self.links.update_status(now, from, status) else { return };
        if let Some(link) = self.links.get(from).filter(|link| link.has_answered_claim()) {
            self.broadcast.note_answer(link);
        }
        if let Some(missed) = change.missed {
            self.broadcast.send_missed_timelines(&mut broadcast_env!(self), now, from, missed);
        }
        if let Some(since) = self.links.get(from).and_then(|link| self.broadcast.absence().to_confirm(link)) {
            self.claim_absence(now, from, since);
        }
        let older = self.broadcast.baseline().neighbor_to_ask(&self.links, now, change.missed.is_some());
        if let Some((older, since)) = older {
            self.claim_absence(now, older, since);
        }
        self.complete_answers(now);
        if self.cx.client.is_some() && !status.custodian {
            self.overlay.maintain_soon(&mut self.cx, now);
        }
        self.publish.ack_unsynced(&mut publish_env!(self));
        if change.first {
            self.broadcast.offer_unselected(&mut broadcast_env!(self), now, from);
        }
        self.broadcast.update_selection(&mut broadcast_env!(self), now);
        if change.promoted {
            self.history.request_lists(&mut history_env!(self), now, from);
        }
        if let Some(age) = change.forgotten {
            self.broadcast.report_absence(&mut broadcast_env!(self), now, age);
        }
        self.publish.custodians_changed(&mut self.cx, now);
    }

    fn claim_absence(&mut self, now: Time, id: LinkId, since: Moment) {
        self.links.claim_absence(id, since);
        self.publish.send_status(&mut publish_env!(self), now, id);
    }

    /// Ends the answers to absences that have become complete.
    pub(super) fn complete_answers(&mut self, now: Time) {
        for id in self.broadcast.complete_answers(&mut broadcast_env!(self), now) {
            self.publish.send_status(&mut publish_env!(self), now, id);
        }
    }
}
