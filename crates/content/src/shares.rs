//! The complete files that this node serves: its own offers, and received files that it relays.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use peerchannel::NodeId;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::info::{Info, Key};
use crate::object::Object;
use crate::offer::{Offer, Receipt};

/// Maximum number of served objects. At the limit, a new object evicts the oldest relayed one. This node's
/// own offers are not evicted.
const SHARES_MAX: usize = 1024;

/// Memory limit in bytes for the indexes (entry lists) of all folders that this node relays. One index of the
/// maximum size fits within the limit. Above the limit, this node stops relaying the oldest folders.
const INDEXES_MAX: usize = 128 << 20;

/// Interval at which this node repeats its own offers.
const REPEATED_AFTER: Duration = Duration::from_secs(5);

/// Maximum number of members that this node remembers for each served object. It remembers them to avoid
/// duplicate events and receipts.
const MEMBERS_MAX: usize = 256;

/// Base delay before this node starts to offer a received file to other members.
///
/// The node offers the file only after a period in which no other member has offered it. The length of that
/// period is random, between one and three times `RELAYED_AFTER`.
const RELAYED_AFTER: Duration = Duration::from_secs(8);

/// The objects that this node serves, oldest first.
#[derive(Default)]
pub(crate) struct Shares(Vec<Share>);

pub(crate) enum Role {
    /// Offered by this node to all members.
    Published,
    /// Offered by this node to one member. Dropping the sender stops the task that delivers it.
    Direct { member: NodeId, _delivering: oneshot::Sender<()> },
    /// Downloaded after another member offered it to all members. This node now serves it to others.
    Relayed,
}

struct Share {
    offer: Offer,
    object: Arc<Object>,
    role: Role,
    fetching: BTreeSet<NodeId>,
    /// For an object that this node offers, the members that have sent a receipt. For a relayed object, the
    /// members to which this node has resent its own receipt.
    confirmed: BTreeSet<NodeId>,
    offered: Instant,
    reported_bytes: u64,
}

impl Shares {
    /// Adds an object to serve. Unless the offer is direct, it replaces earlier entries for the same file
    /// and role.
    pub(crate) fn insert(&mut self, offer: Offer, object: Arc<Object>, role: Role, now: Instant) {
        let replaced = self.0.extract_if(.., |old| {
            old.object.info == object.info
                && matches!(
                    (&old.role, &role),
                    (Role::Published, Role::Published) | (Role::Relayed, Role::Relayed)
                )
        });
        let mut offers: Vec<Offer> = replaced.map(|old| old.offer).collect();
        if !matches!(role, Role::Relayed) {
            return self.push(offer, object, role, now);
        }
        offers.push(offer);
        offers.sort_by_key(Offer::version);
        let Some(newest) = offers.pop() else { return };
        // If a name returns to an earlier content, the first offer of that content determines its numbered
        // name at late receivers, and the last one determines that it is the newest version.
        let is_followed = |first: &Offer| {
            self.relayed(&first.info.name).any(|other| other.offer.version() > first.version())
        };
        if let Some(first) = offers.into_iter().next().filter(is_followed) {
            self.push(first, object.clone(), Role::Relayed, now);
        }
        self.push(newest, object, role, now);
    }

    /// Stops relaying the other contents that were stored under the name in `info`.
    pub(crate) fn remove_replaced(&mut self, info: &Info) {
        self.0.retain(|old| !old.is_relayed() || old.offer.info.name != info.name || old.offer.info == *info);
    }

    fn relayed(&self, name: &str) -> impl Iterator<Item = &Share> {
        self.0.iter().filter(move |share| share.is_relayed() && share.offer.info.name == name)
    }

