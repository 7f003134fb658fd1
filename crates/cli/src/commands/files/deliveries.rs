//! Tracking of which members have received which files, from which `send-file` decides when it is finished.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::time::Duration;

use peerchannel::NodeId;
use peerchannel_content::{ContentEvent, Info, Kind, ObjectId};
use tokio::time::Instant;

/// Maximum number of receiving members that `send-file` tracks. It equals a node's default member limit. A
/// limit is needed because anyone can create new identities.
const MEMBERS_MAX: usize = 10_000;

/// Maximum number of outstanding file offers. An offer is outstanding if it is recent and no member has
/// stored the file yet.
///
/// The limit protects receivers. Each receiver queues only 256 offers, and misses further ones until the
/// sender repeats them.
const WINDOW: usize = 64;

/// Time after which an unanswered offer stops counting toward the `WINDOW` limit. Without this timeout, large
/// or declined files would block further offers.
const WINDOW_TIME: Duration = Duration::from_secs(2);

/// Idle timeout for a member that has only some of the offered files. When it expires, the sender assumes
/// that the member declined the rest. The timeout is longer than the 5 s after which the sender repeats its
/// offers.
const IDLE: Duration = Duration::from_secs(8);

/// Timeout after which the sender stops waiting for a member's unfinished download. It runs only while the
/// member shows no activity and the sender uploads nothing.
///
/// Such a member either no longer needs the sender, or has given up. Version 0.1.0 gives up without notifying
/// the sender.
const SILENCE: Duration = Duration::from_secs(60);

/// Time for which the sender still waits for other members after one has reported a newer version.
const OUTDATED: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Deliveries {
    /// Number of files and folders on the command line that have not been offered yet.
    unread: usize,
    offers: HashMap<(ObjectId, String, Kind), Offer>,
    window: VecDeque<(usize, Instant)>,
    members: BTreeMap<NodeId, Member>,
    uploaded: Option<Instant>,
    /// The first offer that another sender's version superseded, and the time of that report.
    outdated: Option<(Info, Instant)>,
    // Invariant: the sums of the sizes and of `sent` over `offers`.
    size: u64,
    sent: u64,
}

#[derive(Debug)]
struct Offer {
    number: usize,
    sent: u64,
}

#[derive(Debug, Default)]
struct Member {
    /// Maps each content id to the number of this member's unfinished downloads of that content. Starting a
    /// download adds one, and storing or declining it subtracts one. Entries that reach zero are removed.
    downloads: HashMap<ObjectId, i64>,
    stored: BTreeSet<usize>,
    // Invariant: disjoint from `stored`.
    declined: BTreeSet<usize>,
    /// Time of the member's last activity, or `None` once it has left.
    last_active: Option<Instant>,
    has_fetched: bool,
    is_complete: bool,
}

impl Deliveries {
    pub(super) fn new(operands: usize) -> Self {
        Self { unread: operands, ..Self::default() }
    }

    /// Records a file or folder that is ready to be offered. Returns `false` if an earlier one has the same
    /// name and content.
    pub(super) fn add(&mut self, info: &Info, now: Instant) -> bool {
        self.unread -= 1;
        if self.offers.contains_key(&key(info)) {
            return false;
        }
        let number = self.offers.len();
        self.offers.insert(key(info), Offer { number, sent: 0 });
        self.window.retain(|(_, offered)| now < *offered + WINDOW_TIME);
        self.window.push_back((number, now));
        self.size += info.size;
        true
    }

