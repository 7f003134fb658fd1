//! Public methods of `Node` for selecting the subscribed channels, fetching history and handling slow
//! consumers.

use std::time::Duration;

use peerchannel_wire::{ChannelName, ChannelPattern, Sequence, StreamId, StreamRange};

use crate::broadcast::{Interest, broadcast_env};
use crate::context::Moment;
use crate::history::{History, history_env};
use crate::node::Node;
use crate::output::PastItem;
use crate::time::Time;

impl Node {
    /// Reports that a slow application has consumed `stream` only up to the sequence number `through`. Pass
    /// `None` once the application has caught up.
    ///
    /// The stream's publisher then slows down to the application's pace. It does so only while the
    /// application consumes at least `min_rate` bytes per second.
    pub fn set_consumed(&mut self, now: Time, stream: &StreamId, through: Option<Sequence>) {
        self.publish.note_consumed(&self.broadcast, &self.store, stream, through);
        self.broadcast.set_consumed(stream, through);
        self.dispatch(now);
    }

    /// Reads already delivered messages back from retention, starting at the beginning of `range`.
    ///
    /// Returns at most one batch. If the first message is no longer retained, returns a gap that extends to
    /// the next retained batch. The result is empty if the first message is one of this node's own and has
    /// not been signed yet.
    #[must_use]
    pub fn replay(&self, range: &StreamRange) -> Vec<PastItem> {
        self.broadcast.streams().replay(&self.cx, &self.store, range)
    }

    /// Sets the channels that the application subscribes to. The default is all channels.
    ///
    /// Neighbors stop sending the messages of other channels, unless this node has to forward them to another
    /// node. Any such messages that do arrive are still delivered.
    ///
    /// Delivery in a newly added channel starts with the next messages, and may include those of the last
    /// second.
    pub fn set_interest(&mut self, now: Time, interest: Interest) {
        self.set_interest_matching(now, interest, Vec::new());
    }

    /// Like [`set_interest`](Self::set_interest), and also subscribes to the channels that match any of
    /// `patterns`.
    pub fn set_interest_matching(&mut self, now: Time, interest: Interest, patterns: Vec<ChannelPattern>) {
        self.set_interest_since(now, interest, patterns, Duration::ZERO);
    }

    /// Like [`set_interest_matching`](Self::set_interest_matching), for subscriptions that the application made up to
    /// `age` ago. A [selective](crate::Config::selective) node fetches what was published since then.
    pub fn set_interest_since(
        &mut self,
        now: Time,
        interest: Interest,
        patterns: Vec<ChannelPattern>,
        age: Duration,
    ) {
        let since = Moment::at(now).minus(age);
        self.broadcast.set_interest(&mut broadcast_env!(self), now, interest, patterns, since);
        self.dispatch(now);
        self.check_invariants();
    }

    /// Fetches a channel's history for a new subscription, and returns a token that identifies the resulting
    /// [`Output::History`](crate::Output::History). That output holds the messages up to the start of the
    /// fetch. Later messages are delivered live, possibly before the history.
    ///
    /// The fetch starts immediately, or once the first neighbor has sent the baseline. It usually takes a few
    /// round trips, and times out after `repair_limit`. While data keeps arriving at `min_rate`, the timeout
    /// is extended by up to 270 s.
    ///
    /// If the history exceeds `bytes_max` bytes, the oldest messages are omitted. Each message counts as its
    /// size plus 256 bytes. A request for the messages after a cursor, or for the latest values, reports the
    /// omitted messages as a gap.
    pub fn history(&mut self, now: Time, channel: &ChannelName, wanted: History, bytes_max: usize) -> u64 {
        self.become_listed(now);
        let token = self.history.request(&mut history_env!(self), now, channel, wanted, bytes_max);
        self.dispatch(now);
        token
    }

    /// Cancels a history request. It produces no further output.
    pub fn cancel_history(&mut self, token: u64) {
        self.history.cancel(&mut history_env!(self), token);
    }
}
