//! The test oracle for live delivery, which checks the delivery guarantee against what the public API
//! reported.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use peerchannel::{Epoch, Incoming, Mesh, NodeId, Published, Sequence};
use tokio::time::Instant;

pub(crate) const CHANNEL: &str = "c";

#[derive(Debug, Clone, Default)]
pub(crate) struct Oracle(Arc<Mutex<Records>>);

#[derive(Debug, Default)]
struct Records {
    successes: Vec<Publish>,
    subscribers: Vec<Subscriber>,
}

#[derive(Debug)]
pub(crate) struct Publish {
    pub(crate) host: u16,
    pub(crate) from: NodeId,
    pub(crate) at: Instant,
    pub(crate) payload: String,
    pub(crate) published: Published,
}

#[derive(Debug)]
struct Subscriber {
    host: u16,
    began: Instant,
    ended: bool,
    items: Vec<Incoming>,
}

#[derive(Debug, Default)]
pub(crate) struct Verdict {
    pub(crate) delivered: usize,
    pub(crate) gaps: usize,
    /// A hash of everything that the readers received.
    pub(crate) transcript: u64,
    pub(crate) violations: Vec<String>,
}

impl Oracle {
    /// Subscribes, and records everything until the mesh is left.
    pub(crate) fn subscribe(&self, host: u16, mesh: &Mesh) {
        let (mut subscription, records) = (mesh.channel(CHANNEL).subscribe(), self.0.clone());
        let subscribers = &mut self.0.lock().unwrap().subscribers;
        let index = subscribers.len();
        subscribers.push(Subscriber { host, began: Instant::now(), ended: false, items: Vec::new() });
        tokio::spawn(async move {
            while let Some(item) = subscription.next().await {
                if let Incoming::Gap(gap) = &item {
                    tracing::info!(host, ?gap, "gap");
                }
                records.lock().unwrap().subscribers[index].items.push(item);
            }
            records.lock().unwrap().subscribers[index].ended = true;
        });
    }

    pub(crate) fn succeeded(&self, publishes: Vec<Publish>) {
        self.0.lock().unwrap().successes.extend(publishes);
    }

    pub(crate) fn verdict(&self) -> Verdict {
        let (records, mut verdict) = (self.0.lock().unwrap(), Verdict::default());
        for subscriber in &records.subscribers {
            subscriber.check_order(&mut verdict);
            let due = |publish: &&Publish| {
                !subscriber.ended && publish.at > subscriber.began && publish.host != subscriber.host
            };
            records
                .successes
                .iter()
                .filter(due)
                .for_each(|publish| subscriber.check_has(publish, &mut verdict));
        }
        verdict
    }
}

impl Subscriber {
    /// Checks that each stream's items are contiguous, without duplicates, reordering or unreported loss.
    fn check_order(&self, verdict: &mut Verdict) {
        let mut positions = BTreeMap::new();
        for (stream, first, last) in self.items.iter().filter_map(span) {
            if let Some(before) = positions.insert(stream, last).filter(|before| before.next() != first) {
                verdict.violations.push(format!("host {}: {first} after {before} of {stream:?}", self.host));
            }
        }
    }

    fn check_has(&self, publish: &Publish, verdict: &mut Verdict) {
        let Published { epoch, sequence, .. } = publish.published;
        let covers =
            |(stream, first, last)| stream == (publish.from, epoch) && first <= sequence && sequence <= last;
        match self.items.iter().find(|item| span(item).is_some_and(covers)) {
            Some(Incoming::Message(message)) if message.text() == publish.payload => verdict.delivered += 1,
            Some(Incoming::Gap(_)) => verdict.gaps += 1,
            found => verdict.violations.push(format!(
                "host {} has {found:?} for {:?}, published {:?} after it subscribed",
                self.host,
                publish.payload.trim_end(),
                publish.at - self.began
            )),
        }
    }
}

fn span(item: &Incoming) -> Option<((NodeId, Epoch), Sequence, Sequence)> {
    match item {
        Incoming::Message(message) => {
            Some(((message.from, message.epoch), message.sequence, message.sequence))
        }
        Incoming::Gap(gap) => Some(((gap.from, gap.epoch), gap.first, gap.last)),
        _ => None,
    }
}
