//! Special handling of publishes for the case that all neighboring custodians run release 0.1.0.
//!
//! Such a neighbor tracks a fixed number of streams per origin, and silently drops the messages of further
//! streams. The dropped messages stay uncommitted until another custodian appears. This module keeps them
//! from blocking publishes in the other channels.

use std::collections::BTreeSet;

use peerchannel_wire::{ChannelName, Features, Sequence};

use super::{Env, Publisher};
use crate::links::{Link, Links};
use crate::publish_error::PublishError;

impl Publisher {
    /// Rejects a reliable message if the neighbors are likely to ignore its channel. That can happen when all
    /// neighboring custodians run release 0.1.0, which limits the streams per publisher.
    pub(super) fn check_legacy_limit(
        &self,
        env: &Env<'_>,
        channel: &ChannelName,
    ) -> Result<(), PublishError> {
        let (streams, limit) = (self.publishing.streams, env.cx.config.legacy_channels());
        if streams < limit || !are_all_legacy(env.links) {
            return Ok(());
        }
        let is_followed = streams == limit
            || custodians(env.links).any(|link| env.broadcast.acked_by(link.id, channel) > Sequence::ZERO);
        // A new neighbor has not shown yet which channels it follows.
        let may_try = self.publishing.unconfirmed_bytes() <= env.cx.config.publish_window_bytes / 4;
        if self.last_accepted(channel) > Sequence::ZERO && (is_followed || may_try) {
            return Ok(());
        }
        Err(PublishError::TooManyChannels(streams))
    }

    /// Returns the number of unacknowledged bytes to count against the publish window.
    ///
    /// A custodian of release 0.1.0 ignores the channels beyond its stream limit, and never acknowledges
    /// their messages. So if all neighboring custodians run that release, the bytes in ignored channels are
    /// not counted. At most one window's worth of bytes is left out in this way.
    pub(super) fn window_bytes(&self, env: &Env<'_>) -> usize {
        let (all, window) = (self.publishing.unconfirmed_bytes(), env.cx.config.publish_window_bytes);
        let may_block = all > window / 8 && self.publishing.streams > env.cx.config.legacy_channels();
        if !may_block || !are_all_legacy(env.links) {
            return all;
        }
        let followed: BTreeSet<&ChannelName> =
            custodians(env.links).flat_map(|link| env.broadcast.acked_channels(link.id)).collect();
        let open = followed.into_iter().filter_map(|channel| self.publishing.channels.get(channel));
        open.map(|outgoing| outgoing.unconfirmed_bytes).sum::<usize>().max(all.saturating_sub(window))
    }
}

fn custodians(links: &Links) -> impl Iterator<Item = &Link> {
    links.flooding().filter(|link| link.status.is_custodian())
}

/// Returns whether there are custodians among the neighbors, and all of them are of release 0.1.0.
fn are_all_legacy(links: &Links) -> bool {
    custodians(links).next().is_some()
        && custodians(links).all(|link| !link.features.contains(Features::CUSTODY))
}