    /// Applies a content event. If the event is the first download by a member, returns that member's id.
    pub(super) fn note(&mut self, event: &ContentEvent, now: Instant) -> Option<NodeId> {
        match event {
            ContentEvent::Fetches { id, member } => {
                let state = self.member(*member, now)?;
                state.count_download(*id, 1);
                let is_new = !std::mem::replace(&mut state.has_fetched, true);
                return is_new.then_some(*member);
            }
            ContentEvent::Delivered { info, member } => {
                self.store(info, *member, now)?.has_fetched = true;
            }
            ContentEvent::Outdated { info, member } => {
                let number = self.offers.get(&key(info))?.number;
                if self.offers.iter().any(|((_, name, _), other)| *name == info.name && other.number > number)
                {
                    // The member needs only the last operand with this name.
                    self.store(info, *member, now);
                } else {
                    self.outdated.get_or_insert_with(|| (info.clone(), now));
                }
            }
            ContentEvent::Declined { info, member, .. } => {
                let number = self.offers.get(&key(info))?.number;
                let member = self.member(*member, now)?;
                if !member.stored.contains(&number) && member.declined.insert(number) {
                    member.count_download(info.id, -1);
                }
            }
            ContentEvent::Uploaded { info, bytes } => {
                self.uploaded = Some(now);
                self.advance(info, *bytes);
            }
            _ => {}
        }
        None
    }

    /// Records that a member has left, so that the sender stops waiting for it.
    pub(super) fn note_left(&mut self, member: NodeId) {
        if let Some(member) = self.members.get_mut(&member) {
            member.last_active = None;
        }
    }

    /// Returns the members that have finished receiving all offered files since the last call.
    pub(super) fn take_complete(&mut self) -> Vec<NodeId> {
        let has_all = |member: &Member| self.unread == 0 && member.stored.len() == self.offers.len();
        let new = self.members.iter_mut().filter(|(_, member)| !member.is_complete && has_all(member));
        new.map(|(node, member)| {
            member.is_complete = true;
            *node
        })
        .collect()
    }

    /// Returns whether another file may be offered: fewer than `WINDOW` recent offers are outstanding.
    pub(super) fn has_capacity(&self, now: Instant) -> bool {
        self.window.iter().filter(|(_, offered)| now < *offered + WINDOW_TIME).count() < WINDOW
    }

    /// Returns the number of members that have all files.
    pub(super) fn complete(&self) -> u64 {
        self.members.values().filter(|member| member.is_complete).count() as u64
    }

    /// Returns whether any member is still fetching.
    pub(super) fn is_busy(&self, now: Instant) -> bool {
        self.members.values().filter(|member| !self.is_settled(member)).any(|member| {
            let Some(last_active) = member.last_active else { return false };
            let active = last_active.max(self.uploaded.unwrap_or(last_active));
            now < last_active + IDLE || (now < active + SILENCE && member.downloads.values().any(|n| *n > 0))
        })
    }

    /// Returns whether a member has answered every offer and declined at least one.
    pub(super) fn is_declined_by(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(|member| self.is_settled(member) && !member.declined.is_empty())
    }

    /// Returns an offer that another sender's version superseded, once no member is left to wait for.
    pub(super) fn outdated(&self, now: Instant) -> Option<&Info> {
        let (info, reported) = self.outdated.as_ref()?;
        (self.unread == 0 && now >= *reported + OUTDATED && !self.is_busy(now)).then_some(info)
    }

    pub(super) fn is_unanswered(&self) -> bool {
        self.members.is_empty()
    }

    /// Returns the number of bytes sent at least once, and the total number offered.
    pub(super) const fn progress(&self) -> (u64, u64) {
        (self.sent, self.size)
    }

    fn is_settled(&self, member: &Member) -> bool {
        self.unread == 0 && member.stored.len() + member.declined.len() == self.offers.len()
    }

    fn store(&mut self, info: &Info, node: NodeId, now: Instant) -> Option<&mut Member> {
        let number = self.advance(info, info.size)?;
        self.window.retain(|(other, _)| *other != number);
        let member = self.member(node, now)?;
        if member.stored.insert(number) && !member.declined.remove(&number) {
            member.count_download(info.id, -1);
        }
        Some(member)
    }

    fn advance(&mut self, info: &Info, bytes: u64) -> Option<usize> {
        let offer = self.offers.get_mut(&key(info))?;
        let more = bytes.min(info.size).saturating_sub(offer.sent);
        offer.sent += more;
        self.sent += more;
        Some(offer.number)
    }

