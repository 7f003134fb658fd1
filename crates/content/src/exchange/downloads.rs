//! The steps of a download: from a received offer, through fetching and storing, to the receipt or refusal.
//!
//! The [`Inbox`](crate::inbox::Inbox) owns the state of the downloads and decides what starts when. This
//! module executes those decisions.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::{Done, Exchange, TICK, UNREAD_MAX, blocking, publish};
use crate::ContentOptions;
use crate::event::ContentEvent;
use crate::fetch::{Dialer, Sources, confirm, decline, fetch};
use crate::frames::{DeclinesFrame, News};
use crate::inbox::{Action, Request, Route};
use crate::info::{Key, Kind};
use crate::object::{Object, Placement};
use crate::offer::{Offer, Receipt};
use crate::refusal::Refusal;
use crate::shares::Role;

/// Maximum time for which a download waits for the lock on its temporary files, in timer ticks (ten minutes).
///
/// Another receiver holds that lock while it downloads the same content into the same folder. If the wait
/// times out, the download is tried again when the sender repeats its offer.
const LOCKED_TICKS_MAX: usize = 1200;

impl Exchange {
    pub(super) fn offered(&mut self, request: Request) {
        if self.options.folder.is_none() || self.unread.len() + self.publishing >= UNREAD_MAX {
            return;
        }
        let action = if self.options.replace && request.offer.is_postdated {
            self.refuse_postdated(request)
        } else {
            // This node's clock may have been set since it refused the offer.
            self.inbox.reconsider_postdated(&request.offer);
            self.inbox.accept(request, Instant::now())
        };
        self.act(action);
    }

