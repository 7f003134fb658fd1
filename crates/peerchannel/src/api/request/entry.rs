//! The methods of [`Channel`] for requests.

use bytes::Bytes;
use peerchannel_wire::NodeId;

use super::RequestSpec;
use super::all::RequestAll;
use super::any::RequestAny;
use super::incoming::Requests;
use super::one::Request;
use crate::api::channel::Channel;
use crate::net::request_queue::RequestQueue;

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
            Some(name) => self.driver().listeners().accept_requests(name),
            None => RequestQueue::closed(),
        };
        Requests::new(queue, self.driver().clone())
    }

    pub(crate) fn request_spec(&self, payload: impl Into<Bytes>) -> RequestSpec<Bytes> {
        RequestSpec::new(self.clone(), payload.into())
    }
}
