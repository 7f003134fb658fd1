//! Hedged requests: members are tried in turn, and the first reply wins.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until, timeout};

use super::{InFlight, Reply, RequestFuture, RequestSpec};
use crate::types::RequestError;

/// Divisor for the hedging delay: a request waits for its timeout divided by this number before it tries the
/// next member. With this value, three unresponsive members do not use up the whole timeout (a guess).
const HEDGE_DIVISOR: u32 = 4;

/// A request to any member: set options, then `.await` the first reply and its sender.
///
/// Created by [`Channel::request_any`](crate::Channel::request_any). Dropping the future cancels it.
#[must_use = "a request is sent when it is awaited"]
pub struct RequestAny<T = Bytes> {
    spec: RequestSpec<T>,
}

impl<T> RequestAny<T> {
    pub(crate) const fn new(spec: RequestSpec<T>) -> Self {
        Self { spec }
    }

    /// Sets the overall timeout; default 10 s.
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
}

impl<T: Send + 'static> IntoFuture for RequestAny<T> {
    type Output = Result<Reply<T>, RequestError>;
    type IntoFuture = RequestFuture<Reply<T>>;

    fn into_future(self) -> Self::IntoFuture {
        let within = self.spec.within;
        Box::pin(async move {
            timeout(within, first(self.spec)).await.unwrap_or(Err(RequestError::TimedOut(within)))
        })
    }
}

async fn first<T: Send + 'static>(spec: RequestSpec<T>) -> Result<Reply<T>, RequestError> {
    let hedge_delay = spec.within / HEDGE_DIVISOR;
    let mut candidates = spec.candidates().await?.into_iter().peekable();
    let mut in_flight = InFlight::new(spec);
    let mut best_error = RequestError::Nobody;
    loop {
        if let Some(member) = candidates.next() {
            in_flight.send(member);
        }
        let due = Instant::now() + hedge_delay;
        tokio::select! {
            outcome = in_flight.next() => match outcome {
                Some((from, Ok(body))) => return Ok(Reply { from, body }),
                Some((_, Err(error))) => best_error = std::cmp::max_by_key(best_error, error, rank),
                None => return Err(best_error),
            },
            () = sleep_until(due), if candidates.peek().is_some() => {}
        }
    }
}

/// Ranks an error by how informative it is: the further the request got, the higher the rank.
const fn rank(error: &RequestError) -> u8 {
    match error {
        RequestError::Nobody | RequestError::NoQuorum { .. } => 0,
        RequestError::Absent(_) | RequestError::Unsupported => 1,
        RequestError::NotTaken => 2,
        // Unlike in the cases above, this member may well handle such requests.
        RequestError::Unreachable(_) => 3,
        RequestError::Busy => 4,
        RequestError::Gone(_) | RequestError::TimedOut(_) => 5,
        RequestError::Unanswered => 6,
        RequestError::Failed(_) | RequestError::Invalid(_) => 7,
        // Local errors, which are the same for every member.
        RequestError::Name(_) | RequestError::TooLarge { .. } | RequestError::Left(_) => 8,
    }
}

impl<T> fmt::Debug for RequestAny<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RequestAny").finish_non_exhaustive()
    }
}
