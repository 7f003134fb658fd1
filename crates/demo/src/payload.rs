//! The demo's payload format, which lets a receiver verify each message.

use std::time::{Duration, Instant};

/// The clock for the timestamps in demo payloads. All demo nodes run in one process, so they can share it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Clock(Instant);

impl Clock {
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    fn nanos(self) -> u64 {
        u64::try_from(self.0.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Returns the time elapsed since the timestamp `nanos`.
    pub(crate) fn since(self, nanos: u64) -> Duration {
        Duration::from_nanos(self.nanos().saturating_sub(nanos))
    }
}

/// The demo phase that a message belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Latency,
    Load,
}

/// The header of a payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) phase: Phase,
    /// Index of the publishing member.
    pub(crate) author: u32,
    /// Zero-based index of the message among those that its publisher sent in the same demo phase (latency or
    /// load).
    pub(crate) number: u32,
    /// Publish time on the demo's clock, in nanoseconds.
    pub(crate) nanos: u64,
}

const STAMP_BYTES: usize = 1 + 4 + 4 + 8;

/// Builds a demo payload of `size` bytes: a header followed by filler bytes. The filler is derived from the
/// header, so that the receiver can check every byte.
pub(crate) fn encode(phase: Phase, author: usize, number: u32, clock: Clock, size: usize) -> Vec<u8> {
    let author = u32::try_from(author).unwrap_or(u32::MAX);
    let mut payload = Vec::with_capacity(size.max(STAMP_BYTES));
    payload.push(phase as u8);
    payload.extend_from_slice(&author.to_be_bytes());
    payload.extend_from_slice(&number.to_be_bytes());
    payload.extend_from_slice(&clock.nanos().to_be_bytes());
    payload.resize(size.max(STAMP_BYTES), filler(author, number));
    payload
}

/// Parses a payload's header. Returns `None` if the payload is corrupt.
pub(crate) fn decode(payload: &[u8]) -> Option<Stamp> {
    let (stamp, rest) = payload.split_at_checked(STAMP_BYTES)?;
    let phase = match stamp.first()? {
        0 => Phase::Latency,
        1 => Phase::Load,
        _ => return None,
    };
    let author = u32::from_be_bytes(stamp.get(1..5)?.try_into().ok()?);
    let number = u32::from_be_bytes(stamp.get(5..9)?.try_into().ok()?);
    let nanos = u64::from_be_bytes(stamp.get(9..17)?.try_into().ok()?);
    rest.iter().all(|byte| *byte == filler(author, number)).then_some(Stamp { phase, author, number, nanos })
}

fn filler(author: u32, number: u32) -> u8 {
    // Any of the 256 values will do, as long as it is deterministic.
    author.wrapping_mul(31).wrapping_add(number).to_be_bytes()[3]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decoder_accepts_an_intact_payload_and_rejects_a_corrupt_one() {
        let mut payload = encode(Phase::Load, 3, 7, Clock::start(), 64);
        assert_eq!(payload.len(), 64);
        let stamp = decode(&payload).unwrap();
        assert_eq!((stamp.phase, stamp.author, stamp.number), (Phase::Load, 3, 7));
        payload[63] ^= 1;
        assert_eq!(decode(&payload), None);
        assert_eq!(decode(&payload[..16]), None);
    }
}
