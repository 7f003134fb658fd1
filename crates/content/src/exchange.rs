//! The background task of a [`Contents`](crate::Contents) handle, which coordinates offers, downloads and
//! uploads.
//!
//! The task never blocks. Slow work runs in subtasks that return a [`Done`], and events are queued until the
//! application reads them.

mod downloads;
mod offers;

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use peerchannel::prost::Message as _;
use peerchannel::{Channel, Incoming, MemberStream, NodeId, Streams, Subscription};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use crate::ContentOptions;
use crate::event::ContentEvent;
use crate::fetch::Sources;
use crate::frames::{self, DeclinesFrame, FrameBody, News, Notice};
use crate::give::Queues;
use crate::inbox::{Inbox, Request, Route};
use crate::info::{Key, Kind, PIECE};
use crate::legacy::LegacyReceipts;
use crate::object::Object;
use crate::offer::{Author, Offer, Receipt};
use crate::recent::Recent;
use crate::refusal::Refusal;
use crate::serve::serve;
use crate::shares::Shares;
use crate::stall::Expected;

/// Maximum number of members that may download one object from this node at the same time (a guess).
///
/// Those members forward the pieces to others. Serving more members would only divide this node's bandwidth,
/// and would not speed up the distribution.
const SERVED_MAX: usize = 4;

/// Limits on inbound streams whose first frame has not arrived yet. `ACCEPTING_MAX` is the total limit, and
/// `ACCEPTING_PER_MEMBER_MAX` is the limit for one member.
const ACCEPTING_MAX: usize = 64;
const ACCEPTING_PER_MEMBER_MAX: usize = 8;

/// Timeout for reading the first frame of an inbound stream, and for replying `Busy` to it.
const FIRST_FRAME_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval of the periodic timer. On every tick, this node reports progress and republishes its own offers
/// that are due. On every tenth tick, it also saves the resume state of downloads and republishes the offers
/// of files that it has received.
const TICK: Duration = Duration::from_millis(500);
const OFFERED_EVERY: u64 = 10;

/// Maximum number of offers that this node republishes in one timer tick (a guess). Further offers that are
/// due wait for a later tick.
const REPEATED_MAX: usize = 64;

/// Maximum number of pending publishes. At this limit, the node postpones republishing its offers to a later
/// tick.
const PUBLISHING_MAX: usize = 64;

/// Maximum number of events queued for the application. At the limit, this node ignores new offers and drops
/// events about other members' downloads. The sender of an ignored offer repeats it later.
const UNREAD_MAX: usize = 1024;

/// A command from the `Contents` handle.
pub(crate) enum Command {
    /// Offers an object to the member `with`, or to all members if `None`. `time` is that of the call.
    Share { object: Arc<Object>, with: Option<NodeId>, time: i64 },
}

enum Done {
    /// An offer of this node has its time and, if necessary, a version record, or an error occurred.
    Recorded { object: Arc<Object>, with: Option<NodeId>, time: io::Result<i64> },
    /// A subtask has read the first frame of an inbound stream. The frame is `None` if reading failed.
    FirstFrame(Box<MemberStream>, Option<FrameBody>),
    /// A download was prepared, or could not be started.
    Prepared { key: Key, object: io::Result<Arc<Object>> },
    /// All pieces of a download have arrived, or an error occurred.
    Fetched { key: Key, sources: io::Result<Sources> },
    /// A download was moved to its final path, or an error occurred.
    Stored { key: Key, stored: io::Result<(PathBuf, Sources)> },
    /// A member closed the stream on which it was fetching an object from this node.
    Served { key: Key, member: NodeId, receipt: Option<Receipt> },
    /// A member confirmed that it has stored an object from a direct offer of this node.
    Given { key: Key, member: NodeId, receipt: Receipt },
    /// A subtask has published a notice in the channel.
    ///
    /// The field holds an application event that was deferred until the notice was published, if any. The
    /// event is deferred because the application may leave the mesh as soon as it sees the event.
    Published(Option<ContentEvent>),
    /// The subtask finished and needs no follow-up.
    Nothing,
}

