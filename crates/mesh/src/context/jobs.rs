//! Pending signing and verification jobs, and the limits on them.

use std::collections::BTreeMap;

use peerchannel_wire::{
    ChannelName, Epoch, EpochNotice, Flood, Local, Member, MemberStatus, NodeId, UnsignedAside,
    UnsignedMember, Volatile,
};

use super::stream_list::MessageId;
use crate::input::{JobId, LinkId};

/// Maximum number of pending signature verifications. The limit keeps a neighbor from queuing more than about
/// 0.2 s of work. Messages that arrive at the limit are dropped, and fetched again later.
const VERIFY_JOBS_MAX: usize = 4096;

/// A pending job, with the data needed to handle its result.
#[derive(Debug)]
pub(crate) enum Job {
    SignBatch(ChannelName),
    SignLocal { message: UnsignedAside, hops: u32 },
    SignVolatile { message: UnsignedAside, remaining_ms: u32 },
    SignMember(UnsignedMember),
    VerifyBatch(Flood),
    VerifyHistory { from: LinkId, flood: Flood },
    VerifyLarge { from: LinkId, key: MessageId, bytes: usize },
    VerifyLocal { from: LinkId, local: Local },
    VerifyVolatile { from: LinkId, volatile: Volatile },
    VerifyMember { from: LinkId, member: Member },
    VerifyNotice(EpochNotice),
}

impl Job {
    const fn verifies(&self) -> bool {
        matches!(
            self,
            Self::VerifyBatch(_)
                | Self::VerifyHistory { .. }
                | Self::VerifyLarge { .. }
                | Self::VerifyLocal { .. }
                | Self::VerifyVolatile { .. }
                | Self::VerifyMember { .. }
                | Self::VerifyNotice(_)
        )
    }

    /// Returns the publisher of the message that this job verifies. Each publisher may use only a share of
    /// the verification capacity. Returns `None` if the job counts against no publisher's share.
    fn origin(&self) -> Option<NodeId> {
        match self {
            Self::VerifyBatch(flood) => Some(flood.stream.origin),
            Self::VerifyLarge { key, .. } => Some(key.0.origin),
            Self::VerifyLocal { local, .. } => Some(local.message.content().stream.origin),
            Self::VerifyVolatile { volatile, .. } => Some(volatile.message.content().stream.origin),
            _ => None,
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Self::VerifyBatch(flood) | Self::VerifyHistory { flood, .. } => flood.batch.encoded().len(),
            Self::VerifyLarge { bytes, .. } => *bytes,
            Self::VerifyLocal { local, .. } => local.message.content().payload.len(),
            Self::VerifyVolatile { volatile, .. } => volatile.message.content().payload.len(),
            Self::VerifyMember { member, .. } => member.record.encoded_len(),
            Self::VerifyNotice(notice) => notice.record().map_or(0, |record| record.encoded_len()),
            Self::SignBatch(_) | Self::SignLocal { .. } | Self::SignVolatile { .. } | Self::SignMember(_) => {
                0
            }
        }
    }
}

#[derive(Debug)]
pub(crate) struct Jobs {
    next: u64,
    /// Maximum bytes of frames awaiting verification.
    bytes_max: usize,
    pending: BTreeMap<JobId, Box<Job>>,
    bytes: usize,
    // Number of member records awaiting verification, and the latest job for each member.
    records: usize,
    latest: BTreeMap<NodeId, JobId>,
    // Invariant: the count and bytes of each origin's pending verifications; no entry is zero.
    shares: BTreeMap<NodeId, (usize, usize)>,
}

impl Jobs {
    pub(crate) const fn new(bytes_max: usize) -> Self {
        Self {
            next: 0,
            bytes_max,
            pending: BTreeMap::new(),
            bytes: 0,
            records: 0,
            latest: BTreeMap::new(),
            shares: BTreeMap::new(),
        }
    }

