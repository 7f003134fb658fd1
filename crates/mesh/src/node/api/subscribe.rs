//! The public methods for interest, history and slow consumers.

use peerchannel_wire::{ChannelName, ChannelPattern, Sequence, StreamId, StreamRange};

use crate::broadcast::{Interest, broadcast_env};
use crate::history::{History, history_env};
use crate::node::Node;
use crate::output::PastItem;
use crate::time::Time;

impl Node {
    /// Reports how far a slow application has consumed a stream. Pass `None` once it has caught up. The
    /// stream's publisher slows down to match, as long as the application consumes at least `min_rate`.
    pub fn set_consumed(&mut self, now: Time, stream: &StreamId, through: Option<Sequence>) {
        self.broadcast.set_consumed(stream, through);
        self.dispatch(now);
    }

    /// Reads the start of a range of delivered messages back from retention. Returns at most one batch, or a
    /// gap up to the next retained batch. The result is empty while a local message is still unsigned.
    #[must_use]
    pub fn replay(&self, range: &StreamRange) -> Vec<PastItem> {
        self.broadcast.streams().replay(&self.cx, &self.store, range)
    }

    /// Sets the channels that the application subscribes to. The default is all channels.
    ///
    /// Messages of other channels are still delivered if they arrive, but neighbors stop sending them unless
    /// another node depends on this one for them. A newly added channel starts with the next messages, and
    /// may include those of the last second.
    pub fn set_interest(&mut self, now: Time, interest: Interest) {
        self.set_interest_matching(now, interest, Vec::new());
    }

    /// Like [`set_interest`](Self::set_interest), and also subscribes to the channels that match any of
    /// `patterns`.
    pub fn set_interest_matching(&mut self, now: Time, interest: Interest, patterns: Vec<ChannelPattern>) {
        self.broadcast.set_interest(&mut broadcast_env!(self), now, interest, patterns);
        self.dispatch(now);
        self.check_invariants();
    }

    /// Fetches a channel's history for a new subscription, and returns the token of the resulting
    /// [`Output::History`](crate::Output::History). The result holds the messages up to the start of the
    /// fetch. Later messages are delivered live, possibly before the result.
    ///
    /// The fetch starts immediately, or once the first neighbor has sent the baseline. It usually takes a few
    /// round trips and at most `repair_limit`, plus up to 270 s while data arrives at `min_rate`.
    ///
    /// Above `bytes_max`, the oldest messages are omitted. Cursor and latest-value requests report them as a
    /// gap. Each message counts as its size plus 256 bytes.
    pub fn history(&mut self, now: Time, channel: &ChannelName, wanted: History, bytes_max: usize) -> u64 {
        let token = self.history.request(&mut history_env!(self), now, channel, wanted, bytes_max);
        self.dispatch(now);
        token
    }

    /// Cancels a history request. It produces no further output.
    pub fn cancel_history(&mut self, token: u64) {
        self.history.cancel(&mut history_env!(self), token);
    }
}