pub(crate) struct Exchange {
    channel: Channel,
    options: ContentOptions,
    events: mpsc::Sender<ContentEvent>,
    // Bounded by `UNREAD_MAX` and the objects being fetched.
    unread: VecDeque<ContentEvent>,
    shares: Shares,
    legacy: LegacyReceipts,
    inbox: Inbox,
    // At most `SERVED_MAX` members per key.
    serving: BTreeSet<(Key, NodeId)>,
    expected: Expected,
    queues: Queues,
    accepting: Vec<NodeId>,
    publishing: usize,
    /// Resolves when the latest task of `spawn_in_order` has ended.
    last_in_order: Option<oneshot::Receiver<()>>,
    /// The time of this node's latest offer of each name, in nanoseconds since the Unix epoch.
    last_offered: Recent<String, i64>,
    /// Whether an offer is being recorded. Later offers wait, so that they keep their order.
    is_recording: bool,
    tasks: JoinSet<Done>,
}

impl Exchange {
    pub(crate) fn new(channel: Channel, options: ContentOptions, events: mpsc::Sender<ContentEvent>) -> Self {
        Self {
            inbox: Inbox::new(&options),
            channel,
            options,
            events,
            unread: VecDeque::new(),
            shares: Shares::default(),
            legacy: LegacyReceipts::default(),
            serving: BTreeSet::new(),
            expected: Expected::default(),
            queues: Queues::default(),
            accepting: Vec::new(),
            publishing: 0,
            last_in_order: None,
            last_offered: Recent::default(),
            is_recording: false,
            tasks: JoinSet::new(),
        }
    }

    /// Runs until the `Contents` handle is dropped or this node leaves the mesh.
    pub(crate) async fn run(
        mut self,
        mut commands: mpsc::Receiver<Command>,
        mut notices: Subscription,
        mut streams: Streams,
    ) {
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut ticks = 0u64;
        let events = self.events.clone();
        loop {
            tokio::select! {
                command = commands.recv(), if !self.is_recording => match command {
                    Some(Command::Share { object, with, time }) => self.share(object, with, time),
                    None => break,
                },
                Ok(place) = events.reserve(), if !self.unread.is_empty() => {
                    if let Some(event) = self.unread.pop_front() {
                        place.send(event);
                    }
                }
                item = notices.next() => match item {
                    Some(Incoming::Message(message)) if !message.own => {
                        if let Ok(notice) = Notice::decode(message.payload) {
                            self.on_notice((message.from, message.epoch.get()), notice);
                        }
                    }
                    Some(_) => {}
                    None => break,
                },
                Some(stream) = streams.next(), if self.accepting.len() < ACCEPTING_MAX => {
                    let member = stream.member();
                    if self.accepting.iter().filter(|other| **other == member).count() < ACCEPTING_PER_MEMBER_MAX {
                        self.accepting.push(member);
                        self.tasks.spawn(read_first_frame(stream));
                    }
                }
                Some(done) = self.tasks.join_next() => match done {
                    Ok(done) => self.done(done),
                    Err(error) if error.is_panic() => tracing::error!(%error, "a transfer panicked"),
                    Err(_) => break,
                },
                _ = tick.tick() => {
                    ticks += 1;
                    self.tick(ticks);
                }
            }
        }
        let objects: Vec<_> = self.inbox.downloads().filter_map(|download| download.object.take()).collect();
        // Save the resume state. If the runtime shuts down first, the previous state remains.
        let _ = spawn_blocking(move || objects.iter().for_each(|object| _ = object.save_progress())).await;
    }

    /// Publishes a notice to all members in a background task.
    fn publish_notice(&mut self, news: News, receipt: Receipt) {
        let channel = self.channel.clone();
        self.spawn_in_order(async move { publish(&channel, news, receipt).await });
    }

    /// Runs a task that publishes, after the earlier ones. Receivers number versions in the order of their offers.
    fn spawn_in_order(&mut self, publish: impl Future<Output = ()> + Send + 'static) {
        let (ended, next) = oneshot::channel();
        let previous = self.last_in_order.replace(next);
        self.publishing += 1;
        self.tasks.spawn(async move {
            if let Some(previous) = previous {
                let _ = previous.await;
            }
            publish.await;
            drop(ended);
            Done::Published(None)
        });
    }

    // ---- notices and streams from other members ----------------------------