    fn member(&mut self, node: NodeId, now: Instant) -> Option<&mut Member> {
        if self.members.len() >= MEMBERS_MAX && !self.members.contains_key(&node) {
            return None;
        }
        let member = self.members.entry(node).or_default();
        member.last_active = Some(now);
        Some(member)
    }
}

impl Member {
    fn count_download(&mut self, id: ObjectId, change: i64) {
        let count = self.downloads.remove(&id).unwrap_or(0) + change;
        if count != 0 {
            self.downloads.insert(id, count);
        }
    }
}

fn key(info: &Info) -> (ObjectId, String, Kind) {
    (info.id, info.name.clone(), info.kind)
}

#[cfg(test)]
mod tests {
    use peerchannel_content::Source;

    use super::*;

    /// Creates `count` files with distinct names and identical content.
    async fn files(count: usize) -> Vec<Info> {
        let file = tempfile::NamedTempFile::new().unwrap();
        let source = Source::read(file.path()).await.unwrap();
        let named = |number: usize| {
            let mut info = source.info().clone();
            info.name = number.to_string();
            info
        };
        (0..count).map(named).collect()
    }

    #[tokio::test]
    async fn sender_waits_until_member_has_every_file() {
        let (files, now) = (files(2).await, Instant::now());
        let [ann, bob] = [1, 2].map(|byte| NodeId::from_bytes([byte; 32]));
        let fetches = |member| ContentEvent::Fetches { id: files[0].id, member };
        let stored = |file: usize, member| ContentEvent::Delivered { info: files[file].clone(), member };
        let mut deliveries = Deliveries::new(3);
        assert!(deliveries.add(&files[0], now));
        assert_eq!(deliveries.note(&fetches(ann), now), Some(ann));
        deliveries.note(&stored(0, ann), now);
        assert_eq!(deliveries.take_complete(), []);
        assert!(deliveries.add(&files[1], now) && !deliveries.add(&files[0], now));
        assert_eq!(deliveries.take_complete(), [], "equal content is not the same file");
        deliveries.note(&stored(1, ann), now);
        assert_eq!((deliveries.take_complete(), deliveries.is_busy(now)), (vec![ann], false));

        deliveries.note(&fetches(bob), now);
        assert!(deliveries.is_busy(now + IDLE) && !deliveries.is_busy(now + SILENCE));
        deliveries.note(&ContentEvent::Uploaded { info: files[0].clone(), bytes: 0 }, now + SILENCE * 9);
        assert!(deliveries.is_busy(now + SILENCE * 9), "a download may take long");
        deliveries.note(&stored(0, bob), now);
        assert!(deliveries.is_busy(now) && !deliveries.is_busy(now + IDLE), "he declines the other");
        deliveries.note(&fetches(bob), now);
        deliveries.note_left(bob);
        assert!(!deliveries.is_busy(now));
        assert_eq!(deliveries.complete(), 1);
    }

    #[tokio::test]
    async fn sender_does_not_wait_for_a_declined_file() {
        let (files, now, member) = (files(2).await, Instant::now(), NodeId::from_bytes([1; 32]));
        let mut deliveries = Deliveries::new(2);
        for file in &files {
            deliveries.add(file, now);
            deliveries.note(&ContentEvent::Fetches { id: file.id, member }, now);
        }
        deliveries.note(&ContentEvent::Declined { info: files[0].clone(), member, why: String::new() }, now);
        assert!(deliveries.is_busy(now + IDLE) && !deliveries.is_declined_by(member));
        deliveries.note(&ContentEvent::Delivered { info: files[1].clone(), member }, now);
        assert!(!deliveries.is_busy(now) && deliveries.is_declined_by(member));
        assert_eq!(deliveries.take_complete(), []);
    }

    #[tokio::test]
    async fn unanswered_offers_stop_blocking_new_ones_after_timeout() {
        let (files, now) = (files(WINDOW).await, Instant::now());
        let mut deliveries = Deliveries::new(WINDOW + 1);
        assert!(files.iter().all(|file| deliveries.has_capacity(now) && deliveries.add(file, now)));
        assert!(!deliveries.has_capacity(now) && deliveries.has_capacity(now + WINDOW_TIME));
    }
}
