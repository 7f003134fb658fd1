//! The state of each offer received from other members: new, downloading, waiting, stored or refused.
//!
//! When a new offer arrives, this node checks whether the download folder already has the file. It skips the
//! check when a member merely repeats an offer. If the application moves a received file away, the file is
//! therefore downloaded again only after a member makes a new offer.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use peerchannel::{MemberStream, NodeId};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::info::{Info, Key};
use crate::object::Object;
use crate::offer::{Author, Offer, OfferId, Receipt};
use crate::recent::Recent;
use crate::refusal::Refusal;
use crate::stall::Stall;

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

#[derive(Default)]
pub(crate) struct Inbox {
    // One download per content key, which also names the partial file.
    downloads: BTreeMap<Key, Download>,
    waiting: VecDeque<(Instant, Request)>,
    stored: Recent<OfferId>,
    refused: Recent<OfferId, Refusal>,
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
}

impl Inbox {
    pub(crate) fn accept(&mut self, request: Request, received: Instant) -> Action {
        let Offer { id, info, attributes } = request.offer.clone();
        if self.stored.touch(&id) {
            return Action::Confirm(request);
        }
        if let Some(refusal) = self.refused.get(&id) {
            let Route::Direct(Some(stream)) = request.route else { return Action::Ignore };
            return Action::Decline(stream, *refusal);
        }
        let (key, has_room) = (info.key(), self.downloads.len() < DOWNLOADS_MAX);
        self.add_holder(&key, request.by);
        match self.downloads.get_mut(&key) {
            None if has_room => {
                let (holders, requests) = (watch::Sender::new(vec![request.by]), vec![request]);
                self.downloads.insert(
                    key,
                    Download {
                        info: info.clone(),
                        requests,
                        holders,
                        object: None,
                        reported_bytes: 0,
                        stall: Stall::new(received),
                    },
                );
                return Action::Start(Offer { id, info, attributes });
            }
            Some(download) if download.info == info => {
                if let Some(known) = download.requests.iter_mut().find(|known| known.offer.id == id) {
                    // The sender opened a new stream.
                    if known.by == request.by {
                        *known = request;
                    }
                    return Action::Ignore;
                }
                if download.requests.len() < REQUESTS_MAX {
                    download.requests.push(request);
                    return Action::Announce(key);
                }
            }
            _ => {}
        }
        // A direct sender retries as soon as its stream is dropped.
        if matches!(request.route, Route::Channel) {
            self.waiting.retain(|(_, other)| other.offer.id != id);
            if self.waiting.len() < WAITING_MAX {
                self.waiting.push_back((received, request));
            }
        }
        Action::Ignore
    }

    /// Retries the offers that wait for a download slot, and drops expired ones. Called after a download has
    /// ended.
    pub(crate) fn retry(&mut self, now: Instant) -> Vec<Action> {
        let current =
            std::mem::take(&mut self.waiting).into_iter().filter(|(at, _)| now < *at + WAITING_TIME);
        current.map(|(received, request)| self.accept(request, received)).collect()
    }

    /// Builds an `Offer` from a notice of version 0.1.0, which carries no offer id.
    ///
    /// The notice may come from a member that merely relays a file that this node has already stored. In that
    /// case, this function also marks the offer as stored.
    pub(crate) fn legacy_published(&mut self, info: Info, author: Author) -> Offer {
        let offer = Offer::legacy(info, author);
        if self.legacy_relays.touch(&(author, offer.info.key())) && self.was_stored(&offer.info) {
            self.stored.insert(offer.id);
        }
        offer
    }

    /// Builds an `Offer` from a direct offer of version 0.1.0, which carries no offer id.
    ///
    /// Such a sender stops repeating its offer once it has a receipt. If this node has already confirmed the
    /// file, the offer must therefore be a new one, and gets a fresh id.
    pub(crate) fn legacy_direct(&mut self, info: Info, member: NodeId) -> Offer {
        let offer = Offer::legacy(info, (member, 0));
        if self.stored.touch(&offer.id) { Offer::new(offer.info, offer.attributes) } else { offer }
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
        self.stored.insert(offer.id);
        self.files.insert((offer.info.key(), offer.info.name.clone()));
    }

    pub(crate) fn mark_refused(&mut self, id: OfferId, refusal: Refusal) {
        *self.refused.entry(id) = refusal;
    }

    pub(crate) fn was_stored(&mut self, info: &Info) -> bool {
        self.files.touch(&(info.key(), info.name.clone()))
    }

    pub(crate) fn remove(&mut self, key: &Key) -> Option<Download> {
        self.downloads.remove(key)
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
        Some(Receipt(published.map(|request| request.offer.id).collect())).filter(|ids| !ids.0.is_empty())
    }
}
