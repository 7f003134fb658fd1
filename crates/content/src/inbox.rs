//! The state of each offer received from other members: new, downloading, waiting, stored or refused.
//!
//! When a new offer arrives, this node checks whether the download folder already has the file. It skips the
//! check when a member merely repeats an offer. If the application moves a received file away, the file is
//! therefore downloaded again only after a member makes a new offer.
//!
//! Published versions of one name are downloaded one at a time: oldest first, so that they get the same
//! numbered names everywhere, or newest first if they replace each other.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use peerchannel::{MemberStream, NodeId};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use crate::ContentOptions;
use crate::info::{Info, Key};
use crate::object::Object;
use crate::offer::{Author, Offer, Receipt};
use crate::recent::Recent;
use crate::refusal::Refusal;
use crate::stall::Stall;
use crate::stamp::OfferId;
use crate::versions::Version;

/// Maximum number of concurrent downloads (a guess).
const DOWNLOADS_MAX: usize = 8;

/// Maximum number of offers of the same content that one download can serve. The limit exists because each
/// offer may hold a stream open. Further offers have to wait.
const REQUESTS_MAX: usize = 8;

/// Maximum number of offers waiting for a download slot. Further ones are ignored until their sender repeats
/// them.
const WAITING_MAX: usize = 256;

/// Maximum time for which an offer waits for a download slot if its sender does not repeat it. The sender
/// should have repeated the offer twice within this time. If it has not, it is probably gone, and this node
/// drops the offer.
const WAITING_TIME: Duration = Duration::from_secs(12);

/// Maximum number of known sources per download.
const HOLDERS_MAX: usize = 256;

/// An offer's id and time. Version 0.2.0 relays an offer without its time and permissions, so the complete
/// offer still counts as new after such a copy.
type Seen = (OfferId, Option<i64>);

#[derive(Default)]
pub(crate) struct Inbox {
    /// Whether newer versions of a name replace older ones.
    replaces: bool,
    // One download per content key, which also names the partial file.
    downloads: BTreeMap<Key, Download>,
    waiting: VecDeque<(Instant, Request)>,
    stored: Recent<Seen>,
    refused: Recent<Seen, Refusal>,
    files: Recent<(Key, String)>,
    // Members of version 0.1.0 that fetched an object, and will relay its offer without the id.
    legacy_relays: Recent<(Author, Key)>,
}

/// A received offer, with its sender and how it arrived.
pub(crate) struct Request {
    pub(crate) offer: Offer,
    pub(crate) by: NodeId,
    pub(crate) route: Route,
}

pub(crate) enum Route {
    /// The offer was published to all members.
    Channel,
    /// The offer was sent only to this node. Holds the sender's stream until the download takes it.
    Direct(Option<Box<MemberStream>>),
}

/// The action to take for a received offer.
pub(crate) enum Action {
    /// Look for a copy in the folder, and fetch the file if there is none.
    Start(Offer),
    /// The offer was added to a running download: announce that download again.
    Announce(Key),
    /// The offered file was already stored: send a receipt.
    Confirm(Request),
    /// The offer was already refused: decline it on the sender's stream.
    Decline(Box<MemberStream>, Refusal),
    Ignore,
}

/// A download in progress.
pub(crate) struct Download {
    pub(crate) info: Info,
    pub(crate) requests: Vec<Request>,
    pub(crate) holders: watch::Sender<Vec<NodeId>>,
    /// The object being fetched, or `None` while the folder is searched for a copy.
    pub(crate) object: Option<Arc<Object>>,
    pub(crate) reported_bytes: u64,
    pub(crate) stall: Stall,
    /// The version as which the object is to be stored.
    pub(crate) version: Version,
    /// Stops the fetch when it is dropped.
    pub(crate) fetching: Option<oneshot::Sender<()>>,
}

impl Inbox {
    pub(crate) fn new(options: &ContentOptions) -> Self {
        Self { replaces: options.replace, ..Self::default() }
    }

