//! [`RequestAll`], a request that goes to all members and may wait for a quorum of replies.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_runtime::time::sleep;
use peerchannel_wire::{MemberStatus, NodeId};
use rand::seq::SliceRandom as _;
use tokio::task::JoinSet;

use super::one::Request;
use super::{Reply, RequestFuture, RequestSpec};
use crate::driver::DriverHandle;
use crate::types::{Left, MemberInfo, RequestError, log_target};

/// Maximum number of members queried concurrently: each may need its own connection (a guess).
const CONCURRENCY_MAX: usize = 32;

/// A request to all members: set options, then `.await` their [`Replies`].
///
/// Created by [`Channel::request_all`](crate::Channel::request_all). Dropping the future cancels it.
#[must_use = "a request is sent when it is awaited"]
pub struct RequestAll<T = Bytes> {
    spec: RequestSpec<T>,
    quorum: Option<usize>,
}

/// The outcome of a request to all members. Each member is in one of the two lists, unless the quorum was
/// reached before it answered.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Replies<T = Bytes> {
    /// The replies, fastest first.
    pub replies: Vec<Reply<T>>,
    /// The members that did not reply, each with the cause.
    pub failures: Vec<(NodeId, RequestError)>,
}

impl<T> RequestAll<T> {
    pub(crate) const fn new(spec: RequestSpec<T>) -> Self {
        Self { spec, quorum: None }
    }

    /// Sets the overall timeout; default 10 s.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// # use std::time::Duration;
    /// let _never_read = bob.channel("clock").requests();
    /// let request = ann.channel("clock").request_all("what time is it?");
    /// let outcome = request.within(Duration::from_millis(50)).await?;
    /// assert!(outcome.replies.is_empty());
    /// # Ok(()) }
    /// ```
    pub const fn within(mut self, within: Duration) -> Self {
        self.spec.within = within;
        self
    }

    /// Sets the number of replies to wait for. Once `quorum` replies have arrived, the request returns and
    /// cancels the outstanding requests. It fails with [`RequestError::NoQuorum`] as soon as the quorum can
    /// no longer be reached. Default: no quorum, so it waits for all members and does not fail if some do not
    /// answer.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob, responder)]
    /// use peerchannel::error::RequestError;
    ///
    /// // Bob is the only other member.
    /// let clock = ann.channel("clock");
    /// assert_eq!(clock.request_all("time?").quorum(1).await?.replies.len(), 1);
    /// assert!(matches!(clock.request_all("time?").quorum(2).await, Err(RequestError::NoQuorum { .. })));
    /// # Ok(()) }
    /// ```
    pub const fn quorum(mut self, quorum: usize) -> Self {
        self.quorum = Some(quorum);
        self
    }

    /// First waits until a neighbor has sent its member list, which a node lacks right after joining. The wait counts
    /// toward the timeout, and then fails with [`RequestError::Nobody`]. Default: no such wait, so the request goes to
    /// the members that are known at once, which may be none.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob, responder)]
    /// let outcome = ann.channel("clock").request_all("time?").wait_members().await?;
    /// assert_eq!(outcome.replies.len(), 1);
    /// # Ok(()) }
    /// ```
    pub const fn wait_members(mut self) -> Self {
        self.spec.waits_for_members = true;
        self
    }
}

impl<T: Send + 'static> IntoFuture for RequestAll<T> {
    type Output = Result<Replies<T>, RequestError>;
    type IntoFuture = RequestFuture<Replies<T>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(gather(self.spec, self.quorum))
    }
}

async fn gather<T: Send + 'static>(
    mut spec: RequestSpec<T>,
    quorum: Option<usize>,
) -> Result<Replies<T>, RequestError> {
    spec.wait_members().await?;
    let within = spec.within;
    // Unlike adding to an `Instant`, `sleep` cannot overflow.
    let mut deadline = std::pin::pin!(sleep(spec.remaining()));
    let mut candidates = candidates(spec.channel.driver()).await?;
    let mut gathered = Replies { replies: Vec::new(), failures: Vec::new() };
    let mut in_flight = InFlight { spec, tasks: JoinSet::new() };
    let mut waiting = Vec::new();
    loop {
        let replied = gathered.replies.len();
        if quorum.is_some_and(|quorum| replied >= quorum) {
            return Ok(gathered);
        }
        if let Some(quorum) = quorum
            && replied + waiting.len() + candidates.len() < quorum
        {
            return Err(RequestError::NoQuorum { replied, quorum });
        }
        while in_flight.tasks.len() < CONCURRENCY_MAX
            && let Some(member) = candidates.pop()
        {
            waiting.push(member);
            in_flight.send(member);
        }
        let next = tokio::select! {
            biased;
            next = in_flight.next() => Ok(next),
            () = &mut deadline => Err(()),
        };
        match next {
            Ok(Some((from, outcome))) => {
                waiting.retain(|member| *member != from);
                match outcome {
                    Ok(body) => gathered.replies.push(Reply { from, body }),
                    Err(error) => gathered.failures.push((from, error)),
                }
            }
            Ok(None) => return Ok(gathered),
            Err(()) => {
                if let Some(quorum) = quorum {
                    return Err(RequestError::NoQuorum { replied, quorum });
                }
                let late = waiting.into_iter().chain(candidates);
                gathered.failures.extend(late.map(|member| (member, RequestError::TimedOut(within))));
                return Ok(gathered);
            }
        }
    }
}

/// Returns the other known members that are alive and not suspended, in random order.
async fn candidates(driver: &DriverHandle) -> Result<Vec<NodeId>, Left> {
    let members = driver.host().list_members().await?;
    let is_active =
        |member: &&MemberInfo| member.status == MemberStatus::Alive && !member.suspended && !member.own;
    let mut candidates: Vec<NodeId> = members.iter().filter(is_active).map(|member| member.node).collect();
    candidates.shuffle(&mut rand::rng());
    Ok(candidates)
}

/// Concurrent requests to several members. Dropping it cancels them.
struct InFlight<T> {
    spec: RequestSpec<T>,
    tasks: JoinSet<(NodeId, Result<T, RequestError>)>,
}

impl<T: Send + 'static> InFlight<T> {
    fn send(&mut self, member: NodeId) {
        let request = Request::new(member, self.spec.clone()).no_wait();
        self.tasks.spawn(async move { (member, request.send().await) });
    }

    /// Waits for the next request to finish; `None` if none is in flight. Cancel safe.
    async fn next(&mut self) -> Option<(NodeId, Result<T, RequestError>)> {
        loop {
            match self.tasks.join_next().await? {
                Ok(outcome) => return Some(outcome),
                // The decoder does not panic, so the task was cancelled by a runtime shutdown.
                Err(error) => tracing::debug!(
                    target: log_target::REQUEST, %error, "a request ended without a result"
                ),
            }
        }
    }
}

impl<T> fmt::Debug for RequestAll<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RequestAll").field("quorum", &self.quorum).finish_non_exhaustive()
    }
}