    /// Returns whether there is capacity to verify `bytes` more.
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        self.pending.len() < VERIFY_JOBS_MAX && self.bytes + bytes <= self.bytes_max
    }

    /// Returns whether there is capacity to verify a member record. Records can arrive by the thousand, so
    /// they may use only half of the job slots. The rest is reserved for messages.
    pub(crate) fn has_capacity_for_record(&self, bytes: usize) -> bool {
        self.records < VERIFY_JOBS_MAX / 2 && self.has_room(bytes)
    }

    /// Returns whether an identical member record is already being verified.
    pub(crate) fn is_verifying_record(&self, member: &Member) -> bool {
        let latest = self.latest.get(&member.record.facts().node).and_then(|id| self.pending.get(id));
        latest.is_some_and(|job| matches!(&**job, Job::VerifyMember { member: other, .. } if other == member))
    }

    /// Returns whether there is capacity to verify a message from the publisher `origin`.
    ///
    /// A publisher may use at most half of the verification capacity that other publishers leave free. So a
    /// publisher that sends too fast delays only its own messages.
    pub(crate) fn has_capacity_for_origin(&self, origin: NodeId, bytes: usize) -> bool {
        let (jobs, own) = self.shares.get(&origin).copied().unwrap_or_default();
        let fair = |own: usize, all: usize, max: usize| own * 2 + (all - own) <= max;
        self.has_room(bytes)
            && (jobs == 0
                || fair(jobs + 1, self.pending.len() + 1, VERIFY_JOBS_MAX)
                    && fair(own + bytes, self.bytes + bytes, self.bytes_max))
    }

    pub(crate) fn add(&mut self, job: Job) -> JobId {
        let id = JobId(self.next);
        self.next += 1;
        self.bytes += job.bytes();
        if let Some(origin) = job.origin() {
            let (jobs, bytes) = self.shares.entry(origin).or_default();
            (*jobs, *bytes) = (*jobs + 1, *bytes + job.bytes());
        }
        if let Job::VerifyMember { member, .. } = &job {
            self.records += 1;
            self.latest.insert(member.record.facts().node, id);
        }
        self.pending.insert(id, Box::new(job));
        id
    }

    /// Cancels the signing jobs for this node's batches. Signatures that the driver still returns are
    /// ignored.
    pub(crate) fn cancel_batch_signatures(&mut self) {
        self.pending.retain(|_, job| !matches!(**job, Job::SignBatch(_)));
    }

    /// Returns whether a hop-limited or volatile message of this node is awaiting its signature.
    pub(crate) fn is_signing_aside(&self) -> bool {
        self.pending.values().any(|job| matches!(**job, Job::SignLocal { .. } | Job::SignVolatile { .. }))
    }

    /// Asserts in debug builds that the pending verifications are within their limits.
    pub(crate) fn check(&self) {
        debug_assert!(self.bytes <= self.bytes_max, "{} bytes to be verified", self.bytes);
        // Signing jobs are pending too. The channel limit and the application's publishes bound them.
        debug_assert!(
            self.pending.len() <= VERIFY_JOBS_MAX
                || self.pending.values().filter(|job| job.verifies()).count() <= VERIFY_JOBS_MAX,
            "{} jobs",
            self.pending.len()
        );
    }

    /// Marks as `Left` the member records of `node` in `epoch` that still await signature verification.
    /// Called when a member disconnects before its record has been verified.
    pub(crate) fn note_left(&mut self, node: NodeId, epoch: Epoch) {
        for job in self.pending.values_mut() {
            if let Job::VerifyMember { member, .. } = &mut **job
                && (member.record.facts().node, member.record.facts().epoch) == (node, epoch)
            {
                member.status = MemberStatus::Left;
            }
        }
    }

    pub(crate) fn take(&mut self, id: JobId) -> Option<Job> {
        let job = self.pending.remove(&id)?;
        if self.pending.is_empty() {
            // An emptied map retains one leaf. Free it so that an idle node holds none.
            self.pending = BTreeMap::new();
        }
        self.bytes -= job.bytes();
        if let Job::VerifyMember { member, .. } = &*job {
            self.records -= 1;
            let node = member.record.facts().node;
            if self.latest.get(&node) == Some(&id) {
                self.latest.remove(&node);
            }
        }
        if let Some(origin) = job.origin()
            && let Some((jobs, bytes)) = self.shares.get_mut(&origin)
        {
            (*jobs, *bytes) = (*jobs - 1, *bytes - job.bytes());
            if *jobs == 0 {
                self.shares.remove(&origin);
            }
        }
        Some(*job)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use peerchannel_wire::{MemberFacts, MemberName, Route, Sequence, Signature, StreamId, UnsignedBatch};

    use super::*;

    fn message(origin: u8) -> Job {
        let batch = UnsignedBatch::new(Sequence::new(1).unwrap(), 0, vec![Bytes::from_static(b"x")]);
        let stream = StreamId {
            origin: NodeId::from_bytes([origin; 32]),
            epoch: Epoch::new(1).unwrap(),
            channel: ChannelName::new("c").unwrap(),
        };
        let batch = Arc::new(batch.unwrap().sign(None));
        Job::VerifyBatch(Flood { stream, hops: 1, route: Route::AllLinks, batch })
    }

    #[test]
    fn record_is_marked_as_left_if_its_member_leaves_during_verification() {
        let (node, epoch) = (NodeId::from_bytes([7; 32]), Epoch::new(3).unwrap());
        let facts = MemberFacts::new(node, epoch, 0, MemberName::default());
        let record = facts.unsigned().sign(Signature::from_bytes([7; 64]));
        let member = Member { status: MemberStatus::Alive, record };
        let mut jobs = Jobs::new(1 << 20);
        let id = jobs.add(Job::VerifyMember { from: LinkId(1), member });
        let status = |jobs: &mut Jobs| match jobs.pending.get(&id).map(|job| &**job) {
            Some(Job::VerifyMember { member, .. }) => member.status,
            other => panic!("{other:?}"),
        };
        jobs.note_left(node, Epoch::new(2).unwrap());
        assert_eq!(status(&mut jobs), MemberStatus::Alive, "that was an earlier join");
        jobs.note_left(node, epoch);
        assert_eq!(status(&mut jobs), MemberStatus::Left);
    }

    #[test]
    fn member_records_occupy_at_most_half_of_the_verification_jobs() {
        let record = |node: u8, epoch: u64, signature: u8| {
            let (node, epoch) = (NodeId::from_bytes([node; 32]), Epoch::new(epoch).unwrap());
            let facts = MemberFacts::new(node, epoch, 0, MemberName::default());
            let record = facts.unsigned().sign(Signature::from_bytes([signature; 64]));
            Member { status: MemberStatus::Alive, record }
        };
        let mut jobs = Jobs::new(10 << 20);
        let member = record(7, 3, 1);
        let id = jobs.add(Job::VerifyMember { from: LinkId(1), member: member.clone() });
        assert!(jobs.is_verifying_record(&member));
        assert!(
            !jobs.is_verifying_record(&record(7, 3, 2)),
            "with another signature it may be the genuine one"
        );
        jobs.take(id);
        assert!(!jobs.is_verifying_record(&member) && jobs.latest.is_empty());
        let mut epoch = 0;
        while jobs.has_capacity_for_record(100) {
            epoch += 1;
            jobs.add(Job::VerifyMember { from: LinkId(1), member: record(8, epoch, 1) });
        }
        assert_eq!(epoch, 2048);
        assert!(jobs.has_room(100));
    }

    #[test]
    fn one_origin_can_take_only_half_of_the_free_verification_capacity() {
        let mut jobs = Jobs::new(1 << 20);
        let mut fill = |origin: u8| {
            let mut ids = Vec::new();
            while jobs.has_capacity_for_origin(NodeId::from_bytes([origin; 32]), 10) {
                ids.push(jobs.add(message(origin)));
            }
            ids
        };
        let all = [1, 2, 3].map(&mut fill);
        assert_eq!(all.each_ref().map(Vec::len), [2048, 1024, 512]);
        for id in all.into_iter().flatten() {
            jobs.take(id).unwrap();
        }
        assert!(jobs.shares.is_empty() && jobs.bytes == 0);
    }
}
