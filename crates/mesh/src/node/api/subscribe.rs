//! The public methods for interest, history and slow consumers.

use peerchannel_wire::{ChannelName, ChannelPattern, Sequence, StreamId, StreamRange};

use crate::broadcast::{Interest, broadcast_env};
use crate::history::{History, history_env};
use crate::node::Node;
use crate::output::PastItem;
use crate::time::Time;

impl Node {
    /// Sets the last message of a stream that the application has taken; `None` once it has caught up.
    /// The publisher waits for that position as long as it advances at `min_rate`.
    pub fn set_consumed(&mut self, now: Time, stream: &StreamId, through: Option<Sequence>) {
        self.broadcast.set_consumed(stream, through);
        self.dispatch(now);
    }

    /// The start of a range of already delivered messages, read back from retention: at most one
    /// batch, or a gap up to the next retained one. Empty while an own message is not signed yet.
    #[must_use]
    pub fn replay(&self, range: &StreamRange) -> Vec<PastItem> {
        self.broadcast.streams().replay(&self.cx, &self.store, range)
    }

    /// Tells the channels whose messages the application takes; before, it is everything.
    ///
    /// Those of others are delivered all the same if they come. They need not: where nobody else
    /// depends on this node for them, its neighbors keep them. A channel that is added begins with
    /// what comes from now on, and perhaps with messages of the last second.
    pub fn set_interest(&mut self, now: Time, interest: Interest) {
        self.set_interest_matching(now, interest, Vec::new());
    }

    /// Like [`set_interest`](Self::set_interest), and the application also takes the channels that match
    /// one of the patterns.
    pub fn set_interest_matching(&mut self, now: Time, interest: Interest, patterns: Vec<ChannelPattern>) {
        self.broadcast.set_interest(&mut broadcast_env!(self), now, interest, patterns);
        self.dispatch(now);
        self.check_invariants();
    }

    /// Gathers what a subscription to a channel begins with. [`Output::History`](crate::Output::History)
    /// brings it, under the number that this returns: the messages up to the moment at which it began,
    /// while those after it are delivered as ever, perhaps before it.
    ///
    /// It begins at once, or when the first neighbor has told where the streams stand; and takes
    /// a few round trips as a rule, `repair_limit` at most, and up to 270 s more while it comes at
    /// `min_rate`.
    ///
    /// `bytes_max`: of more, the oldest messages are left out; after a cursor and of the latest values, a
    /// gap tells of them. Each message counts 256 bytes beyond its own.
    pub fn history(&mut self, now: Time, channel: &ChannelName, wanted: History, bytes_max: usize) -> u64 {
        let token = self.history.request(&mut history_env!(self), now, channel, wanted, bytes_max);
        self.dispatch(now);
        token
    }

    /// Stops gathering a history. Nothing more is told of it.
    pub fn cancel_history(&mut self, token: u64) {
        self.history.cancel(&mut history_env!(self), token);
    }
}
