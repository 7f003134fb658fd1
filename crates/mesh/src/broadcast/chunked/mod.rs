//! Transfer of large messages, each as a signed manifest followed by chunks (docs/protocol.md section 4.14).

mod download;
mod reassembly;
mod upload;

pub(crate) use self::download::{ManifestMatch, Reassembled, decline_chunks, is_too_large};
use self::reassembly::Reassemblies;
use self::upload::{UPLOADS_MAX, UploadQueue};
pub(crate) use self::upload::{is_sent_in_chunks, swarmed_manifest};
use crate::config::Config;
use crate::context::{Depth, check_bound};
use crate::input::LinkId;
use crate::links::{Links, PerLink};
use crate::time::Time;

/// The transfers of large messages to and from this node.
#[derive(Debug, Default)]
pub(crate) struct ChunkTransfers {
    reassemblies: Reassemblies,
    uploads: UploadQueue,
    /// When each neighbor was last sent a chunk.
    last_sent: PerLink<Time>,
}

impl ChunkTransfers {
    pub(crate) fn remove_link(&mut self, id: LinkId) {
        self.last_sent.remove(id);
    }

    /// Panics in a debug build if an invariant does not hold.
    pub(crate) fn check(&self, config: &Config, links: &Links, depth: Depth) {
        check_bound("bytes of large messages", self.reassemblies.bytes(), config.hold_back_bytes);
        check_bound("uploads to a neighbor", self.uploads.longest_queue(), UPLOADS_MAX);
        if depth == Depth::Full {
            self.last_sent.check(links);
        }
    }
}

#[cfg(test)]
mod tests;
