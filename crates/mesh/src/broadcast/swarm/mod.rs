//! The swarm, which spreads the batches of a congested channel over the uplinks of all members.
//!
//! The publisher *seeds* each batch: it sends it to one neighbor. A member that gets a batch *offers* it to its other
//! neighbors, and each of them pulls it from one member that has offered it. Every link has a short pipeline, and gets
//! the next batch when it has delivered one. So a batch waits in retention instead of in a queue, no member gets it
//! twice, and each line carries what it can.
//!
//! This is the super-seeding of BitTorrent, with the request pipeline of libtorrent. `publish::congestion` decides
//! which batches are swarmed (docs/protocol.md section 4.17).

mod download;
mod pipeline;
mod seeding;

use std::time::Duration;

use peerchannel_wire::limits::EXTENSION_STREAMS_MAX;
use peerchannel_wire::{Extension, Features, Flood, StreamRange};

pub(crate) use self::download::Downloads;
pub(crate) use self::seeding::Seeding;
use crate::broadcast::env::Env;
use crate::broadcast::stream::{PULL_TIMEOUT_MIN, StreamTable};
use crate::context::{Context, Timer};
use crate::input::LinkId;
use crate::links::Link;
use crate::time::Time;

/// Interval at which the pipelines are checked for overdue batches, while they hold any.
const CHECK_INTERVAL: Duration = PULL_TIMEOUT_MIN;

/// Maximum number of retained batches that one request makes this node look at: 4 to 16 MiB of full ones.
const WANTED_MAX: usize = 256;

/// Offers a batch that this node has just accepted from `sources` to the neighbors that may lack it.
///
/// A low-power or intermittent node offers it only to its `children` in the publisher's tree, which may have no other path.
/// A neighbor that `has_opted_out` would take an offer for a position, and skip the batch.
pub(crate) fn offer(
    env: &mut Env<'_>,
    streams: &StreamTable,
    downloads: &Downloads,
    flood: &Flood,
    sources: &[LinkId],
    children: &[LinkId],
    has_opted_out: impl Fn(LinkId) -> bool,
) {
    // An offer of a filtered batch would keep a neighbor from pulling a complete copy.
    let Some(batch) = range_of(flood).filter(|_| flood.batch.is_complete()) else { return };
    let uploads = !env.cx.config.intermittent && streams.selection().has_all();
    let have = Extension::Have(vec![batch.clone()]);
    for link in env.links.flooding().filter(|link| takes_offers(link, &batch) && !has_opted_out(link.id)) {
        let is_wanted = if link.peer == flood.stream.origin {
            // For the publisher, the frame acknowledges its seed.
            sources.contains(&link.id)
        } else if sources.contains(&link.id) || downloads.was_offered_by(link.id, &batch) {
            false
        } else {
            (uploads && !saves_power(link)) || children.contains(&link.id)
        };
        if is_wanted {
            env.links.send_extension(env.cx, link.id, &have);
        }
    }
}

/// Offers a neighbor the first of the retained swarmed batches that have `messages`, except those that it may get as seeds.
pub(crate) fn offer_retained(env: &mut Env<'_>, seeding: &Seeding, to: LinkId, messages: &StreamRange) {
    let stream = messages.stream();
    let retained = env.store.between(stream, messages.first(), messages.last()).take(WANTED_MAX);
    let batches: Vec<StreamRange> = retained
        .filter(|kept| kept.batch.is_swarmed() && kept.batch.is_complete())
        .filter_map(|kept| StreamRange::new(stream.clone(), kept.batch.first(), kept.batch.last()))
        .filter(|batch| !seeding.is_pending(batch))
        .collect();
    send_offers(env, to, &batches);
}

fn send_offers(env: &mut Env<'_>, to: LinkId, batches: &[StreamRange]) {
    for part in batches.chunks(EXTENSION_STREAMS_MAX) {
        env.links.send_extension(env.cx, to, &Extension::Have(part.to_vec()));
    }
}

pub(crate) fn range_of(flood: &Flood) -> Option<StreamRange> {
    StreamRange::new(flood.stream.clone(), flood.batch.first(), flood.batch.last())
}

fn takes_offers(link: &Link, batch: &StreamRange) -> bool {
    link.features.contains(Features::SWARM) && link.follows(batch.stream())
}

/// Returns whether this node has asked for the low-power interval on a link.
const fn saves_power(link: &Link) -> bool {
    link.low_power && !link.peer_low_power
}

fn schedule_check(cx: &mut Context, now: Time) {
    cx.timers.set_by(Timer::Swarm, now + CHECK_INTERVAL);
}