    pub(crate) fn accept(&mut self, request: Request, received: Instant) -> Action {
        let offer = request.offer.clone();
        let id = offer.id;
        if self.stored.touch(&(id, offer.offered)) {
            return Action::Confirm(request);
        }
        if let Some(refusal) = self.refused.get(&(id, offer.offered)) {
            let Route::Direct(Some(stream)) = request.route else { return Action::Ignore };
            return Action::Decline(stream, *refusal);
        }
        let key = offer.info.key();
        let may_start = self.downloads.len() < DOWNLOADS_MAX && !self.must_wait(&request);
        self.add_holder(&key, request.by);
        match self.downloads.get_mut(&key) {
            None if may_start => {
                let holders = watch::Sender::new(vec![request.by]);
                let requests = vec![request];
                self.downloads.insert(
                    key,
                    Download {
                        info: offer.info.clone(),
                        requests,
                        holders,
                        object: None,
                        reported_bytes: 0,
                        stall: Stall::new(received),
                        version: offer.version(),
                        fetching: None,
                    },
                );
                return Action::Start(offer);
            }
            Some(download) if download.info == offer.info => {
                if let Some(known) = download.requests.iter_mut().find(|known| known.offer.id == id) {
                    // The sender opened a new stream.
                    if known.by == request.by {
                        *known = request;
                    }
                    return Action::Ignore;
                }
                let fits = download.requests.iter().all(|known| known.offer.is_stored_like(&offer));
                if fits && download.requests.len() < REQUESTS_MAX {
                    download.requests.push(request);
                    return Action::Announce(key);
                }
            }
            _ => {}
        }
        self.postpone(request, received);
        Action::Ignore
    }

    /// Returns whether a published offer has to wait for another version of its name. A stalled download
    /// delays no other.
    fn must_wait(&self, Request { offer, route, .. }: &Request) -> bool {
        let running = self.downloads.values().filter(|download| !download.stall.is_reported());
        let running = running.map(|download| (&download.info, download.version));
        let waiting = self.waiting.iter().map(|(_, other)| (&other.offer.info, other.offer.version()));
        let turn = self.turn(offer.version());
        matches!(route, Route::Channel)
            && running
                .chain(waiting)
                .any(|(info, other)| info.name == offer.info.name && self.turn(other) < turn)
    }

    /// Returns a key that sorts versions in the order in which they are downloaded.
    const fn turn(&self, version: Version) -> i64 {
        if self.replaces { !version.time } else { version.time }
    }

    fn postpone(&mut self, request: Request, received: Instant) {
        // A direct sender retries as soon as its stream is dropped.
        if matches!(request.route, Route::Channel) {
            let position = self.waiting.iter().position(|(_, other)| other.offer.id == request.offer.id);
            // A repeat by version 0.2.0 must not displace the complete offer.
            let complete =
                position.and_then(|position| self.waiting.remove(position)).map(|(_, other)| other);
            let complete =
                complete.filter(|other| other.offer.offered.is_some() && request.offer.offered.is_none());
            let request = complete.unwrap_or(request);
            if self.waiting.len() < WAITING_MAX {
                self.waiting.push_back((received, request));
            }
        }
    }

    /// Retries the waiting offers, and drops expired ones.
    pub(crate) fn retry(&mut self, now: Instant) -> Vec<Action> {
        let mut current = Vec::from(std::mem::take(&mut self.waiting));
        current.retain(|(received, _)| now < *received + WAITING_TIME);
        current.sort_by_key(|(_, request)| self.turn(request.offer.version()));
        current.into_iter().map(|(received, request)| self.accept(request, received)).collect()
    }

    /// Stops the fetches of all versions of `name` that are older than `stored`.
    pub(crate) fn supersede(&mut self, name: &str, stored: Version) {
        for download in self.downloads.values_mut() {
            if download.info.name == name && download.newest() < stored {
                download.fetching = None;
            }
        }
    }

