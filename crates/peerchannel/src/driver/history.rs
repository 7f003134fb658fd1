//! Subscriptions that begin with history: they wait here until the core has gathered it.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use peerchannel_mesh::{History, IncompleteReason, Past, PastItem, Reader};
use peerchannel_wire::ChannelName;
use tokio::sync::oneshot;

use super::Driver;
use super::command::Begun;
use crate::dispatch::Beginning;
use crate::types::{Gap, Incoming, Incomplete, Message};

/// Those that wait, by the core's numbers. The application makes them more, nobody else.
#[derive(Debug, Default)]
pub(super) struct Beginnings(HashMap<u64, Waiting>);

#[derive(Debug)]
struct Waiting {
    channel: ChannelName,
    beginning: Beginning<Incoming>,
    start: Arc<OnceLock<Reader>>,
    reports: Vec<Incoming>,
}

impl Beginnings {
    /// The history with this number will begin with a report that it is incomplete.
    pub(super) fn incomplete(&mut self, token: u64, reason: IncompleteReason) {
        if let Some(waiting) = self.0.get_mut(&token) {
            waiting.reports.push(report(&waiting.channel, reason));
        }
    }
}

fn report(channel: &ChannelName, reason: IncompleteReason) -> Incoming {
    Incoming::Incomplete(Incomplete::new(Some(channel.clone()), reason))
}

impl Driver {
    /// The subscription hears what is delivered from here on, and the core gathers what was
    /// before: in one step, so that nothing is between the two.
    pub(super) fn begin_history(
        &mut self,
        channel: &ChannelName,
        largest: usize,
        lossless: bool,
        history: History,
        reply: oneshot::Sender<Begun>,
    ) {
        let (beginning, receiver) = self.registry.messages_after(channel, largest);
        if lossless {
            self.registry.make_lossless(&receiver);
        }
        if history != History::Last(0) {
            beginning.set_fallback(report(channel, IncompleteReason::HistoryUnanswered));
        }
        let start = Arc::default();
        let most = self.registry.history_bytes();
        let token = self.core.with(|core, now| core.history(now, channel, history, most));
        self.beginnings.0.insert(
            token,
            Waiting { channel: channel.clone(), beginning, start: Arc::clone(&start), reports: Vec::new() },
        );
        // A caller that no longer waits does not want it: its end of the queue is gone then.
        let _ = reply.send(Begun { receiver, start });
    }

    pub(super) fn tell_history(&mut self, token: u64, past: Past) {
        let Some(Waiting { beginning, start, reports, .. }) = self.beginnings.0.remove(&token) else {
            return;
        };
        let items: Vec<Incoming> = past
            .items
            .into_iter()
            .map(|item| match item {
                PastItem::Message(delivery) => {
                    let name = self.name_of(delivery.stream.origin);
                    Incoming::Message(Message { history: true, ..Message::new(delivery, name) })
                }
                PastItem::Gap { stream, first, last, reason, hearsay } => {
                    let name = self.name_of(stream.origin);
                    Incoming::Gap(Gap {
                        history: true,
                        hearsay,
                        ..Gap::new(stream, name, first, last, reason)
                    })
                }
            })
            .collect();
        // Before the first item is there to be read.
        let _ = start.set(Reader::new(past.read));
        beginning.begin_with(reports.into_iter().chain(items));
    }
}
