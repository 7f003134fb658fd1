//! [`RequestAny`], a request that runs once, on a free worker.
//!
//! The request is offered to one worker at a time. It moves on only if that worker has certainly not given it
//! to its application or, unless failover is off, if the worker is gone.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_runtime::time::{Instant, timeout};
use peerchannel_wire::{ChannelName, NodeId};

use super::{Reply, RequestFuture, RequestSpec};
use crate::net::exchange::{Lane, Unserved};
use crate::net::request_queue::Delivery;
use crate::requests::Workers;
use crate::types::{RequestError, log_target};

/// How long a request waits for a session to its worker before it tries another (a guess). A probe, which has
/// more time, then connects to that worker.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// A request to any free worker: set options, then `.await` the reply and its sender.
///
/// Created by [`Channel::request_any`](crate::Channel::request_any). Dropping the future cancels it.
#[must_use = "a request is sent when it is awaited"]
pub struct RequestAny<T = Bytes> {
    spec: RequestSpec<T>,
    has_failover: bool,
}

/// The result of a [`RequestAny`], with the worker that it came from.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outcome<T = Bytes> {
    /// The last worker that has or may have received the request; `None` if none has.
    pub worker: Option<NodeId>,
    /// The reply, or why there is none.
    pub result: Result<T, RequestError>,
}

/// How far a request has got, which decides its error when the timeout expires.
#[derive(Default)]
struct AnyStage {
    /// When the request began to wait for a session to its worker, while it waits.
    connecting: Option<Instant>,
    /// The worker that the request was sent to, until it responds.
    sent: Option<NodeId>,
    /// The last worker that was lost while it had the request, and how.
    lost: Option<(NodeId, RequestError)>,
}

impl<T> RequestAny<T> {
    pub(crate) const fn new(spec: RequestSpec<T>) -> Self {
        Self { spec, has_failover: true }
    }

    /// Sets the overall timeout, which includes the wait for a free worker; default 10 s.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob, responder)]
    /// # use std::time::Duration;
    /// let request = ann.channel("clock").request_any("what time is it?");
    /// let reply = request.within(Duration::from_secs(30)).await?;
    /// assert_eq!(reply.body, "half past ten");
    /// # Ok(()) }
    /// ```
    pub const fn within(mut self, within: Duration) -> Self {
        self.spec.within = within;
        self
    }

    /// Fails with [`RequestError::Gone`] if the worker is lost, instead of moving to another worker. The
    /// request then runs at most once, even during a partition. It still moves on from a worker that declines
    /// it.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob, responder)]
    /// let reply = ann.channel("clock").request_any("what time is it?").no_failover().await?;
    /// assert_eq!(reply.body, "half past ten");
    /// # Ok(()) }
    /// ```
    pub const fn no_failover(mut self) -> Self {
        self.has_failover = false;
        self
    }

    /// First waits for the member list; see [`RequestAll::wait_members`](super::RequestAll::wait_members).
    /// Default: no such wait.
    pub const fn wait_members(mut self) -> Self {
        self.spec.waits_for_members = true;
        self
    }

    /// Sends the request like `.await`, but also names the worker if the request fails. Dropping the future
    /// cancels the request.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// let mut requests = bob.channel("orders").requests();
    /// let pending = tokio::spawn(ann.channel("orders").request_any("tea").outcome());
    ///
    /// requests.next().await.expect("a request").fail("sold out").await?;
    /// let outcome = pending.await?;
    /// assert!(outcome.result.is_err());
    /// assert_eq!(outcome.worker, Some(bob.node_id()));
    /// # Ok(()) }
    /// ```
    pub async fn outcome(mut self) -> Outcome<T> {
        let waited = self.spec.wait_members().await;
        let Outcome { worker, result } = match waited.and_then(|()| self.spec.check()) {
            Ok(channel) => self.send(channel).await,
            Err(error) => Outcome { worker: None, result: Err(error) },
        };
        Outcome { worker, result: result.and_then(|reply| self.spec.decode(reply)) }
    }

    async fn send(&self, channel: &ChannelName) -> Outcome {
        let workers = self.spec.channel.driver().requester().workers(channel);
        let mut progress = AnyStage::default();
        let ended = self.spec.until_timeout(self.dispatch(channel, &workers, &mut progress)).await;
        let AnyStage { connecting, sent, lost } = progress;
        let worker = sent.or(lost.as_ref().map(|(worker, _)| *worker));
        // A request that gets a worker just before its timeout has failed for lack of one, not of a session.
        let is_connection_slow = connecting.is_some_and(|since| since.elapsed() >= self.spec.remaining() / 2);
        let result = ended.unwrap_or_else(|interruption| {
            Err(match (sent, lost) {
                (Some(_), _) => interruption.after_sending(),
                (None, Some((_, error))) => error,
                (None, None) if is_connection_slow => {
                    interruption.before_sending(RequestError::no_connection())
                }
                (None, None) => interruption.before_sending(workers.shortage()),
            })
        });
        Outcome { worker, result }
    }

    /// Offers the request to one worker after another, until one answers.
    async fn dispatch(
        &self,
        channel: &ChannelName,
        workers: &Arc<Workers>,
        progress: &mut AnyStage,
    ) -> Result<Bytes, RequestError> {
        let driver = self.spec.channel.driver();
        let ticket = workers.ticket();
        let sessions = driver.requester().sessions();
        loop {
            let assignment = workers.assign(ticket).await;
            let worker = assignment.worker;
            let result = self.offer(channel, worker, progress).await;
            assignment.end(&result);
            match result {
                Ok(reply) => return Ok(reply),
                Err(Unserved::Error(error @ RequestError::Gone(_))) if self.has_failover => {
                    tracing::debug!(target: log_target::REQUEST, worker = %worker.short(), %error, "failing over");
                    driver.listeners().counters().failovers().increment();
                    sessions.close_idle(worker);
                    progress.lost = Some((worker, error));
                }
                Err(Unserved::Error(error)) if error.may_have_arrived() => return Err(error),
                Err(Unserved::Expired) => sessions.close_idle(worker),
                Err(_) => {}
            }
            progress.sent = None;
        }
    }

    /// Offers the request to one worker. Waiting too long for a turn counts as a decline, so that the request
    /// is not held back from other workers.
    async fn offer(
        &self,
        channel: &ChannelName,
        worker: NodeId,
        progress: &mut AnyStage,
    ) -> Result<Bytes, Unserved> {
        let sessions = self.spec.channel.driver().requester().sessions();
        let turn = sessions.prompt_turn(worker, Lane::Offer).await.ok_or(Unserved::Declined)?;
        progress.connecting = Some(Instant::now());
        let lease = timeout(CONNECT_TIMEOUT, sessions.lease(turn)).await;
        progress.connecting = None;
        let mut lease = lease.map_err(|_| RequestError::no_connection())??;
        progress.sent = Some(worker);
        lease.session().ask(channel, &self.spec.payload, Delivery::Offered).await
    }
}

impl<T: Send + 'static> IntoFuture for RequestAny<T> {
    type Output = Result<Reply<T>, RequestError>;
    type IntoFuture = RequestFuture<Reply<T>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let Outcome { worker, result } = self.outcome().await;
            result.map(|body| Reply { from: worker.expect("a reply comes from a worker"), body })
        })
    }
}

impl<T> fmt::Debug for RequestAny<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RequestAny").field("has_failover", &self.has_failover).finish_non_exhaustive()
    }
}