    fn on_notice(&mut self, author: Author, Notice { news, offers, creates_links }: Notice) {
        let (member, receipt) = (author.0, Receipt { offers, creates_links });
        match &news {
            Some(News::Offer(frame) | News::OfferFolder(frame)) => {
                let kind = if matches!(news, Some(News::Offer(_))) { Kind::File } else { Kind::Folder };
                let legacy = |info| self.inbox.legacy_published(info, author);
                let Some(offer) = frame.check(kind, legacy) else { return };
                self.offered(Request { offer, by: member, route: Route::Channel });
            }
            Some(News::Fetching(key) | News::Has(key)) => {
                let Ok(key) = Key::try_from(&key[..]) else { return };
                self.inbox.add_holder(&key, member);
                if receipt.offers.is_empty() {
                    self.inbox.add_legacy_relay(author, key);
                }
                if matches!(news, Some(News::Has(_))) {
                    self.expected.remove(key, member);
                    let files = self.shares.confirm_published(member, &key, &receipt);
                    self.delivered(&files, member, &receipt);
                } else {
                    for info in self.shares.fetched_by(member, &key, &receipt) {
                        self.report(ContentEvent::Fetches { id: info.id, member });
                        self.expected.add(info, member, Instant::now());
                    }
                }
            }
            Some(News::Declines(DeclinesFrame { key, refusal })) => {
                let Ok(key) = Key::try_from(&key[..]) else { return };
                self.expected.remove(key, member);
                let refusal = Refusal::from_code(*refusal);
                for info in self.shares.named(&key, &receipt) {
                    if refusal == Refusal::Superseded {
                        self.report(ContentEvent::Outdated { info: info.clone(), member });
                    }
                    self.report(ContentEvent::Declined { info, member, why: refusal.to_string() });
                }
            }
            None => {}
        }
    }

    fn on_first_frame(&mut self, stream: Box<MemberStream>, first_frame: Option<&FrameBody>) {
        let member = stream.member();
        match first_frame {
            Some(FrameBody::Offer(frame) | FrameBody::OfferFolder(frame)) => {
                let kind =
                    if matches!(first_frame, Some(FrameBody::Offer(_))) { Kind::File } else { Kind::Folder };
                let legacy = |info| self.inbox.legacy_direct(info, member);
                let Some(offer) = frame.check(kind, legacy) else { return };
                self.offered(Request { offer, by: member, route: Route::Direct(Some(stream)) });
            }
            Some(FrameBody::Fetch(key)) => {
                let key = Key::try_from(&key[..]).unwrap_or([0; 40]);
                let partial = self.inbox.download(&key).filter(|download| download.published().is_some());
                let object = self.shares.source(&key, member).or_else(|| partial?.object.clone());
                let served = self.serving.iter().filter(|(other, _)| *other == key).count();
                let object = object.filter(|_| served < SERVED_MAX && self.serving.insert((key, member)));
                self.tasks.spawn(async move {
                    let Some(object) = object else { return busy(stream).await };
                    let verdict = serve(object, *stream).await.ok().flatten();
                    Done::Served { key, member, receipt: verdict.and_then(Result::ok) }
                });
            }
            _ => {}
        }
    }

    // ---- task results ------------------------------------------------------

    fn done(&mut self, done: Done) {
        match done {
            Done::Recorded { object, with, time } => self.recorded(object, with, time),
            Done::FirstFrame(stream, first_frame) => {
                if let Some(place) = self.accepting.iter().position(|member| *member == stream.member()) {
                    self.accepting.swap_remove(place);
                }
                self.on_first_frame(stream, first_frame.as_ref());
            }
            Done::Prepared { key, object: Ok(object) } => self.begin(key, object),
            Done::Fetched { key, sources: Ok(sources) } => self.finish(key, sources),
            Done::Stored { key, stored: Ok((path, sources)) } => {
                self.stored(key, path, sources);
                self.start_waiting();
            }
            Done::Prepared { key, object: Err(error) }
            | Done::Fetched { key, sources: Err(error) }
            | Done::Stored { key, stored: Err(error) } => {
                self.failed(&key, &error);
                self.start_waiting();
            }
            Done::Served { key, member, receipt } => {
                self.serving.remove(&(key, member));
                if let Some(receipt) = receipt {
                    self.done(Done::Given { key, member, receipt });
                }
            }
            Done::Given { key, member, receipt } => {
                self.expected.remove(key, member);
                let files = self.shares.confirm_direct(member, &key, &receipt);
                self.delivered(&files, member, &receipt);
            }
            Done::Published(then) => {
                self.publishing -= 1;
                self.unread.extend(then);
            }
            Done::Nothing => {}
        }
    }

