//! Traffic statistics for each channel, as the dashboard's own subscription sees it: rates, gaps and recent
//! messages.
//!
//! The list of recent messages (the *tail*) is a sample in which each channel gets a fair share, so a busy
//! channel cannot hide a quiet one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::{Duration, UNIX_EPOCH};

use data_encoding::HEXLOWER;
use peerchannel::{Bytes, ChannelName, Gap, Message, NodeId, Printable};
use serde::Serialize;
use tokio::time::Instant;

use crate::clock::{millis, per_second, unix_ms};

/// Maximum number of channels whose traffic the dashboard lists. When the list is full, idle channels are
/// evicted.
const CHANNELS_MAX: usize = 256;

/// Time without messages after which a channel or publisher is idle.
const IDLE: Duration = Duration::from_secs(60);

/// Maximum number of publishers counted per channel.
const PUBLISHERS_MAX: usize = 1024;

/// Maximum number of messages that one channel adds to the list of recent messages per update interval.
const SAMPLE_MAX: usize = 20;

/// Maximum length of the list of recent messages.
const TAIL_MAX: usize = 200;

/// Maximum number of payload bytes that the dashboard shows as the preview of a message.
const PREVIEW_MAX: usize = 512;

#[derive(Debug, Clone, Serialize)]
pub(crate) struct ChannelRates {
    pub(crate) name: String,
    pub(crate) rate: f64,
    byte_rate: f64,
    pub(crate) messages: u64,
    gaps: u64,
    pub(crate) publishers: usize,
}

#[derive(Debug, Clone, Serialize)]
pub(crate) struct Preview {
    pub(crate) id: u64,
    time: u64,
    channel: String,
    from: String,
    name: String,
    key: String,
    size: usize,
    pub(crate) text: String,
    binary: bool,
    truncated: bool,
}

/// The traffic statistics of one update interval.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Summary {
    pub(crate) channels: Vec<ChannelRates>,
    other_channels_rate: f64,
    dropped: u64,
}

pub(crate) struct Traffic {
    channels: BTreeMap<ChannelName, Channel>,
    interval_began: Instant,
    // Messages of this interval in channels that are not listed.
    unlisted: Counts,
    dropped: u64,
    arrivals: u64,
    tail: VecDeque<Preview>,
}

#[derive(Default)]
struct Channel {
    interval: Counts,
    messages: u64,
    gaps: u64,
    publishers: HashMap<NodeId, Instant>,
}

/// The message counts and sampled messages of one update interval.
#[derive(Default)]
struct Counts {
    messages: u64,
    bytes: u64,
    // The newest messages.
    sample: VecDeque<Sampled>,
}

struct Sampled {
    // Index in arrival order.
    arrival: u64,
    size: usize,
    // The payload is cut to one byte more than a preview, which shows whether it was truncated.
    message: Message,
}

