//! Hedged requests: members are tried in turn, and the first reply wins.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until, timeout};

use super::{Asked, Asking, Question, Reply};
use crate::types::RequestError;

/// The next member is tried after the timeout divided by this number, so that three unresponsive members
/// cannot use up the timeout (a guess).
const PATIENCE: u32 = 4;

/// A request to any member: set options, then `.await` the first reply and its sender.
///
/// Created by [`Channel::request_any`](crate::Channel::request_any). Dropping the future cancels it.
#[must_use = "a request is sent when it is awaited"]
pub struct RequestAny<T = Bytes> {
    question: Question<T>,
}

impl<T> RequestAny<T> {
    pub(crate) const fn new(question: Question<T>) -> Self {
        Self { question }
    }

    /// Sets the overall timeout; default 10 s.
    pub const fn within(mut self, within: Duration) -> Self {
        self.question.within = within;
        self
    }
}

impl<T: Send + 'static> IntoFuture for RequestAny<T> {
    type Output = Result<Reply<T>, RequestError>;
    type IntoFuture = Asking<Reply<T>>;

    fn into_future(self) -> Self::IntoFuture {
        let within = self.question.within;
        Box::pin(async move {
            timeout(within, first(self.question)).await.unwrap_or(Err(RequestError::TimedOut(within)))
        })
    }
}

async fn first<T: Send + 'static>(question: Question<T>) -> Result<Reply<T>, RequestError> {
    let patience = question.within / PATIENCE;
    let mut others = question.others().await?.into_iter().peekable();
    let mut asked = Asked::new(question);
    let mut why = RequestError::Nobody;
    loop {
        if let Some(member) = others.next() {
            asked.ask(member);
        }
        let due = Instant::now() + patience;
        tokio::select! {
            ended = asked.next() => match ended {
                Some((from, Ok(body))) => return Ok(Reply { from, body }),
                Some((_, Err(error))) => why = std::cmp::max_by_key(why, error, rank),
                None => return Err(why),
            },
            () = sleep_until(due), if others.peek().is_some() => {}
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
