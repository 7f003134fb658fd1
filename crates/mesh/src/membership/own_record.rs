//! Maintenance of this node's own member record, including its incarnation and the refutation of false
//! failure reports.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_wire::limits::MEMBER_METADATA_MAX;
use peerchannel_wire::{
    ArchiveScope, MemberCertificate, MemberFacts, MemberName, MemberRecord, MemberStatus, WebSocketUrl,
};
use thiserror::Error;

use super::{Env, Membership};
use crate::context::{Context, Job, Leaving, Rng, Timer, TokenBucket};
use crate::output::Output;
use crate::time::Time;

/// Minimum interval between changes of this node's record. Faster changes are coalesced.
const RECORD_CHANGE_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum delay before this node updates its member record to advertise that it accepts inbound connections.
///
/// Each record update is gossiped to the whole mesh. If a thousand members updated their records at once, the
/// traffic would equal that of all of them rejoining. Advertising dialability is not urgent, so the node
/// usually includes it in the next update that it makes for another reason. Until then, only the peers that
/// have dialed this node know that it is dialable.
const DIALABLE_WITHIN: Duration = Duration::from_secs(12 * 3600);

/// Number of false failure reports about itself that this node may refute in quick succession. Each
/// refutation is a new member record. The value therefore equals the number of record changes that other
/// nodes forward in one burst.
const REFUTATIONS_BURST: usize = 5;

/// Time in which the token bucket for refutations refills completely. The sustained rate is one per second.
const REFUTATIONS_WINDOW: Duration = Duration::from_secs(5);

/// Delay before this node refutes a false failure report, once it has used up `REFUTATIONS_BURST`.
const REFUTATION_DELAY: Duration = Duration::from_secs(1);

/// The metadata exceeds the size limit. The member record is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("metadata of {size} bytes exceeds the limit of {limit}")]
#[non_exhaustive]
pub struct MetadataTooLong {
    /// The size of the metadata in bytes.
    pub size: usize,
    /// The limit in bytes.
    pub limit: usize,
}

/// The rate-limiting state for refuting false failure reports about this node.
#[derive(Debug, Default)]
pub(crate) struct Refuting {
    incarnation: Option<u32>,
    not_before: Time,
    bucket: TokenBucket,
}

impl Refuting {
    /// Returns whether this node began to refute a report less than `span` ago.
    pub(super) fn has_refuted_within(&self, now: Time, span: Duration) -> bool {
        self.incarnation.is_some() && now.since(self.not_before) < span
    }
}

/// The id of the [`Rng`] stream from which `instance_of` draws this process's random instance number.
const INSTANCE_STREAM: u64 = u64::MAX;

/// Derives a random number that distinguishes this process from a clone with the same identity and epoch.
pub(crate) fn instance_of(seed: [u8; 32]) -> NonZeroU32 {
    let random = u32::try_from(Rng::fork(seed, INSTANCE_STREAM).number() >> 32).ok();
    random.and_then(NonZeroU32::new).unwrap_or(NonZeroU32::MIN)
}

impl Membership {
    /// Implements `Node::set_name`.
    pub(crate) fn set_name(&mut self, cx: &mut Context, now: Time, name: MemberName) {
        if cx.me.name != name {
            cx.me.name = name;
            self.change_own_record(cx, now, Duration::ZERO);
        }
    }

    /// Implements `Node::set_metadata`.
    pub(crate) fn set_metadata(
        &mut self,
        cx: &mut Context,
        now: Time,
        metadata: Bytes,
    ) -> Result<(), MetadataTooLong> {
        if metadata.len() > MEMBER_METADATA_MAX {
            return Err(MetadataTooLong { size: metadata.len(), limit: MEMBER_METADATA_MAX });
        }
        if self.metadata != metadata {
            self.metadata = metadata;
            self.change_own_record(cx, now, Duration::ZERO);
        }
        Ok(())
    }

    /// Implements `Node::set_archive`.
    pub(crate) fn set_archive(&mut self, cx: &mut Context, now: Time, scope: Option<ArchiveScope>) {
        (self.archive, self.scope) = (true, scope);
        self.amend_own_record(cx, now);
    }

    /// Implements `Node::set_websocket_url`.
    pub(crate) fn set_websocket_url(&mut self, cx: &mut Context, now: Time, url: WebSocketUrl) {
        if self.websocket_url.as_deref() != Some(&url) {
            self.websocket_url = Some(Box::new(url));
            self.amend_own_record(cx, now);
        }
    }

    /// Publishes a change to this node's record. If the first record is still being signed, signs a
    /// replacement that includes the change.
    pub(crate) fn amend_own_record(&mut self, cx: &mut Context, now: Time) {
        if self.record.is_some() {
            return self.change_own_record(cx, now, Duration::ZERO);
        }
        // The record that is being signed lacks the change.
        self.incarnation = self.incarnation.saturating_add(1);
        self.sign_own_record(cx);
    }

