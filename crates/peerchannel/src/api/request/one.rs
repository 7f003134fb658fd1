//! [`Request`], a request to one member. It is repeated only if the member's application has not seen it.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::DirectError as Absence;
use peerchannel_runtime::time::sleep;
use peerchannel_wire::{ChannelName, NodeId};

use super::{RequestFuture, RequestSpec};
use crate::net::exchange::{Lane, Unserved};
use crate::net::request_queue::Delivery;
use crate::types::RequestError;

/// Delay before the first retry. It doubles up to `RETRY_DELAY_MAX` (a guess).
const RETRY_DELAY_MIN: Duration = Duration::from_millis(25);

/// Maximum delay between retries (a guess).
const RETRY_DELAY_MAX: Duration = Duration::from_millis(500);

/// A request to one member: set options, then `.await` the reply.
///
/// Created by [`Channel::request`](crate::Channel::request). Dropping the future cancels the request and
/// notifies the responder.
#[must_use = "a request is sent when it is awaited"]
pub struct Request<T = Bytes> {
    member: NodeId,
    spec: RequestSpec<T>,
    is_waiting: bool,
}

/// How far a request has got, which decides its error when the timeout expires.
#[derive(Default)]
struct OneStage {
    /// Whether the request was sent and the member has not responded yet.
    is_sent: bool,
    /// Why the latest attempt did not reach the application.
    refusal: Option<RequestError>,
}

impl<T> Request<T> {
    pub(crate) const fn new(member: NodeId, spec: RequestSpec<T>) -> Self {
        Self { member, spec, is_waiting: true }
    }

    /// Sets the overall timeout, which includes the wait for the member to listen; default 10 s.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// # use std::time::Duration;
    /// let _never_read = bob.channel("clock").requests();
    /// let request = ann.channel("clock").request(bob.node_id(), "what time is it?");
    /// assert!(request.within(Duration::from_millis(50)).await.is_err());
    /// # Ok(()) }
    /// ```
    pub const fn within(mut self, within: Duration) -> Self {
        self.spec.within = within;
        self
    }

    /// Fails at once if the member is absent, unreachable or overloaded, or does not listen on the channel.
    /// By default, the request waits for that to change until its timeout.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// use peerchannel::error::RequestError;
    ///
    /// let request = ann.channel("clock").request(bob.node_id(), "what time is it?");
    /// assert_eq!(request.no_wait().await, Err(RequestError::NotTaken));
    /// # Ok(()) }
    /// ```
    pub const fn no_wait(mut self) -> Self {
        self.is_waiting = false;
        self
    }

    /// First waits for the member list; see [`RequestAll::wait_members`](super::RequestAll::wait_members).
    /// Default: no such wait.
    pub const fn wait_members(mut self) -> Self {
        self.spec.waits_for_members = true;
        self
    }

    pub(super) async fn send(mut self) -> Result<T, RequestError> {
        self.spec.wait_members().await?;
        let channel = self.spec.check()?;
        let mut progress = OneStage::default();
        let interruption = match self.spec.until_timeout(self.retry(channel, &mut progress)).await {
            Ok(result) => return self.spec.decode(result?),
            Err(interruption) if progress.is_sent => return Err(interruption.after_sending()),
            Err(interruption) => interruption,
        };
        let is_queued = self.spec.channel.driver().requester().sessions().is_saturated(self.member);
        let cause = if is_queued { Some(RequestError::Busy) } else { progress.refusal };
        Err(interruption.before_sending(cause.unwrap_or_else(RequestError::no_connection)))
    }

    async fn retry(&self, channel: &ChannelName, progress: &mut OneStage) -> Result<Bytes, RequestError> {
        let mut delay = RETRY_DELAY_MIN;
        let mut has_expired = false;
        loop {
            let result = self.attempt(channel, progress).await;
            progress.is_sent = false;
            match result {
                Ok(reply) => return Ok(reply),
                Err(Unserved::Error(error)) if self.is_waiting && is_transient(&error) => {
                    progress.refusal = Some(error);
                }
                Err(Unserved::Error(error)) => return Err(error),
                Err(Unserved::Expired | Unserved::Declined) => {
                    self.spec.channel.driver().requester().sessions().close_idle(self.member);
                    // Sessions expire routinely, so the first expiry costs no delay.
                    if !std::mem::replace(&mut has_expired, true) {
                        continue;
                    }
                }
            }
            sleep(delay).await;
            delay = RETRY_DELAY_MAX.min(delay * 2);
        }
    }

    async fn attempt(&self, channel: &ChannelName, progress: &mut OneStage) -> Result<Bytes, Unserved> {
        let sessions = self.spec.channel.driver().requester().sessions();
        let mut lease = sessions.lease(sessions.turn(self.member, Lane::Directed).await).await?;
        if progress.refusal.is_some() {
            // Do not upload the payload again before the member listens.
            match lease.session().probe(channel).await {
                Err(Unserved::Error(RequestError::Gone(why))) => Err(RequestError::Unreachable(why).into()),
                result => result,
            }?;
        }
        progress.is_sent = true;
        lease.session().ask(channel, &self.spec.payload, Delivery::Queued).await
    }
}

/// Returns whether the request has not reached the application, and a later attempt might.
const fn is_transient(error: &RequestError) -> bool {
    match error {
        RequestError::NotTaken | RequestError::Busy | RequestError::Unreachable(_) => true,
        RequestError::Absent(why) => !matches!(why, Absence::Banned | Absence::Suspended | Absence::Leaving),
        _ => false,
    }
}

impl<T: Send + 'static> IntoFuture for Request<T> {
    type Output = Result<T, RequestError>;
    type IntoFuture = RequestFuture<T>;

    fn into_future(self) -> RequestFuture<T> {
        Box::pin(self.send())
    }
}

impl<T> fmt::Debug for Request<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Request").field("member", &self.member.short()).finish_non_exhaustive()
    }
}