impl Traffic {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            channels: BTreeMap::new(),
            interval_began: now,
            unlisted: Counts::default(),
            dropped: 0,
            arrivals: 0,
            tail: VecDeque::new(),
        }
    }

    pub(crate) fn message(&mut self, message: Message) {
        self.arrivals += 1;
        let (arrival, now) = (self.arrivals, self.interval_began);
        let Some(channel) = self.channel(&message.channel) else {
            return self.unlisted.add(arrival, message);
        };
        channel.messages += 1;
        if channel.publishers.len() < PUBLISHERS_MAX || channel.publishers.contains_key(&message.from) {
            channel.publishers.insert(message.from, now);
        }
        channel.interval.add(arrival, message);
    }

    pub(crate) fn gap(&mut self, gap: &Gap) {
        if let Some(channel) = self.channel(&gap.channel) {
            channel.gaps = channel.gaps.saturating_add(gap.count());
        }
    }

    /// Records messages that the subscription dropped because the dashboard read too slowly.
    pub(crate) const fn lagged(&mut self, missed: u64) {
        self.dropped = self.dropped.saturating_add(missed);
    }

    /// Ends an update interval and returns its statistics. Appends its sampled messages to the list of recent
    /// messages.
    pub(crate) fn end_interval(&mut self, now: Instant) -> Summary {
        let elapsed = now.duration_since(std::mem::replace(&mut self.interval_began, now));
        let unlisted = std::mem::take(&mut self.unlisted);
        let is_full = self.channels.len() == CHANNELS_MAX;
        let (mut channels, mut samples) = (Vec::new(), vec![unlisted.sample]);
        self.channels.retain(|name, channel| {
            let interval = std::mem::take(&mut channel.interval);
            channel.publishers.retain(|_, last| now.duration_since(*last) <= IDLE + elapsed);
            samples.push(interval.sample);
            channels.push(ChannelRates {
                name: name.to_string(),
                rate: per_second(interval.messages, elapsed),
                byte_rate: per_second(interval.bytes, elapsed),
                messages: channel.messages,
                gaps: channel.gaps,
                publishers: channel.publishers.len(),
            });
            !(is_full && channel.publishers.is_empty())
        });
        self.extend_tail(samples);
        Summary {
            channels,
            other_channels_rate: per_second(unlisted.messages, elapsed),
            dropped: self.dropped,
        }
    }

    /// Returns previews of the recent messages that were sampled for the web page, oldest first.
    pub(crate) fn tail(&self) -> Vec<Preview> {
        self.tail.iter().cloned().collect()
    }

    fn channel(&mut self, name: &ChannelName) -> Option<&mut Channel> {
        if self.channels.len() < CHANNELS_MAX && !self.channels.contains_key(name) {
            self.channels.insert(name.clone(), Channel::default());
        }
        self.channels.get_mut(name)
    }

    fn extend_tail(&mut self, samples: Vec<VecDeque<Sampled>>) {
        // Every channel's newest message comes before any channel's second newest.
        let mut chosen: Vec<_> =
            samples.into_iter().flat_map(|sample| sample.into_iter().rev().enumerate()).collect();
        chosen.sort_unstable_by_key(|(age, sampled)| (*age, Reverse(sampled.arrival)));
        chosen.truncate(TAIL_MAX);
        chosen.sort_unstable_by_key(|(_, sampled)| sampled.arrival);
        self.tail.extend(chosen.iter().map(|(_, sampled)| Preview::new(sampled)));
        self.tail.drain(..self.tail.len().saturating_sub(TAIL_MAX));
    }
}

impl Counts {
    fn add(&mut self, arrival: u64, mut message: Message) {
        let size = message.payload.len();
        if size > PREVIEW_MAX {
            message.payload = Bytes::copy_from_slice(&message.payload[..=PREVIEW_MAX]);
        }
        self.messages += 1;
        self.bytes += size as u64;
        if self.sample.len() == SAMPLE_MAX {
            self.sample.pop_front();
        }
        self.sample.push_back(Sampled { arrival, size, message });
    }
}

impl Preview {
    /// Builds the preview of a history message, with the publisher's timestamp.
    pub(crate) fn of_history(id: u64, message: Message) -> Self {
        let time = millis(message.published.duration_since(UNIX_EPOCH).unwrap_or_default());
        Self { time, ..Self::new(&Sampled { arrival: id, size: message.payload.len(), message }) }
    }

    fn new(sampled: &Sampled) -> Self {
        let Sampled { arrival: id, size, ref message } = *sampled;
        let text = text_of(&message.payload);
        Self {
            id,
            time: unix_ms(),
            channel: message.channel.to_string(),
            from: message.from.to_string(),
            name: message.name.as_str().to_owned(),
            key: Printable(&message.key_text()).to_string(),
            size,
            binary: text.is_none(),
            text: text.unwrap_or_else(|| HEXLOWER.encode(head(&message.payload))),
            truncated: size > PREVIEW_MAX,
        }
    }
}

fn head(payload: &[u8]) -> &[u8] {
    &payload[..payload.len().min(PREVIEW_MAX)]
}

/// Returns the start of a payload as printable lines, or `None` if it is not text.
fn text_of(payload: &[u8]) -> Option<String> {
    let head = head(payload);
    let text = match str::from_utf8(head) {
        Ok(text) => text,
        // The truncation split a multi-byte character.
        Err(error) if error.error_len().is_none() && head.len() < payload.len() => {
            str::from_utf8(&head[..error.valid_up_to()]).ok()?
        }
        Err(_) => return None,
    };
    let lines = text.lines().map(|line| Printable(line).to_string());
    (!text.contains('\0')).then(|| lines.collect::<Vec<_>>().join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payload_is_previewed_as_text_only_if_it_is_valid_text() {
        assert_eq!(text_of(b"a\r\nb\x1b").unwrap(), "a\nb\\u{1b}");
        assert_eq!(text_of("€".repeat(200).as_bytes()).unwrap(), "€".repeat(170));
        assert_eq!(text_of(b"a\xe2\x82"), None);
        assert_eq!(text_of(b"a\0"), None);
    }
}
