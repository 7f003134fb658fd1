//! The responder's side of a request.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_core::Stream;
use peerchannel_wire::{MemberName, NodeId};

use crate::driver::DriverHandle;
use crate::net::REQUEST_MAX;
use crate::net::request_queue::{Answer, RequestQueue, Responder, Taken};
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
    responder: Responder,
}

// The responder's shared state never runs a caller's code, so a caller's panic cannot leave it half updated.
impl std::panic::UnwindSafe for IncomingRequest {}
impl std::panic::RefUnwindSafe for IncomingRequest {}

impl IncomingRequest {
    /// Sends a reply of at most 1 MiB ([`REQUEST_MAX`]), and returns once the requester's node has it.
    ///
    /// Dropping the future before its first poll notifies the requester that there is no reply. After that,
    /// the reply is sent anyway.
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
    pub async fn reply(self, reply: impl Into<Bytes> + Send) -> Result<(), ReplyError> {
        let reply = reply.into();
        if reply.len() > REQUEST_MAX {
            let error = ReplyError::TooLarge { size: reply.len(), limit: REQUEST_MAX };
            self.fail(error.to_string()).await?;
            return Err(error);
        }
        Ok(self.responder.answer(Answer::Reply(reply)).await?)
    }

    /// Fails the request. The requester receives up to 1 KiB of `reason` as
    /// [`RequestError::Failed`](crate::RequestError::Failed).
    ///
    /// Dropping the future has the same effect as for [`reply`](Self::reply).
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
    pub async fn fail(self, reason: impl AsRef<str> + Send) -> Result<(), ReplyError> {
        Ok(self.responder.answer(Answer::Failure(reason.as_ref().to_owned())).await?)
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
        self.responder.cancelled().await;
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
///
/// The application counts as a free worker while it waits in [`next`](Self::next) and is below its
/// [`concurrency`](Self::concurrency). At other times, requests from
/// [`request_any`](crate::Channel::request_any) are declined and go to another worker. A loop that handles one
/// request at a time therefore needs no setting. Requests that name this member wait in a queue instead.
/// Requesters that wait for a busy application get its free slots in turn.
#[must_use = "requests are refused once it is dropped"]
pub struct Requests {
    queue: Arc<RequestQueue>,
    driver: DriverHandle,
}

impl Requests {
    pub(crate) const fn new(queue: Arc<RequestQueue>, driver: DriverHandle) -> Self {
        Self { queue, driver }
    }

    /// Limits the number of unanswered requests; by default there is no limit but those of
    /// [`next`](Self::next). While `limit` requests have been yielded and neither answered nor dropped,
    /// `next` yields no further one, and requests to any worker are declined at once. A limit of 0 declines
    /// all of them.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// let mut requests = bob.channel("shout").requests().concurrency(4);
    /// tokio::spawn(async move {
    ///     while let Some(request) = requests.next().await {
    ///         // At most four of these tasks work at a time.
    ///         tokio::spawn(async move {
    ///             let upper = request.payload.to_ascii_uppercase();
    ///             request.reply(upper).await.ok();
    ///         });
    ///     }
    /// });
    ///
    /// assert_eq!(ann.channel("shout").request_any("tea").await?.body, "TEA");
    /// # Ok(()) }
    /// ```
    pub fn concurrency(self, limit: usize) -> Self {
        self.queue.set_concurrency(limit);
        self
    }

    /// Waits for the next request; `None` once this node has left the mesh, or a newer listener for the same
    /// channel has replaced this one. Cancel safe.
    ///
    /// At most 64 requests totaling 32 MiB may be pending at a time. One member may have at most 16 of them,
    /// totaling 16 MiB. Further ones are refused as busy.
    ///
    /// A request that is taken inside a [`Filter`](crate::Filter) of this mesh has an empty `name`.
    pub async fn next(&mut self) -> Option<IncomingRequest> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }
}

impl Stream for Requests {
    type Item = IncomingRequest;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<IncomingRequest>> {
        let Some(Taken { from, payload, responder }) = ready!(self.queue.poll_take(context)) else {
            return Poll::Ready(None);
        };
        let name = self.driver.name_of(from).unwrap_or_default();
        Poll::Ready(Some(IncomingRequest { from, name, payload, responder }))
    }
}

impl Drop for Requests {
    fn drop(&mut self) {
        self.queue.abandon();
    }
}

impl fmt::Debug for Requests {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Requests").finish_non_exhaustive()
    }
}