    fn push(&mut self, offer: Offer, object: Arc<Object>, role: Role, now: Instant) {
        let relayed = self.0.iter().filter(|share| share.is_relayed());
        let mut memory = object.index_memory() + relayed.map(|old| old.object.index_memory()).sum::<usize>();
        let mut is_full = self.0.len() >= SHARES_MAX;
        self.0.retain(|old| {
            let freed = old.object.index_memory();
            let is_dropped =
                old.is_relayed() && (std::mem::take(&mut is_full) || (memory > INDEXES_MAX && freed > 0));
            memory -= if is_dropped { freed } else { 0 };
            !is_dropped
        });
        self.0.push(Share {
            offer,
            object,
            role,
            fetching: BTreeSet::new(),
            confirmed: BTreeSet::new(),
            offered: now,
            reported_bytes: 0,
        });
    }

    /// Returns the newest intact object with this key that the member `by` may fetch.
    pub(crate) fn source(&self, key: &Key, by: NodeId) -> Option<Arc<Object>> {
        let permitted =
            self.0.iter().filter(|share| !matches!(share.role, Role::Direct { member, .. } if member != by));
        permitted
            .map(|share| &share.object)
            .rfind(|object| object.info.key() == *key && !object.is_invalid())
            .cloned()
    }

    /// Records that `member` is fetching the published offers listed in `receipt`. Returns the offers that
    /// the member was not already known to be fetching.
    pub(crate) fn fetched_by(&mut self, member: NodeId, key: &Key, receipt: &Receipt) -> Vec<Info> {
        let new =
            |share: &mut Share| remember(&mut share.fetching, member).then(|| share.object.info.clone());
        self.published(key, receipt).filter_map(new).collect()
    }

    /// Records a receipt from `member`. Returns those of this node's offers to all members that `member` has
    /// now confirmed for the first time.
    ///
    /// Only `MEMBERS_MAX` members are remembered per offer, so the same offer may be returned again for a
    /// further member.
    pub(crate) fn confirm_published(
        &mut self,
        member: NodeId,
        key: &Key,
        receipt: &Receipt,
    ) -> Vec<Arc<Object>> {
        let new = self.published(key, receipt).filter(|share| !share.confirmed.contains(&member));
        new.map(|share| {
            remember(&mut share.confirmed, member);
            share.object.clone()
        })
        .collect()
    }

    /// Returns the published offers that a receipt names.
    pub(crate) fn named(&mut self, key: &Key, receipt: &Receipt) -> Vec<Info> {
        self.published(key, receipt).map(|share| share.object.info.clone()).collect()
    }

    /// Removes and returns the direct offers that their recipient confirms.
    pub(crate) fn confirm_direct(&mut self, by: NodeId, key: &Key, receipt: &Receipt) -> Vec<Arc<Object>> {
        let confirmed = |share: &mut Share| {
            matches!(share.role, Role::Direct { member, .. } if member == by) && share.is_in(key, receipt)
        };
        self.0.extract_if(.., confirmed).map(|share| share.object).collect()
    }

    /// Records that `member` repeated its offer of a file that this node has received. Returns whether to
    /// send the receipt again, since that member may have missed it.
    pub(crate) fn repeated_by(&mut self, member: NodeId, offer: &Offer, now: Instant) -> bool {
        let mut is_new = false;
        for share in self.0.iter_mut().filter(|share| share.is_relayed() && share.offer.info == offer.info) {
            // A repeat by version 0.2.0 lacks the time and the permissions, so it is no substitute for this
            // node's.
            if offer.offered.is_some() || share.offer.offered.is_none() {
                share.offered = now;
            }
            is_new |= remember(&mut share.confirmed, member);
        }
        is_new
    }

    /// Returns this node's offers of up to `limit` names that are due to be repeated.
    pub(crate) fn take_due(&mut self, limit: usize, now: Instant) -> Vec<(Offer, Arc<Object>)> {
        let is_published = |share: &Share| matches!(share.role, Role::Published);
        self.take(limit, now, is_published, || REPEATED_AFTER)
    }

