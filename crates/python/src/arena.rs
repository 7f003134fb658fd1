//! An arena allocator that copies small payloads into shared blocks.
//!
//! A payload is allocated by a Python thread and freed by a network thread. Freeing on another thread
//! bypasses the allocator's per-thread cache. One allocation per message would therefore be the largest
//! single cost of publishing.

use bytes::{Bytes, BytesMut};

/// Maximum size of a shared block of payloads, in bytes. An idle channel retains one block.
const BLOCK_MAX: usize = 8 * 1024;

/// Size of the largest payload that is copied into a shared block. Larger payloads get their own allocation,
/// so that at most an eighth of a block is wasted.
const PAYLOAD_MAX: usize = BLOCK_MAX / 8;

/// An allocator that copies payloads into its current shared block. Each arena serves one channel, so its
/// payloads are freed in the order in which they were allocated.
#[derive(Default)]
pub(crate) struct Arena {
    block: BytesMut,
    /// Size of the most recently allocated block. The size starts small and doubles with each block. A small
    /// start matters because `mesh.channel(name).publish(..)` creates an arena for a single payload.
    block_size: usize,
}

impl Arena {
    pub(crate) fn copy(&mut self, payload: &[u8]) -> Bytes {
        if payload.len() > PAYLOAD_MAX {
            return Bytes::copy_from_slice(payload);
        }
        if self.block.capacity() < payload.len() {
            self.block_size = (2 * self.block_size).clamp(payload.len(), BLOCK_MAX);
            self.block = BytesMut::with_capacity(self.block_size);
        }
        self.block.extend_from_slice(payload);
        self.block.split().freeze()
    }
}
