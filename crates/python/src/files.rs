//! The Python class that sends and receives files in one channel.
//!
//! A task owns the library's [`Contents`], because that handle has a single stream of events. The task routes
//! each event to the `send` call that waits for it, or to the application's receiver.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use peerchannel::{ChannelName, NodeId};
use peerchannel_content::{ContentEvent, ContentOptions, Contents, Info, Kind, OfferError, Source};
use pyo3::prelude::*;
use pyo3::types::PyDict;
use tokio::sync::{mpsc, oneshot};

use crate::arguments::{Count, Seconds};
use crate::failure::Failure;
use crate::lock;
use crate::members::Recipient;
use crate::mesh::Joined;
use crate::pending::{Pending, within};
use crate::receiver::{self, Receiver};
use crate::runtime::{Local, Runtime};
use crate::values::{ToPython, dict};

/// Maximum number of finished downloads that the application has not read. At the limit, transfers wait.
const UNREAD_MAX: usize = 1024;

/// The channels in which one node exchanges files. Two exchanges would compete for a channel's byte streams.
#[derive(Default)]
pub(crate) struct Exchanges(Mutex<BTreeMap<ChannelName, mpsc::Sender<Download>>>);

/// The exchange of files in one channel. It ends when its receiver is closed or dropped.
#[pyclass(frozen, module = "peerchannel._native")]
pub(crate) struct Files {
    shared: Local<(Arc<Joined>, mpsc::Sender<Offer>)>,
    #[pyo3(get)]
    downloads: Py<Receiver>,
}

impl Files {
    pub(crate) fn open(
        py: Python<'_>,
        runtime: &'static Runtime,
        joined: Arc<Joined>,
        channel: &str,
        options: ContentOptions,
    ) -> PyResult<Self> {
        let channel = joined.mesh.channel(channel);
        let name = channel.name().map_err(Failure::invalid)?.clone();
        channel.rights().check_exchange(&name).map_err(Failure::from)?;
        if options.replace && options.folder.is_none() {
            return Err(
                Failure::invalid("replace needs a folder: use files(folder=..., replace=True)").into()
            );
        }
        if let Some(folder) = &options.folder {
            std::fs::create_dir_all(folder).map_err(|error| {
                Failure::new("FileError", format!("cannot use {} as the folder: {error}", folder.display()))
            })?;
        }
        let (finished, downloads) = mpsc::channel(UNREAD_MAX);
        joined.exchanges.reserve(name, &finished)?;

        let (offers, offered) = mpsc::channel(1);
        let _context = runtime.enter();
        let is_receiving = options.folder.is_some();
        let contents = Contents::new(channel.clone(), options);
        let exchange = Exchange { contents, finished, is_receiving, deliveries: Vec::new() };
        tokio::spawn(async move {
            // The receipts of other members are meant for this node.
            if channel.take_custody().await.is_ok() {
                exchange.run(offered).await;
            }
        });
        let downloads = Py::new(py, Receiver::new(runtime, receiver::Source::Downloads(downloads)))?;
        Ok(Self { shared: Local::new(runtime, (joined, offers)), downloads })
    }
}

#[pymethods]
impl Files {
    fn send(
        &self,
        path: PathBuf,
        to: Option<Recipient>,
        count: Count<usize>,
        timeout: Option<Seconds>,
    ) -> PyResult<Pending> {
        let ((joined, offers), Count(count)) = (self.shared.get()?.clone(), count);
        if to.is_some() && count != 1 {
            return Err(Failure::invalid("give only one of to and count").into());
        }
        Ok(Pending::spawn(self.shared.runtime(), async move {
            let source = Source::read(path).await?;
            let to = match to {
                Some(to) => Some(to.resolve(&joined.mesh, timeout).await?),
                None => None,
            };
            // An offer lasts as long as the exchange, so open files would accumulate.
            source.close();
            let (info, skipped) = (source.info().clone(), source.skipped().to_vec());
            let (done, delivered) = oneshot::channel();
            let delivery = Delivery { info: info.clone(), to, count, members: BTreeSet::new(), done };
            let delivered = async {
                let closed = || Failure::new("Closed", "the exchange of files has ended");
                offers.send(Offer { source, delivery }).await.map_err(|_| closed())?;
                delivered.await.map_err(|_| closed())?
            };
            let members = within(timeout, &format!("{:?} was not delivered", info.name), delivered).await?;
            Ok(Sent { info, members, skipped })
        }))
    }
}

impl Exchanges {
    /// Reserves a channel until the receiver of `finished` is dropped.
    fn reserve(&self, channel: ChannelName, finished: &mpsc::Sender<Download>) -> Result<(), Failure> {
        let mut open = lock(&self.0);
        open.retain(|_, finished| !finished.is_closed());
        if open.contains_key(&channel) {
            let channel = channel.as_str();
            return Err(Failure::invalid(format!(
                "files({channel:?}) is already open: use or close that one"
            )));
        }
        open.insert(channel, finished.clone());
        Ok(())
    }

