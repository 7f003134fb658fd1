//! The exchange of files in a channel.

use std::path::PathBuf;
use std::time::Duration;

use peerchannel::error::Left;
use peerchannel_content::{
    ContentOptions, Download, Downloads, FileSender, Info, Kind, OfferError, Recipients, Source,
    TransferError,
};
use peerchannel_runtime::time::{Instant, timeout};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use crate::failure::Failure;
use crate::member::Lookup;
use crate::millis::Millis;
use crate::node::{Id, Node};
use crate::reply::Reply;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct Options {
    channel: String,
    folder: Option<PathBuf>,
    max_size: Option<u64>,
    #[serde(default)]
    replace: bool,
}

impl Options {
    /// Makes an exchange the call's object.
    pub(crate) fn open(self, node: &Node) -> Result<Reply, Failure> {
        let mut options = ContentOptions::default();
        options.folder = self.folder;
        options.size_max = self.max_size.unwrap_or(options.size_max);
        options.accept_folders = true;
        options.replace = self.replace;
        let (sender, downloads) = node.transfers()?.open(&self.channel, options)?;
        Ok(Reply::of_object(Exchange { sender, downloads: Mutex::new(downloads) }))
    }
}

pub(crate) struct Exchange {
    sender: FileSender,
    downloads: Mutex<Downloads>,
}

impl Exchange {
    /// Waits for a download to end.
    pub(crate) async fn next_file(&self) -> Result<Value, Failure> {
        let (info, property, text) = match self.downloads.lock().await.next().await.ok_or(Left)? {
            Download::Received { info, path, .. } => (info, "path", path.to_string_lossy().into_owned()),
            Download::Failed { info, why, .. } => (info, "reason", why),
            other => return Err(Failure::new("FileError", format!("{other:?}"))),
        };
        let mut file = describe(&info);
        file[property] = text.into();
        Ok(file)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SendOptions {
    files: Id,
    path: PathBuf,
    to: Option<String>,
    count: Option<usize>,
    #[serde(default, deserialize_with = "Millis::if_present")]
    timeout: Option<Millis>,
}

impl SendOptions {
    pub(crate) async fn send(self, node: &Node) -> Result<Value, Failure> {
        // Without the exchange itself, so that releasing that ends this call.
        let sender = node.find::<Exchange>(self.files)?.sender.clone();
        let began = Instant::now();
        let to = match (self.to, self.count) {
            (Some(_), Some(_)) => return Err(Failure::invalid("give only one of to and count")),
            (Some(member), None) => {
                Recipients::Member(Lookup::new(member, self.timeout).node(node.mesh()?).await?)
            }
            (None, count) => Recipients::Any(count.unwrap_or(1)),
        };
        let source = Source::read(self.path).await?;
        let mut file = describe(source.info());
        file["skipped"] = source.skipped().iter().map(|path| path.to_string_lossy()).collect();
        let limit = self.timeout.map_or(Duration::MAX, Into::into);
        let Ok(members) = timeout(limit.saturating_sub(began.elapsed()), sender.send(source, to)).await
        else {
            let message = format!("{} was not delivered within {} s", file["name"], limit.as_secs_f64());
            return Err(Failure::new("TimeoutError", message));
        };
        file["members"] = members?.iter().map(ToString::to_string).collect();
        Ok(file)
    }
}

fn describe(info: &Info) -> Value {
    json!({
        "name": info.name,
        "size": info.size,
        "hash": info.id.to_string(),
        "isFolder": info.kind == Kind::Folder,
    })
}

impl From<TransferError> for Failure {
    fn from(error: TransferError) -> Self {
        match error {
            TransferError::Name(_) | TransferError::ReplaceWithoutFolder | TransferError::AlreadyOpen(_) => {
                Self::invalid(error)
            }
            TransferError::Forbidden(_) => Self::new("FileError", error).with("code", "forbidden"),
            TransferError::Closed => Self::new("ClosedError", error),
            error => Self::new("FileError", error),
        }
    }
}

impl From<OfferError> for Failure {
    fn from(error: OfferError) -> Self {
        Self::new("FileError", error)
    }
}