    fn own_facts(&self, cx: &Context) -> MemberFacts {
        MemberFacts {
            addresses: if cx.client.is_some() { Vec::new() } else { cx.me.addresses.clone() },
            metadata: self.metadata.clone(),
            dialable: self.dialable,
            suspended: cx.is_suspended(),
            certificate: self.certificates.own().cloned(),
            ..MemberFacts::new(cx.me.node, cx.me.epoch, self.incarnation, cx.me.name.clone())
        }
    }

    pub(crate) fn sign_own_record(&mut self, cx: &mut Context) {
        let (facts, instance) = (self.own_facts(cx), Some(self.instance));
        let mut unsigned = if self.archive {
            facts.unsigned_archive(instance)
        } else {
            facts.unsigned_with_instance(instance)
        };
        if cx.config.intermittent {
            unsigned = unsigned.intermittent();
        }
        if cx.config.selective {
            unsigned = unsigned.selective();
        }
        if let Some(client) = cx.client {
            unsigned = unsigned.client(client);
        }
        if let Some(url) = &self.websocket_url {
            unsigned = unsigned.with_websocket_url(url);
        }
        // Last, because it takes whatever room is left.
        if let Some(scope) = &self.scope {
            unsigned = unsigned.with_scope(scope);
        }
        let transcript = unsigned.transcript(&cx.me.mesh);
        let job = cx.jobs.add(Job::SignMember(unsigned));
        cx.push_output(Output::Sign { job, transcript });
    }

    /// Schedules the signing of a new version of this node's member record. It is signed after the delay
    /// `within`, or sooner if a signing is already scheduled, but never less than `RECORD_CHANGE_INTERVAL`
    /// after the last change. The new record includes every change made until then.
    pub(crate) fn change_own_record(&mut self, cx: &mut Context, now: Time, within: Duration) {
        let at = (now + within).max(self.own_changed + RECORD_CHANGE_INTERVAL);
        cx.timers.set_by(Timer::OwnRecord, at);
    }

    pub(crate) fn on_own_record_due(&mut self, cx: &mut Context, now: Time) {
        self.own_changed = now;
        self.incarnation = self.incarnation.saturating_add(1);
        self.sign_own_record(cx);
    }

    /// Records that a peer has dialed this node. Schedules an update of this node's member record to
    /// advertise that it is dialable, so that other members can check its liveness by dialing it.
    pub(crate) fn found_dialable(&mut self, cx: &mut Context, now: Time) {
        if !std::mem::replace(&mut self.dialable, true) {
            let within = cx.rng.within(DIALABLE_WITHIN);
            self.change_own_record(cx, now, within);
        }
    }

    /// Refutes a report that this node left or failed, if the report names this node's current epoch and
    /// incarnation.
    ///
    /// A report about an older incarnation needs no refutation, because this node's current record already
    /// supersedes it. A report about a newer incarnation is ignored too, because this node never signed such
    /// a record.
    pub(super) fn refute(
        &mut self,
        cx: &mut Context,
        now: Time,
        record: &MemberRecord,
        status: MemberStatus,
    ) {
        let facts = record.facts();
        let about_now = (facts.epoch, facts.incarnation) == (cx.me.epoch, self.incarnation);
        if about_now && status != MemberStatus::Alive && cx.leaving == Leaving::No {
            self.refute_within(cx, now, Duration::ZERO);
        }
    }

    /// Schedules the refutation of a report that this node has failed. To refute the report, the node signs a
    /// new member record with a higher incarnation. It does so after the delay `within`, or later if other
    /// nodes would otherwise rate-limit the record.
    pub(super) fn refute_within(&mut self, cx: &mut Context, now: Time, within: Duration) {
        cx.stats.refutations += 1;
        if self.refuting.incarnation != Some(self.incarnation) {
            let able = self.refuting.bucket.take(now, REFUTATIONS_BURST, REFUTATIONS_WINDOW);
            self.refuting.incarnation = Some(self.incarnation);
            self.refuting.not_before = if able { now } else { now + REFUTATION_DELAY };
        }
        let within = within.max(self.refuting.not_before.since(now));
        self.change_own_record(cx, now, within);
    }

    /// Publishes this node's newly signed record. Returns `false` if a newer one is already being signed.
    pub(crate) fn adopt_record(&mut self, env: &mut Env<'_>, now: Time, record: MemberRecord) -> bool {
        if record.facts().incarnation != self.incarnation {
            return false;
        }
        self.record = Some(record);
        self.spread(env, now, env.cx.me.node, None);
        true
    }

    pub(crate) fn set_addresses(&mut self, cx: &mut Context, now: Time, addresses: Vec<SocketAddr>) {
        if cx.me.addresses != addresses {
            cx.me.addresses = addresses;
            self.dialable = false;
            if cx.client.is_none() {
                self.change_own_record(cx, now, Duration::ZERO);
            }
        }
    }

    /// Signs the first record of a new epoch.
    pub(crate) fn restart_record(
        &mut self,
        cx: &mut Context,
        now: Time,
        certificate: Option<Arc<MemberCertificate>>,
    ) {
        self.record = None;
        match certificate {
            Some(certificate) => self.set_certificate(cx, now, certificate),
            None => self.on_own_record_due(cx, now),
        }
    }
}