    /// Lets the receivers end, after the node has left the mesh.
    pub(crate) fn clear(&self) {
        lock(&self.0).clear();
    }
}

struct Offer {
    source: Source,
    delivery: Delivery,
}

/// A `send` call that waits until `count` members have stored its file.
struct Delivery {
    info: Info,
    to: Option<NodeId>,
    count: usize,
    members: BTreeSet<NodeId>,
    done: oneshot::Sender<Result<BTreeSet<NodeId>, Failure>>,
}

struct Exchange {
    contents: Contents,
    finished: mpsc::Sender<Download>,
    is_receiving: bool,
    deliveries: Vec<Delivery>,
}

impl Exchange {
    /// Runs until the application closes the exchange or the node leaves the mesh.
    async fn run(mut self, mut offered: mpsc::Receiver<Offer>) {
        loop {
            tokio::select! {
                () = self.finished.closed() => return,
                Some(Offer { source, delivery }) = offered.recv() => {
                    if self.contents.offer_source(source, delivery.to).await.is_err() {
                        return;
                    }
                    self.deliveries.push(delivery);
                }
                event = self.contents.next() => {
                    let Some(event) = event else { return };
                    if let Some(download) = self.route(event) {
                        // If the receiver is closed, the next iteration returns.
                        let _ = self.finished.send(download).await;
                    }
                }
            }
            let is_over = |delivery: &mut Delivery| {
                delivery.members.len() >= delivery.count || delivery.done.is_closed()
            };
            for Delivery { members, done, .. } in self.deliveries.extract_if(.., is_over) {
                let _ = done.send(Ok(members));
            }
        }
    }

    /// Applies an event to the waiting `send` calls. Returns the download that the event ends, if any.
    fn route(&mut self, event: ContentEvent) -> Option<Download> {
        match event {
            ContentEvent::Received { info, path } => return Some(Download::Received { info, path }),
            ContentEvent::Delivered { info, member } => {
                let is_meant = |delivery: &&mut Delivery| {
                    delivery.info == info && delivery.to.is_none_or(|to| to == member)
                };
                for delivery in self.deliveries.iter_mut().filter(is_meant) {
                    delivery.members.insert(member);
                }
            }
            ContentEvent::Declined { info, member, why } => {
                let message = format!("{} declined {:?}: {why}", member.short(), info.name);
                if !self.fail(&message, |delivery| delivery.info == info && delivery.to == Some(member)) {
                    tracing::warn!("{message}");
                }
            }
            ContentEvent::Outdated { info, member } => {
                let message =
                    format!("{:?} is superseded: {} has a newer version", info.name, member.short());
                self.fail(&message, |delivery| delivery.info == info && delivery.to.is_none());
            }
            ContentEvent::Failed { info, why } => {
                let message = format!("the offer of {:?} is withdrawn: {why}", info.name);
                if !self.fail(&message, |delivery| delivery.info == info) {
                    if self.is_receiving {
                        return Some(Download::Failed { info, why });
                    }
                    tracing::warn!("{message}");
                }
            }
            ContentEvent::Stalled { info, why } => tracing::warn!("{:?} is stalled: {why}", info.name),
            _ => {}
        }
        None
    }

    /// Ends the matching `send` calls with an error. Returns whether there were any.
    fn fail(&mut self, message: &str, matches: impl FnMut(&mut Delivery) -> bool) -> bool {
        let waiting = self.deliveries.len();
        for delivery in self.deliveries.extract_if(.., matches) {
            let _ = delivery.done.send(Err(Failure::new("FileError", message)));
        }
        self.deliveries.len() < waiting
    }
}

/// The outcome of a download.
#[derive(Clone)]
pub(crate) enum Download {
    Received { info: Info, path: PathBuf },
    Failed { info: Info, why: String },
}

impl ToPython for Download {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        match self {
            Self::Received { info, path } => describe("ReceivedFile", &info, &dict!(py, path: path)),
            Self::Failed { info, why } => describe("FailedFile", &info, &dict!(py, reason: why)),
        }
    }
}

struct Sent {
    info: Info,
    members: BTreeSet<NodeId>,
    skipped: Vec<PathBuf>,
}

impl ToPython for Sent {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        let members: Vec<_> = self.members.iter().map(NodeId::to_string).collect();
        describe("SentFile", &self.info, &dict!(py, members: members, skipped: self.skipped))
    }
}

/// Returns an instance of a dataclass that has the fields of `info` and the fields `more`.
fn describe<'py>(class: &str, info: &Info, more: &Bound<'py, PyDict>) -> PyResult<Bound<'py, PyAny>> {
    let (py, is_folder) = (more.py(), info.kind == Kind::Folder);
    let fields =
        dict!(py, name: &info.name, size: info.size, hash: info.id.to_string(), is_folder: is_folder);
    fields.update(more.as_mapping())?;
    py.import("peerchannel._values")?.getattr(class)?.call((), Some(&fields))
}

impl From<OfferError> for Failure {
    fn from(error: OfferError) -> Self {
        if matches!(error, OfferError::Left(_)) { Self::Left } else { Self::new("FileError", error) }
    }
}