    /// Builds an `Offer` from a notice of version 0.1.0, which carries no offer id.
    ///
    /// The notice may come from a member that merely relays a file that this node has already stored. In that
    /// case, this function also marks the offer as stored.
    pub(crate) fn legacy_published(&mut self, info: Info, author: Author) -> Offer {
        let offer = Offer::legacy(info, author);
        if self.legacy_relays.touch(&(author, offer.info.key())) && self.was_stored(&offer.info) {
            self.stored.insert((offer.id, None));
        }
        offer
    }

    /// Builds an `Offer` from a direct offer of version 0.1.0, which carries no offer id.
    ///
    /// Such a sender stops repeating its offer once it has a receipt. If this node has already confirmed the
    /// file, the offer must therefore be a new one, and gets a fresh id.
    pub(crate) fn legacy_direct(&mut self, info: Info, member: NodeId) -> Offer {
        let offer = Offer::legacy(info, (member, 0));
        if self.stored.touch(&(offer.id, None)) { Offer::new(offer.info, offer.attributes) } else { offer }
    }

    pub(crate) fn add_legacy_relay(&mut self, author: Author, key: Key) {
        self.legacy_relays.insert((author, key));
    }

    pub(crate) fn add_holder(&self, key: &Key, member: NodeId) {
        let Some(download) = self.downloads.get(key) else { return };
        download.holders.send_if_modified(|holders| {
            let new = !holders.contains(&member) && holders.len() < HOLDERS_MAX;
            if new {
                holders.push(member);
            }
            new
        });
    }

    pub(crate) fn mark_stored(&mut self, offer: &Offer) {
        self.stored.insert((offer.id, offer.offered));
        self.stored.insert((offer.id, None));
        self.files.insert((offer.info.key(), offer.info.name.clone()));
    }

    pub(crate) fn mark_refused(&mut self, offer: &Offer, refusal: Refusal) {
        *self.refused.entry((offer.id, offer.offered)) = refusal;
    }

    /// Returns whether this node has stored or refused the offer.
    pub(crate) fn is_answered(&mut self, offer: &Offer) -> bool {
        let seen = (offer.id, offer.offered);
        self.stored.touch(&seen) || self.refused.get(&seen).is_some()
    }

    /// Withdraws the refusal of an offer that was ahead of this node's clock.
    pub(crate) fn reconsider_postdated(&mut self, offer: &Offer) {
        let seen = (offer.id, offer.offered);
        if self.refused.get(&seen) == Some(&Refusal::Postdated) {
            self.refused.remove(&seen);
        }
    }

    pub(crate) fn was_stored(&mut self, info: &Info) -> bool {
        self.files.touch(&(info.key(), info.name.clone()))
    }

    /// Removes a download that has ended. If versions replace each other, its outcome does not apply to
    /// offers that are newer than its version, so these wait for their own turn.
    pub(crate) fn remove(&mut self, key: &Key, now: Instant) -> Option<Download> {
        let mut download = self.downloads.remove(key)?;
        if self.replaces {
            let version = download.version;
            for request in download.requests.extract_if(.., |request| request.offer.version() > version) {
                self.postpone(request, now);
            }
        }
        Some(download)
    }

    pub(crate) fn download(&mut self, key: &Key) -> Option<&mut Download> {
        self.downloads.get_mut(key)
    }

    pub(crate) fn downloads(&mut self) -> impl Iterator<Item = &mut Download> {
        self.downloads.values_mut()
    }
}

impl Download {
    /// Returns the ids of this download's offers that were published to all members. Returns `None` if the
    /// download has only direct offers. This node does not announce such a download to other members.
    pub(crate) fn published(&self) -> Option<Receipt> {
        let published = self.requests.iter().filter(|request| matches!(request.route, Route::Channel));
        Some(Receipt::new(published.map(|request| request.offer.id).collect()))
            .filter(|ids| !ids.offers.is_empty())
    }

    /// Returns the newest version among the offers that this download serves.
    pub(crate) fn newest(&self) -> Version {
        self.requests.iter().map(|request| request.offer.version()).fold(self.version, Version::max)
    }
}
