//! The methods of [`Channel`] for requests and byte streams.

use bytes::Bytes;
use peerchannel_wire::{ChannelName, NodeId};
use tokio::sync::mpsc;

use super::Channel;
use crate::api::Streams;
use crate::api::request::{Request, RequestAll, RequestAny, RequestSpec, Requests};
use crate::net::exchange::RequestQueue;
use crate::net::{MemberStream, stream};
use crate::types::StreamError;

/// Requests and byte streams.
impl Channel {
    /// Sends a request to one member and returns its reply: at most 1 MiB each way, with a timeout of 10 s
    /// unless [`within`](Request::within) sets another.
    ///
    /// The request waits until the member is present and its application accepts
    /// [`requests`](Self::requests) in this channel, unless [`no_wait`](Request::no_wait) is set. It runs at
    /// most once. This node connects to the member in the same way as [`open_stream`](Self::open_stream)
    /// does, and has at most 8 such requests in flight per member; further ones wait. Dropping the future
    /// cancels the request and notifies the responder.
    ///
    /// # Errors
    /// [`RequestError`](crate::RequestError); its
    /// [`may_have_arrived`](crate::RequestError::may_have_arrived) tells whether a retry could repeat the
    /// request's effect.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// let mut requests = bob.channel("clock").requests();
    /// tokio::spawn(async move {
    ///     while let Some(request) = requests.next().await {
    ///         request.reply("half past ten").await.ok();
    ///     }
    /// });
    ///
    /// let reply = ann.channel("clock").request(bob.node_id(), "what time is it?").await?;
    /// assert_eq!(reply, "half past ten");
    /// # Ok(()) }
    /// ```
    pub fn request(&self, member: NodeId, payload: impl Into<Bytes>) -> Request {
        Request::new(member, self.request_spec(payload))
    }

    /// Sends a request to one free worker: another member that accepts [`requests`](Self::requests) in this
    /// channel. If all workers are busy or there is none yet, the request waits until its timeout of 10 s, or
    /// the one set with [`within`](RequestAny::within).
    ///
    /// The request stays with the worker that took it, however long that takes, and the worker's error is
    /// final. It moves to another worker only if the first declines it or is gone: disconnected, or silent for
    /// 5 s. A worker that is gone may have run the request, or may be running it behind a partition;
    /// [`no_failover`](RequestAny::no_failover) rules out a second run. Dropping the future cancels the
    /// request and notifies the worker.
    ///
    /// This node has at most 16 requests in flight to one worker, in all channels together and including those
    /// that name it, whatever the worker's [`concurrency`](crate::Requests::concurrency).
    ///
    /// # Errors
    /// [`RequestError`](crate::RequestError). When the timeout expires, the error names what the request was
    /// waiting for: `Nobody` or `NotTaken` if there was no worker, `Busy` if none was free, `TimedOut` if a
    /// worker had the request, and `Gone` if that worker was lost and no other took over.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob, responder)]
    /// let reply = ann.channel("clock").request_any("what time is it?").await?;
    /// assert_eq!(reply.from, bob.node_id());
    /// assert_eq!(reply.body, "half past ten");
    /// # Ok(()) }
    /// ```
    pub fn request_any(&self, payload: impl Into<Bytes>) -> RequestAny {
        RequestAny::new(self.request_spec(payload))
    }

    /// Sends a request to every other known member, 32 at a time, and returns the replies and failures. With
    /// a [`quorum`](RequestAll::quorum) the call returns as soon as the required number of members has
    /// replied. It needs a connection to each member, so with hundreds of members prefer publishing a
    /// message.
    ///
    /// # Errors
    /// [`RequestError`](crate::RequestError): the quorum was not reached, or this node left the mesh.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob, responder)]
    /// let outcome = ann.channel("clock").request_all("what time is it?").await?;
    /// assert_eq!(outcome.replies.len(), 1);
    /// assert!(outcome.failures.is_empty());
    /// # Ok(()) }
    /// ```
    pub fn request_all(&self, payload: impl Into<Bytes>) -> RequestAll {
        RequestAll::new(self.request_spec(payload))
    }

    /// Accepts other members' requests in this channel. Until this method is called, such requests are
    /// refused. If it is called again, only the newest listener receives requests.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// let mut requests = bob.channel("shout").requests();
    /// tokio::spawn(async move {
    ///     while let Some(request) = requests.next().await {
    ///         let upper = request.payload.to_ascii_uppercase();
    ///         request.reply(upper).await.ok(); // fails if the requester has cancelled
    ///     }
    /// });
    ///
    /// assert_eq!(ann.channel("shout").request(bob.node_id(), "tea").await?, "TEA");
    /// # Ok(()) }
    /// ```
    pub fn requests(&self) -> Requests {
        self.warn_of_pattern();
        let queue = match self.name_to_listen() {
            Some(name) => self.driver.listeners().accept_requests(name),
            None => RequestQueue::closed(),
        };
        Requests::new(queue, self.driver.clone())
    }

    /// Opens a byte stream to one member, for a file, a call or a custom protocol. Returns once the member's
    /// application has accepted it from its [`streams`](Self::streams) of this channel.
    ///
    /// The stream uses the existing connection to the member, or opens one. If the member is behind a NAT,
    /// the two nodes first exchange their addresses through the mesh for hole punching. That takes a second
    /// and a few round trips. At most 32 links and streams share a connection.
    ///
    /// Cancel safe: a stream that was opened meanwhile is closed.
    ///
    /// # Errors
    /// [`StreamError`].
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// use tokio::io::{AsyncReadExt, AsyncWriteExt};
    ///
    /// let mut streams = bob.channel("letters").streams();
    /// let reader = tokio::spawn(async move {
    ///     let mut letter = String::new();
    ///     streams.next().await.expect("a stream").read_to_string(&mut letter).await.map(|_| letter)
    /// });
    ///
    /// let mut stream = ann.channel("letters").open_stream(bob.node_id()).await?;
    /// stream.write_all(b"Dear Bob").await?;
    /// stream.finish().await?;
    /// assert_eq!(reader.await??, "Dear Bob");
    /// # Ok(()) }
    /// ```
    pub async fn open_stream(&self, member: NodeId) -> Result<MemberStream, StreamError> {
        let channel = self.name.clone()?;
        self.driver.info().rights().check_exchange(&channel)?;
        stream::open(self.driver.host().connect(member).await?, &channel).await
    }

    /// Accepts the streams that other members open to this node in this channel. Until this method is called,
    /// such streams are refused. If it is called again, only the newest listener receives streams.
    pub fn streams(&self) -> Streams {
        self.warn_of_pattern();
        let opened = match self.name_to_listen() {
            Some(name) => self.driver.listeners().accept_streams(name),
            None => closed_receiver(),
        };
        Streams::new(opened, self.driver.clone())
    }

    /// Returns the channel's name, if it is valid and this member may accept requests and streams in it.
    fn name_to_listen(&self) -> Option<&ChannelName> {
        let name = self.name.as_ref().ok()?;
        let checked = self.driver.info().rights().check_exchange(name);
        checked
            .inspect_err(|missing| tracing::warn!("cannot listen for requests or streams: {missing}"))
            .ok()?;
        Some(name)
    }

    pub(crate) fn request_spec(&self, payload: impl Into<Bytes>) -> RequestSpec<Bytes> {
        RequestSpec::new(self.clone(), payload.into())
    }
}

/// Returns a closed receiver, for a channel whose name is invalid.
fn closed_receiver<T>() -> mpsc::Receiver<T> {
    mpsc::channel(1).1
}
