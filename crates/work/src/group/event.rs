//! [`ConsumerEvent`], what a worker passes to the application.

use std::fmt;

use peerchannel::Incoming;
use peerchannel::channel::{ChannelName, Printable};

use super::Job;

/// An item of a [`Consumer`](super::Consumer). Only the worker that is the group's dispatcher gets those other than jobs.
#[derive(Debug)]
#[non_exhaustive]
pub enum ConsumerEvent {
    /// A message to process.
    Job(Box<Job>),
    /// A message has used up its attempts, and was moved to the dead-letter channel.
    #[non_exhaustive]
    DeadLetter {
        /// The name of the channel in which the message was published.
        channel: String,
        /// The message's sequence number there.
        sequence: u64,
        /// The number of attempts.
        attempts: u32,
        /// Why the last attempt failed.
        reason: String,
        /// The dead-letter channel.
        to: ChannelName,
    },
    /// The group cannot get some messages: an [`Incoming::Gap`] or an [`Incoming::Incomplete`].
    Loss(Box<Incoming>),
    /// The group cannot load or save something at the moment, and keeps trying. The text names the cause.
    Warning(String),
}

/// A line for people, with control characters escaped.
impl fmt::Display for ConsumerEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Job(job) => write!(f, "{}", Printable(&job.text())),
            Self::DeadLetter { channel, sequence, attempts, reason, to } => {
                let (channel, reason) = (Printable(channel), Printable(reason));
                write!(f, "moved message {sequence} of {channel} to {to} after attempt {attempts}: {reason}")
            }
            Self::Loss(loss) => write!(f, "{loss}"),
            Self::Warning(text) => write!(f, "{}", Printable(text)),
        }
    }
}
