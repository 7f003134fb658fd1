//! Copies small payloads into shared blocks.
//!
//! A payload is allocated by a Python thread and freed by a network thread. That bypasses the allocator's
//! per-thread cache, so one allocation per message would be the largest single cost of publishing.

use bytes::{Bytes, BytesMut};

/// Bytes per block. An idle channel keeps one.
const BLOCK: usize = 8 * 1024;

/// Larger payloads get their own allocation, so that at most an eighth of a block is wasted.
const PAYLOAD_MAX: usize = BLOCK / 8;

/// The block being filled. It serves one channel, whose payloads are released in order.
#[derive(Default)]
pub(crate) struct Arena(BytesMut);

impl Arena {
    pub(crate) fn copy(&mut self, payload: &[u8]) -> Bytes {
        if payload.len() > PAYLOAD_MAX {
            return Bytes::copy_from_slice(payload);
        }
        if self.0.capacity() < payload.len() {
            self.0 = BytesMut::with_capacity(BLOCK);
        }
        self.0.extend_from_slice(payload);
        self.0.split().freeze()
    }
}
