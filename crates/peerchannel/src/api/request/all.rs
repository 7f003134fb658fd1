//! A request to every member, and what became of it at each.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_wire::NodeId;
use tokio::time::sleep;

use super::{Asked, Asking, Question, Reply};
use crate::types::RequestError;

/// Members asked at a time: each may need a connection of its own (a guess).
const AT_ONCE: usize = 32;

/// A request to all members: options, then `.await`, which returns their [`Replies`].
///
/// Made by [`Channel::request_all`](crate::Channel::request_all). Dropping the future cancels it.
#[must_use = "a request is sent when it is awaited"]
pub struct RequestAll<T = Bytes> {
    question: Question<T>,
    quorum: Option<usize>,
}

/// What became of a request to all members: each of them is in one of the two lists, unless a quorum
/// was there before it answered.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Replies<T = Bytes> {
    /// Who answered, the fastest first.
    pub replies: Vec<Reply<T>>,
    /// Who did not, and why.
    pub failures: Vec<(NodeId, RequestError)>,
}

impl<T> RequestAll<T> {
    pub(crate) const fn new(question: Question<T>) -> Self {
        Self { question, quorum: None }
    }

    /// How long it may take in all; default 10 s.
    pub const fn within(mut self, within: Duration) -> Self {
        self.question.within = within;
        self
    }

    /// How many replies are enough: it then returns at once and cancels the others, and fails with
    /// [`RequestError::NoQuorum`] as soon as they are not to be had any more. Without a quorum it
    /// waits for everybody and does not fail because some do not answer.
    pub const fn quorum(mut self, quorum: usize) -> Self {
        self.quorum = Some(quorum);
        self
    }
}

impl<T: Send + 'static> IntoFuture for RequestAll<T> {
    type Output = Result<Replies<T>, RequestError>;
    type IntoFuture = Asking<Replies<T>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(gather(self.question, self.quorum))
    }
}

async fn gather<T: Send + 'static>(
    question: Question<T>,
    quorum: Option<usize>,
) -> Result<Replies<T>, RequestError> {
    let within = question.within;
    // Unlike an instant it bears any duration.
    let mut over = std::pin::pin!(sleep(within));
    let mut others = question.others().await?;
    let mut gathered = Replies { replies: Vec::new(), failures: Vec::new() };
    let mut asked = Asked::new(question);
    let mut waiting = Vec::new();
    loop {
        let replied = gathered.replies.len();
        if quorum.is_some_and(|quorum| replied >= quorum) {
            return Ok(gathered);
        }
        if let Some(quorum) = quorum
            && replied + waiting.len() + others.len() < quorum
        {
            return Err(RequestError::NoQuorum { replied, quorum });
        }
        while asked.len() < AT_ONCE
            && let Some(member) = others.pop()
        {
            waiting.push(member);
            asked.ask(member);
        }
        let next = tokio::select! {
            biased;
            next = asked.next() => Ok(next),
            () = &mut over => Err(()),
        };
        match next {
            Ok(Some((from, ended))) => {
                waiting.retain(|member| *member != from);
                match ended {
                    Ok(body) => gathered.replies.push(Reply { from, body }),
                    Err(error) => gathered.failures.push((from, error)),
                }
            }
            Ok(None) => return Ok(gathered),
            Err(()) => {
                if let Some(quorum) = quorum {
                    return Err(RequestError::NoQuorum { replied, quorum });
                }
                let late = waiting.into_iter().chain(others);
                gathered.failures.extend(late.map(|member| (member, RequestError::TimedOut(within))));
                return Ok(gathered);
            }
        }
    }
}

impl<T> fmt::Debug for RequestAll<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RequestAll").field("quorum", &self.quorum).finish_non_exhaustive()
    }
}
