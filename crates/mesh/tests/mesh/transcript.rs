//! A test helper that hashes everything that nodes output: wire bytes, recipients, deliveries and events.
//!
//! A refactoring must leave the hash unchanged. With `PEERCHANNEL_TRANSCRIPTS=FILE`, every test appends its
//! name and hash to that file, so that two commits can be compared over the whole suite.

use std::fs::OpenOptions;
use std::io::Write as _;

use peerchannel_mesh::{Delivery, Output, PastItem, Time};
use peerchannel_wire::{ControlFrame, DataFrame, LaneEncoder, LinkNumber, encode_datagram};

const REPORT_FILE: &str = "PEERCHANNEL_TRANSCRIPTS";

/// The hash of a sequence of outputs. It is the same on every platform.
#[derive(Debug, Default)]
pub(crate) struct TranscriptHash(u64);

impl TranscriptHash {
    /// Returns a new hash only if the environment variable requests transcripts. Hashing every run would
    /// distort the tests that measure time or memory.
    pub(crate) fn if_requested() -> Option<Self> {
        std::env::var_os(REPORT_FILE).map(|_| Self(0))
    }

    /// Adds one output of the node at index `node` to the hash.
    pub(crate) fn record(&mut self, now: Time, node: usize, output: &Output) {
        self.number(now.as_nanos());
        self.number(node as u64);
        match output {
            Output::Control { link, frame } => {
                self.number(link.0);
                self.bytes(&frame.encode());
            }
            Output::Finish { link, farewell } => {
                self.number(!link.0);
                self.bytes(&ControlFrame::from(farewell.clone()).encode());
            }
            Output::Data { link, frame } => {
                self.number(link.0);
                self.data(frame);
            }
            Output::Sign { transcript, .. } | Output::Verify { transcript, .. } => {
                self.bytes(transcript.as_bytes());
            }
            Output::VerifyMember { record, .. } => self.bytes(record.signature().as_bytes()),
            Output::Deliver(delivery) => self.delivery(delivery),
            Output::History { token, past } => {
                self.number(*token);
                self.bytes(&past.read.to_bytes());
                for item in &past.items {
                    match item {
                        PastItem::Message(delivery) => self.delivery(delivery),
                        PastItem::Gap { .. } => self.debug(item),
                    }
                }
            }
            Output::Dial { .. }
            | Output::Knock(_)
            | Output::Establish { .. }
            | Output::Close { .. }
            | Output::Resolve
            | Output::Event(_) => self.debug(output),
        }
    }

    pub(crate) const fn value(&self) -> u64 {
        self.0
    }

    fn data(&mut self, frame: &DataFrame) {
        if let DataFrame::Volatile(volatile) = frame {
            return self.bytes(&encode_datagram(LinkNumber(0), volatile));
        }
        let encoded = LaneEncoder::new().encode(frame).unwrap();
        self.bytes(&encoded.head);
        self.bytes(&encoded.body);
    }

    fn delivery(&mut self, delivery: &Delivery) {
        let Delivery { stream, sequence, lane, hops, published_ms, key, payload, own } = delivery;
        self.bytes(stream.origin.as_bytes());
        self.bytes(stream.channel.as_str().as_bytes());
        for number in [stream.epoch.get(), sequence.get(), (*hops).into(), *published_ms, (*own).into()] {
            self.number(number);
        }
        self.debug(lane);
        self.bytes(key);
        self.bytes(payload);
    }

    /// Hashes the `Debug` text. Use only for public types, whose names are fixed by the released API.
    fn debug(&mut self, value: &impl std::fmt::Debug) {
        self.bytes(format!("{value:?}").as_bytes());
    }

    fn bytes(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks();
        words.iter().for_each(|word| self.number(u64::from_le_bytes(*word)));
        rest.iter().for_each(|byte| self.number((*byte).into()));
        self.number(bytes.len() as u64);
    }

    const fn number(&mut self, number: u64) {
        self.0 = (self.0 ^ number).wrapping_mul(0x9fb2_1c65_1e98_df25).rotate_left(23).wrapping_add(1);
    }
}

impl Drop for TranscriptHash {
    fn drop(&mut self) {
        let Some(path) = std::env::var_os(REPORT_FILE) else { return };
        let line = format!("{} {:016x}\n", std::thread::current().name().unwrap_or_default(), self.0);
        let mut file = OpenOptions::new().create(true).append(true).open(path).unwrap();
        file.write_all(line.as_bytes()).unwrap();
    }
}