    /// Declines an offer that is too far ahead of this node's clock, and reports that once.
    fn refuse_postdated(&mut self, request: Request) -> Action {
        let (offer, refusal) = (&request.offer, Refusal::Postdated);
        if !self.inbox.is_answered(offer) {
            self.inbox.mark_refused(offer, refusal);
            if matches!(request.route, Route::Channel) {
                let frame = DeclinesFrame { key: offer.info.key().to_vec().into(), refusal: refusal.into() };
                self.publish_notice(News::Declines(frame), Receipt::new(vec![offer.id]));
            }
            self.unread
                .push_back(ContentEvent::Failed { info: offer.info.clone(), why: refusal.to_string() });
        }
        self.inbox.accept(request, Instant::now())
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Start(offer) => {
                let Some(folder) = self.options.folder.clone() else { return };
                let (key, object) = (offer.info.key(), prepare(offer, folder, self.options.clone()));
                self.tasks.spawn(async move { Done::Prepared { key, object: object.await.map(Arc::new) } });
            }
            Action::Announce(key) => self.announce(key),
            Action::Confirm(Request {
                offer: Offer { id, info, .. },
                route: Route::Direct(Some(stream)),
                ..
            }) => {
                self.tasks.spawn(async move {
                    confirm(*stream, info.pieces(), Receipt::new(vec![id])).await;
                    Done::Nothing
                });
            }
            Action::Confirm(Request { offer, by, .. }) => {
                if self.shares.repeated_by(by, &offer, Instant::now()) {
                    self.publish_notice(
                        News::Has(offer.info.key().to_vec().into()),
                        Receipt::new(vec![offer.id]),
                    );
                }
            }
            Action::Decline(stream, refusal) => {
                self.tasks.spawn(async move {
                    decline(*stream, refusal).await;
                    Done::Nothing
                });
            }
            Action::Ignore => {}
        }
    }

    /// Announces that this node is fetching an object and can serve its pieces.
    fn announce(&mut self, key: Key) {
        let started = self.inbox.download(&key).filter(|download| download.object.is_some());
        if let Some(receipt) = started.and_then(|download| download.published()) {
            self.publish_notice(News::Fetching(key.to_vec().into()), receipt);
        }
    }

    pub(super) fn begin(&mut self, key: Key, object: Arc<Object>) {
        let should_report = self.should_report(&object);
        let Some(download) = self.inbox.download(&key) else { return };
        let Some(Request { by, route, .. }) = download.requests.first_mut() else { return };
        let first = match route {
            Route::Direct(stream) => stream.take().map(|stream| *stream),
            Route::Channel => None,
        };
        if should_report {
            self.unread.push_back(ContentEvent::Offered { info: object.info.clone(), by: *by });
        }
        download.object = Some(object.clone());
        download.stall.note_progress(Instant::now());
        let dialer = Dialer { channel: self.channel.clone(), cause: download.stall.cause() };
        let fetched = fetch(object, dialer, download.holders.subscribe(), first);
        let (fetching, superseded) = oneshot::channel();
        download.fetching = Some(fetching);
        self.announce(key);
        self.tasks.spawn(async move {
            let sources = tokio::select! {
                sources = fetched => sources,
                _ = superseded => Err(Refusal::Superseded.into()),
            };
            Done::Fetched { key, sources }
        });
    }

    /// Moves a download whose pieces have all arrived to its final path.
    pub(super) fn finish(&mut self, key: Key, sources: Sources) {
        let Some(download) = self.inbox.download(&key) else { return };
        let Some(object) = download.object.clone() else { return };
        // The version of a copy that was found is already recorded.
        let placement = if self.options.replace && !object.was_found() {
            download.version = download.newest();
            Placement::Replace(download.version)
        } else {
            Placement::Beside
        };
        let size_max = self.options.size_max;
        self.tasks.spawn(async move {
            let path = blocking(move || object.finish(size_max, placement)).await;
            Done::Stored { key, stored: path.map(|path| (path, sources)) }
        });
    }

    /// Returns whether to report `object` to the application. If a member offers a file again and the local
    /// copy is intact, the sender gets a receipt but the application gets no second report.
    fn should_report(&mut self, object: &Object) -> bool {
        !(object.was_found() && self.inbox.was_stored(&object.info))
    }

    /// Handles a download that has been moved to its final path, and confirms it to the senders.
    pub(super) fn stored(&mut self, key: Key, path: PathBuf, sources: Sources) {
        let Some(download) = self.inbox.remove(&key, Instant::now()) else { return };
        let (published, pieces) = (download.published(), download.info.pieces());
        let Some(object) = download.object else { return };
        if self.options.replace {
            self.inbox.supersede(&download.info.name, download.version);
            self.shares.remove_replaced(&download.info);
        }
        let event =
            self.should_report(&object).then_some(ContentEvent::Received { info: download.info, path });
        let (mut receipt, mut streams) = (Receipt::new(Vec::new()), Vec::new());
        for Request { offer, route, .. } in download.requests {
            self.inbox.mark_stored(&offer);
            receipt.offers.push(offer.id);
            match route {
                Route::Channel => self.shares.insert(offer, object.clone(), Role::Relayed, Instant::now()),
                Route::Direct(stream) => streams.extend(stream.map(|stream| *stream)),
            }
        }
        let channel = self.channel.clone();
        self.publishing += 1;
        self.tasks.spawn(async move {
            sources.confirm(receipt, pieces, streams).await;
            if let Some(receipt) = published {
                publish(&channel, News::Has(key.to_vec().into()), receipt).await;
            }
            Done::Published(event)
        });
    }

    pub(super) fn failed(&mut self, key: &Key, error: &io::Error) {
        let Some(download) = self.inbox.remove(key, Instant::now()) else { return };
        let refusal = Refusal::of(error);
        // Unless the failure is final, the next repeat of the offer resumes the download.
        let is_final = match &download.object {
            _ if refusal.is_conflict() || refusal == Refusal::DiskFull => true,
            // Retrying would rehash the whole folder and fill the disk every few seconds.
            Some(object) => object.info.kind == Kind::Folder && object.is_complete() && !object.was_found(),
            None => error.kind() != io::ErrorKind::WouldBlock,
        };
        match &download.object {
            Some(object) if refusal.is_conflict() => object.delete_partial(),
            // The pieces would keep the disk full.
            Some(object) if refusal == Refusal::DiskFull && !object.is_complete() => object.delete_partial(),
            Some(object) => object.discard(),
            None => {}
        }
        if is_final {
            // A direct sender gets the refusal when it repeats its offer, which it does immediately.
            download.requests.iter().for_each(|request| self.inbox.mark_refused(&request.offer, refusal));
            if let Some(receipt) = download.published() {
                let frame = DeclinesFrame { key: key.to_vec().into(), refusal: refusal.into() };
                self.publish_notice(News::Declines(frame), receipt);
            }
        }
        self.unread.push_back(match refusal {
            Refusal::Superseded => ContentEvent::Superseded { info: download.info },
            _ => ContentEvent::Failed { info: download.info, why: error.to_string() },
        });
    }

    pub(super) fn start_waiting(&mut self) {
        for action in self.inbox.retry(Instant::now()) {
            self.act(action);
        }
    }
}

/// Checks an offer against the limits in `options`. Then returns an existing copy from `folder`, or starts a
/// download.
async fn prepare(offer: Offer, folder: PathBuf, options: ContentOptions) -> io::Result<Object> {
    if offer.info.kind == Kind::Folder && !options.accept_folders {
        let why = "it is a folder, and this member accepts only files";
        return Err(io::Error::new(io::ErrorKind::IsADirectory, why));
    }
    if offer.info.size > options.size_max {
        let why = format!("it has {} bytes, the limit is {}", offer.info.size, options.size_max);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
    }
    let prepare = if options.replace { Object::prepare_replacement } else { Object::prepare };
    let attempt = || {
        let (offer, folder) = (offer.clone(), folder.clone());
        blocking(move || prepare(offer, &folder))
    };
    for _ in 0..LOCKED_TICKS_MAX {
        match attempt().await {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => sleep(TICK).await,
            prepared => return prepared,
        }
    }
    attempt().await
}
