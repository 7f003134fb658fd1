//! The sources that feed a driver: commands from handles, and arrivals, which are new links and the events of
//! open ones.
//!
//! Links are read in the driver's task, and only when it asks. A busy driver therefore exerts backpressure through
//! QUIC's flow control. When commands and arrivals both have a backlog they are served alternately, so that neither can starve the other.

use std::future::poll_fn;
use std::task::{Context, Poll, Waker};

use futures_util::stream::{SelectAll, StreamExt as _};
use tokio::sync::mpsc;

use super::command::Command;
use super::link_reader::LinkEvents;
use super::tasks::Joined;
use crate::net::Arrival;

/// Capacity of the command channel. When the channel is full, callers wait. The value is about the number of
/// commands that the driver handles per wakeup (a guess).
const COMMANDS_MAX: usize = 256;

/// Capacity of the channel that carries admitted links to the driver. When the channel is full, admissions
/// wait.
const ARRIVALS_MAX: usize = 1024;

/// The reason for a wakeup of the driver.
pub(super) enum Wake {
    /// A handle sent a command.
    Command(Command),
    /// The last handle was dropped.
    Abandoned,
    /// A peer was admitted, or a link reported an event.
    Arrival(Arrival),
    /// A handle published directly into the core, which now has outputs.
    Published,
    /// A helper task ended.
    Task(Joined),
    /// A resolver's registration task ended.
    RegistrarDone,
    /// Signature jobs or acknowledgements are queued.
    Jobs,
    /// The earliest deadline of the core or of a driver part has passed.
    Deadline,
}

/// The receiving ends of the command and arrival channels. Dropping it closes both.
pub(super) struct Inbox {
    commands: mpsc::Receiver<Command>,
    arrivals: mpsc::Receiver<Arrival>,
    /// One reader per open link. Ready ones are served round-robin.
    readers: SelectAll<LinkEvents>,
    /// Whether the last handle has been dropped.
    is_abandoned: bool,
    /// Whether the latest `try_recv` tried the arrival channel before the command channel.
    arrivals_first: bool,
}

impl Inbox {
    /// Creates an inbox, and the senders for its commands and arrivals.
    pub(super) fn new() -> (Self, mpsc::Sender<Command>, mpsc::Sender<Arrival>) {
        let (command_sender, commands) = mpsc::channel(COMMANDS_MAX);
        let (arrival_sender, arrivals) = mpsc::channel(ARRIVALS_MAX);
        let readers = SelectAll::new();
        let inbox = Self { commands, arrivals, readers, is_abandoned: false, arrivals_first: false };
        (inbox, command_sender, arrival_sender)
    }

    pub(super) fn add_reader(&mut self, reader: LinkEvents) {
        self.readers.push(reader);
    }

    /// Returns two futures, for the next command and the next arrival, to be polled as separate `select!`
    /// branches. Both are cancel safe.
    ///
    /// After the last handle is dropped, the command future yields [`Wake::Abandoned`] once, and `None` from
    /// then on.
    pub(super) fn recv(
        &mut self,
    ) -> (impl Future<Output = Option<Wake>>, impl Future<Output = Option<Arrival>>) {
        let Self { commands, arrivals, readers, is_abandoned, .. } = self;
        let command = async move {
            if *is_abandoned {
                return None;
            }
            let command = commands.recv().await;
            *is_abandoned = command.is_none();
            Some(command.map_or(Wake::Abandoned, Wake::Command))
        };
        let arrival = poll_fn(move |context| match arrivals.poll_recv(context) {
            Poll::Ready(Some(opened)) => Poll::Ready(Some(opened)),
            _ => poll_readers(readers, context).map(Some),
        });
        (command, arrival)
    }

    /// Returns a queued command or arrival without waiting. Successive calls alternate which channel is tried
    /// first.
    pub(super) fn try_recv(&mut self) -> Option<Wake> {
        self.arrivals_first = !self.arrivals_first;
        let mut command = || self.commands.try_recv().ok().map(Wake::Command);
        // `recv` registers the task's waker again before the driver sleeps.
        let mut event = || match poll_readers(&mut self.readers, &mut Context::from_waker(Waker::noop())) {
            Poll::Ready(event) => Some(event),
            Poll::Pending => None,
        };
        let mut arrival = || self.arrivals.try_recv().ok().or_else(&mut event).map(Wake::Arrival);
        if self.arrivals_first { arrival().or_else(command) } else { command().or_else(arrival) }
    }

    /// Drops the readers, which closes every link that is not finishing gracefully.
    pub(super) fn stop_reading(&mut self) {
        self.readers = SelectAll::new();
    }

    /// Closes the arrival channel and drops its contents. A link that waits there would hold the node's port.
    pub(super) fn discard_arrivals(&mut self) {
        self.arrivals = mpsc::channel(1).1;
    }

    /// Returns whether the last handle has been dropped and all its commands were received.
    pub(super) const fn is_abandoned(&self) -> bool {
        self.is_abandoned
    }
}

/// Polls for the next event of any link. Stays pending while there is no link: only the driver adds one.
fn poll_readers(readers: &mut SelectAll<LinkEvents>, context: &mut Context<'_>) -> Poll<Arrival> {
    match readers.poll_next_unpin(context) {
        Poll::Ready(Some(event)) => Poll::Ready(event),
        Poll::Ready(None) | Poll::Pending => Poll::Pending,
    }
}

#[cfg(test)]
mod tests {
    use peerchannel_mesh::LinkId;

    use super::*;
    use crate::net::LinkEvent;

    /// Queues commands and arrivals, and checks the order in which the inbox returns them. In `expected`, `c`
    /// is a command and `a` an arrival.
    fn check(commands: usize, arrivals: usize, expected: &str) {
        let (mut inbox, command_sender, arrival_sender) = Inbox::new();
        for _ in 0..commands {
            command_sender.try_send(Command::Refresh).unwrap();
        }
        for _ in 0..arrivals {
            let arrival = Arrival::Link { link: LinkId(1), event: LinkEvent::LaneFinished };
            arrival_sender.try_send(arrival).unwrap();
        }
        let letter = |wake| if matches!(wake, Wake::Command(_)) { 'c' } else { 'a' };
        assert_eq!(std::iter::from_fn(|| inbox.try_recv()).map(letter).collect::<String>(), expected);
    }

    #[test]
    fn inbox_alternates_between_commands_and_network_events() {
        check(0, 0, "");
        check(2, 2, "acac");
        check(4, 1, "acccc");
        check(1, 4, "acaaa");
    }

    #[test]
    fn discarding_drops_queued_arrivals_and_refuses_later_ones() {
        let (mut inbox, commands, arrivals) = Inbox::new();
        let arrival = || Arrival::Link { link: LinkId(1), event: LinkEvent::LaneFinished };
        arrivals.try_send(arrival()).unwrap();
        inbox.discard_arrivals();
        assert!(inbox.try_recv().is_none());
        assert!(arrivals.try_send(arrival()).is_err());
        assert!(!commands.is_closed(), "a leave waits for this channel to close");
    }

    #[tokio::test]
    async fn inbox_drains_its_commands_before_reporting_that_all_handles_were_dropped() {
        let (mut inbox, commands, _arrivals) = Inbox::new();
        commands.try_send(Command::Refresh).unwrap();
        drop(commands);
        assert!(matches!(inbox.recv().0.await, Some(Wake::Command(Command::Refresh))));
        assert!(!inbox.is_abandoned());
        assert!(matches!(inbox.recv().0.await, Some(Wake::Abandoned)));
        assert!(inbox.is_abandoned());
        assert!(inbox.recv().0.await.is_none());
    }
}
