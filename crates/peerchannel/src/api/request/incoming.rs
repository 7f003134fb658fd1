//! Requests as the answering application sees them.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_core::Stream;
use peerchannel_wire::{MemberName, NodeId};
use tokio::io::AsyncReadExt as _;
use tokio::sync::mpsc;

use crate::driver::DriverHandle;
use crate::net::{Arrived, MemberStream, Permit, REQUEST_MAX, exchange};
use crate::types::ReplyError;

/// A request of another member. Whoever asked waits until it is answered or dropped.
#[must_use = "whoever asked is told that nobody answers when it is dropped"]
pub struct IncomingRequest {
    /// The member that asks, proved by its key.
    pub from: NodeId,
    /// The name that node shows; empty while it is not known here.
    pub name: MemberName,
    /// What it asks.
    pub payload: Bytes,
    stream: MemberStream,
    _permit: Permit,
}

impl IncomingRequest {
    /// Answers, with at most 1 MiB ([`REQUEST_MAX`]), and returns when the other node has the reply.
    ///
    /// Dropping the future before it is sent tells whoever asked that there is no reply.
    ///
    /// # Errors
    /// [`ReplyError`]. Whoever asked is told of a reply that is too large.
    pub async fn reply(mut self, reply: impl Into<Bytes> + Send) -> Result<(), ReplyError> {
        let reply = reply.into();
        if reply.len() > REQUEST_MAX {
            let error = ReplyError::TooLarge { size: reply.len(), limit: REQUEST_MAX };
            self.fail(error.to_string()).await?;
            return Err(error);
        }
        Ok(exchange::reply(&mut self.stream, Ok(&reply)).await?)
    }

    /// Says that there is no reply, and why: a text that the other application gets as
    /// [`RequestError::Failed`](crate::RequestError::Failed), at most 1 KiB of it.
    ///
    /// Dropping the future before it is sent tells whoever asked that there is no reply.
    ///
    /// # Errors
    /// [`ReplyError::Gone`].
    pub async fn fail(mut self, reason: impl AsRef<str> + Send) -> Result<(), ReplyError> {
        Ok(exchange::reply(&mut self.stream, Err(reason.as_ref())).await?)
    }

    /// Waits until whoever asked does not wait any more: it gave up, or is gone. Cancel safe.
    pub async fn cancelled(&mut self) {
        // It says nothing more as long as it waits.
        let _ = self.stream.read_u8().await;
    }
}

impl fmt::Debug for IncomingRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IncomingRequest")
            .field("from", &self.from.short())
            .field("bytes", &self.payload.len())
            .finish_non_exhaustive()
    }
}

/// Requests of other members in one channel. Counts as a handle of the mesh.
#[must_use = "requests are refused once it is dropped"]
pub struct Requests {
    arrived: mpsc::Receiver<Arrived>,
    driver: DriverHandle,
}

impl Requests {
    pub(crate) const fn new(arrived: mpsc::Receiver<Arrived>, driver: DriverHandle) -> Self {
        Self { arrived, driver }
    }

    /// Waits for the next request; `None` when the mesh was left, or the channel's requests were
    /// asked for again. Cancel safe.
    ///
    /// Up to 64 with 32 MiB may wait here or be answered at a time, of one member 16 with 16 MiB; whoever
    /// asks beyond that is told that this node is busy.
    pub async fn next(&mut self) -> Option<IncomingRequest> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }
}

impl Stream for Requests {
    type Item = IncomingRequest;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<IncomingRequest>> {
        let Some(Arrived { stream, permit, payload }) = ready!(self.arrived.poll_recv(context)) else {
            return Poll::Ready(None);
        };
        let from = stream.member();
        let name = self.driver.name_of(from).unwrap_or_default();
        Poll::Ready(Some(IncomingRequest { from, name, payload, stream, _permit: permit }))
    }
}

impl fmt::Debug for Requests {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Requests").finish_non_exhaustive()
    }
}