    /// Returns the received objects of up to `limit` names that this node should now offer itself, because no
    /// other member has offered them recently.
    pub(crate) fn take_due_relayed(&mut self, limit: usize, now: Instant) -> Vec<(Offer, Arc<Object>)> {
        self.take(limit, now, Share::is_relayed, || RELAYED_AFTER.mul_f64(rand::random_range(1.0..3.0)))
    }

    /// Returns this node's offers whose upload has progressed since the last call, with the total bytes sent.
    pub(crate) fn take_uploads(&mut self) -> impl Iterator<Item = (Info, u64)> {
        self.0.iter_mut().filter(|share| !share.is_relayed()).filter_map(|share| {
            let bytes = share.object.uploaded();
            let is_news = std::mem::replace(&mut share.reported_bytes, bytes) != bytes;
            is_news.then(|| (share.object.info.clone(), bytes))
        })
    }

    /// Selects the least recently offered names, and returns all their versions, so that a late receiver
    /// learns of them together.
    fn take(
        &mut self,
        limit: usize,
        now: Instant,
        has_role: impl Fn(&Share) -> bool,
        interval: impl Fn() -> Duration,
    ) -> Vec<(Offer, Arc<Object>)> {
        let mut due: Vec<&Share> =
            self.0.iter().filter(|share| has_role(share) && now >= share.offered + interval()).collect();
        due.sort_by_key(|share| share.offered);
        let names: BTreeSet<String> =
            due.iter().take(limit).map(|share| share.offer.info.name.clone()).collect();
        let take = |share: &mut Share| {
            share.offered = now;
            (share.offer.clone(), share.object.clone())
        };
        self.0
            .iter_mut()
            .filter(|share| has_role(share) && names.contains(&share.offer.info.name))
            .map(take)
            .collect()
    }

    /// Removes the shares whose file has changed. Returns those that this node offered.
    pub(crate) fn remove_invalid(&mut self) -> Vec<Info> {
        let invalid = self.0.extract_if(.., |share| share.object.is_invalid());
        invalid.filter(|share| !share.is_relayed()).map(|share| share.object.info.clone()).collect()
    }

    fn published(&mut self, key: &Key, receipt: &Receipt) -> impl Iterator<Item = &mut Share> {
        self.0.iter_mut().filter(|share| matches!(share.role, Role::Published) && share.is_in(key, receipt))
    }
}

impl Share {
    const fn is_relayed(&self) -> bool {
        matches!(self.role, Role::Relayed)
    }

    fn is_in(&self, key: &Key, receipt: &Receipt) -> bool {
        self.object.info.key() == *key && receipt.covers(self.offer.id)
    }
}

/// Adds `member` to the set unless the set is full. Returns whether it was newly added.
fn remember(members: &mut BTreeSet<NodeId>, member: NodeId) -> bool {
    members.len() < MEMBERS_MAX && members.insert(member)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Relays versions of one name with the given contents, and returns the times of the offers it repeats.
    fn repeated(contents: &[&str]) -> Vec<i64> {
        let (folder, now) = (tempfile::tempdir().unwrap(), Instant::now());
        let (path, mut shares) = (folder.path().join("app"), Shares::default());
        for (time, content) in (1..).zip(contents) {
            std::fs::write(&path, content).unwrap();
            let object = Arc::new(Object::open(&path).unwrap().0);
            shares.insert(object.offer(time), object, Role::Relayed, now);
        }
        let due = shares.take_due_relayed(1, now + 3 * RELAYED_AFTER);
        let mut times: Vec<i64> = due.iter().map(|(offer, _)| offer.version().time).collect();
        times.sort_unstable();
        times
    }

    #[test]
    fn relay_repeats_the_offers_that_determine_the_order_of_versions() {
        assert_eq!(repeated(&["a", "b", "c"]), [1, 2, 3]);
        assert_eq!(repeated(&["a", "a", "a"]), [3]);
        assert_eq!(repeated(&["a", "b", "a", "a"]), [1, 2, 4]);
    }
}
