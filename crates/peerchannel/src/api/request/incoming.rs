//! The responder's side of a request.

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

/// A request from another member. The requester waits until this value is used to reply, or is dropped.
#[must_use = "dropping a request notifies the requester that there is no reply"]
pub struct IncomingRequest {
    /// The requester, authenticated by its key.
    pub from: NodeId,
    /// The requester's display name; empty while it is not known here.
    pub name: MemberName,
    /// The request's payload.
    pub payload: Bytes,
    stream: MemberStream,
    _permit: Permit,
}

impl IncomingRequest {
    /// Sends a reply of at most 1 MiB ([`REQUEST_MAX`]), and returns once the requester's node has it.
    ///
    /// Dropping the future before the reply is sent notifies the requester that there is none.
    ///
    /// # Errors
    /// [`ReplyError`]. If the reply is too large, the requester is notified.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// let mut requests = bob.channel("orders").requests();
    /// let pending = tokio::spawn(ann.channel("orders").request(bob.node_id(), "tea").into_future());
    ///
    /// let request = requests.next().await.expect("a request");
    /// assert_eq!(request.from, ann.node_id());
    /// request.reply("coming up").await?;
    /// assert_eq!(pending.await??, "coming up");
    /// # Ok(()) }
    /// ```
    pub async fn reply(mut self, reply: impl Into<Bytes> + Send) -> Result<(), ReplyError> {
        let reply = reply.into();
        if reply.len() > REQUEST_MAX {
            let error = ReplyError::TooLarge { size: reply.len(), limit: REQUEST_MAX };
            self.fail(error.to_string()).await?;
            return Err(error);
        }
        Ok(exchange::reply(&mut self.stream, Ok(&reply)).await?)
    }

    /// Fails the request. The requester receives up to 1 KiB of `reason` as
    /// [`RequestError::Failed`](crate::RequestError::Failed).
    ///
    /// Dropping the future before the reason is sent notifies the requester that there is no reply.
    ///
    /// # Errors
    /// [`ReplyError::Gone`].
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// use peerchannel::error::RequestError;
    ///
    /// let mut requests = bob.channel("orders").requests();
    /// let pending = tokio::spawn(ann.channel("orders").request(bob.node_id(), "tea").into_future());
    ///
    /// requests.next().await.expect("a request").fail("sold out").await?;
    /// assert_eq!(pending.await?, Err(RequestError::Failed("sold out".into())));
    /// # Ok(()) }
    /// ```
    pub async fn fail(mut self, reason: impl AsRef<str> + Send) -> Result<(), ReplyError> {
        Ok(exchange::reply(&mut self.stream, Err(reason.as_ref())).await?)
    }

    /// Waits until the requester has cancelled the request or disconnected. Cancel safe.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// let mut requests = bob.channel("orders").requests();
    /// let pending = tokio::spawn(ann.channel("orders").request(bob.node_id(), "tea").into_future());
    /// let mut request = requests.next().await.expect("a request");
    ///
    /// pending.abort();
    /// request.cancelled().await; // select on this while computing a slow reply
    /// # Ok(()) }
    /// ```
    pub async fn cancelled(&mut self) {
        // The requester sends nothing after the request, so this read returns only when the stream ends.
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

/// A listener that yields other members' requests in one channel. Like every handle, it keeps the mesh
/// joined.
#[must_use = "requests are refused once it is dropped"]
pub struct Requests {
    arrived: mpsc::Receiver<Arrived>,
    driver: DriverHandle,
}

impl Requests {
    pub(crate) const fn new(arrived: mpsc::Receiver<Arrived>, driver: DriverHandle) -> Self {
        Self { arrived, driver }
    }

    /// Waits for the next request; `None` once this node has left the mesh, or a newer listener for the same
    /// channel has replaced this one. Cancel safe.
    ///
    /// At most 64 requests totaling 32 MiB may be pending at a time. One member may have at most 16 of them,
    /// totaling 16 MiB. Further ones are refused as busy.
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