    fn tick(&mut self, ticks: u64) {
        for info in self.shares.remove_invalid() {
            let why = "it changed after it was offered, or cannot be read".to_owned();
            self.unread.push_back(ContentEvent::Failed { info, why });
        }
        let now = Instant::now();
        for (info, member) in
            self.expected.take_stalled(now, |key| self.serving.iter().any(|(other, _)| other == key))
        {
            let why = format!(
                "{} requested it but has no connection to this node, or cannot write it",
                member.short()
            );
            self.report(ContentEvent::Stalled { info, why });
        }
        for (info, bytes) in self.shares.take_uploads() {
            let _ = self.events.try_send(ContentEvent::Uploaded { info, bytes });
        }
        let often = ticks.is_multiple_of(OFFERED_EVERY);
        for download in self.inbox.downloads() {
            let Some(object) = download.object.clone().filter(|object| !object.was_found()) else { continue };
            let here = (object.here.borrow().count() * PIECE).min(object.info.size);
            if std::mem::replace(&mut download.reported_bytes, here) != here {
                // If the queue is full, the next progress event supersedes this one.
                let _ = self.events.try_send(ContentEvent::Progress { info: object.info.clone(), here });
                download.stall.note_progress(now);
            } else if !object.is_complete()
                && let Some(why) = download.stall.check(now)
            {
                let _ = self.events.try_send(ContentEvent::Stalled { info: object.info.clone(), why });
            }
            if often {
                self.tasks.spawn_blocking(move || {
                    let _ = object.save_progress();
                    Done::Nothing
                });
            }
        }
        self.start_waiting();
        if self.publishing < PUBLISHING_MAX {
            let mut due = self.shares.take_due(REPEATED_MAX, now);
            if often {
                due.extend(self.shares.take_due_relayed(REPEATED_MAX, now));
            }
            if !due.is_empty() {
                self.repeat_offers(due);
            }
        }
    }

    /// Republishes offers, oldest first, so that members that joined later see them. Skips files that no
    /// longer exist.
    fn repeat_offers(&mut self, mut due: Vec<(Offer, Arc<Object>)>) {
        let channel = self.channel.clone();
        self.spawn_in_order(async move {
            let present = blocking(move || {
                due.retain(|(_, object)| object.check_present().is_ok());
                Ok(due.into_iter().map(|(offer, _)| offer).collect())
            });
            let mut offers: Vec<Offer> = present.await.unwrap_or_default();
            offers.sort_by_key(Offer::version);
            let mut names = BTreeSet::new();
            for offer in offers.iter_mut().rev() {
                offer.is_superseded = !names.insert(offer.info.name.clone());
            }
            for offer in &offers {
                publish(&channel, News::offer(offer), Receipt::default()).await;
            }
        });
    }

    fn report(&mut self, event: ContentEvent) {
        if self.unread.len() < UNREAD_MAX {
            self.unread.push_back(event);
        }
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    spawn_blocking(work).await?
}

async fn publish(channel: &Channel, news: News, Receipt { offers, creates_links }: Receipt) {
    let _ = channel.publish(Notice { news: Some(news), offers, creates_links }.encode_to_vec()).await;
}

async fn read_first_frame(mut stream: MemberStream) -> Done {
    let first_frame = timeout(FIRST_FRAME_TIMEOUT, frames::read(&mut stream)).await;
    Done::FirstFrame(Box::new(stream), first_frame.ok().and_then(Result::ok).flatten())
}

async fn busy(mut stream: Box<MemberStream>) -> Done {
    let reply = async {
        frames::write(&mut *stream, FrameBody::Busy(())).await?;
        stream.finish().await
    };
    let _ = timeout(FIRST_FRAME_TIMEOUT, reply).await;
    Done::Nothing
}
