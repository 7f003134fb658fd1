//! The swarm, which spreads the batches of a congested channel over the uplinks of all members.
//!
//! The publisher *seeds* each batch: it sends it to one neighbor. A member that gets a batch *offers* it to its other
//! neighbors, and each of them pulls it from one member that has offered it. Every link has a short pipeline, and gets
//! the next batch when it has delivered one. So a batch waits in retention instead of in a queue, no member gets it
//! twice, and each line carries what it can. A large message spreads in the same way, chunk by chunk.
//!
//! This is the super-seeding of BitTorrent, with the request pipeline of libtorrent. `publish::congestion` decides
//! which batches are swarmed (docs/protocol.md section 4.17).

mod download;
mod offers;
mod piece;
mod pipeline;
mod seeding;

use std::time::Duration;

use peerchannel_wire::{Batch, Features, StreamId, StreamRange};

pub(crate) use self::download::Downloads;
pub(crate) use self::piece::Piece;
use self::piece::send_offers;
pub(crate) use self::seeding::Seeding;
use crate::broadcast::env::Env;
use crate::broadcast::stream::PULL_TIMEOUT_MIN;
use crate::context::{Context, Timer};
use crate::input::LinkId;
use crate::links::Link;
use crate::time::Time;

/// Interval at which the pipelines are checked for overdue batches, while they hold any.
const CHECK_INTERVAL: Duration = PULL_TIMEOUT_MIN;

/// Maximum number of retained batches that one request makes this node look at: 4 to 16 MiB of full ones.
const WANTED_MAX: usize = 256;

/// Number of repair limits for which an offered piece may wait for its turn. By default that is 5 min, in which a line of
/// 1 Mbit/s carries over half of retention.
const TURN_WAIT_LIMITS: u32 = 10;

/// Returns the longest time by which waiting for its turn postpones the timeout of an offered message.
pub(crate) fn turn_wait_max(cx: &Context) -> Duration {
    cx.config.repair_limit.saturating_mul(TURN_WAIT_LIMITS)
}

/// Offers a piece that has just arrived to those `recipients` that may lack it.
pub(crate) fn offer(
    env: &mut Env<'_>,
    downloads: &Downloads,
    piece: &Piece,
    recipients: impl Fn(&Link) -> bool,
) {
    for link in env.links.flooding().filter(|link| takes_offers(link, &piece.batch) && recipients(link)) {
        // For the publisher, the frame acknowledges its seed.
        if link.peer == piece.batch.stream().origin || !downloads.was_offered_by(link.id, piece) {
            send_offers(env, link.id, std::slice::from_ref(piece));
        }
    }
}

/// Offers a neighbor the first of the retained swarmed batches that have `messages`.
pub(crate) fn offer_retained(env: &mut Env<'_>, seeding: &Seeding, to: LinkId, messages: &StreamRange) {
    let stream = messages.stream();
    let retained = env.store.between(stream, messages.first(), messages.last()).take(WANTED_MAX);
    let batches = retained.filter_map(|kept| swarmed_range(stream, &kept.batch)).collect();
    offer_settled(env, seeding, to, batches);
}

/// Offers a neighbor the consecutive swarmed batches with which the `pulled` range begins, so that its pipelines pace them.
/// Returns the rest of the range.
pub(crate) fn offer_run(
    env: &mut Env<'_>,
    seeding: &Seeding,
    to: LinkId,
    pulled: StreamRange,
) -> Option<StreamRange> {
    if !env.links.supports(to, Features::SWARM) {
        return Some(pulled);
    }
    let stream = pulled.stream();
    let mut batches = Vec::new();
    let mut offered = pulled.first().previous();
    for kept in env.store.between(stream, pulled.first(), pulled.last()).take(WANTED_MAX) {
        let batch = swarmed_range(stream, &kept.batch);
        let Some(batch) = batch.filter(|batch| batch.first().previous() == offered) else { break };
        offered = batch.last();
        batches.push(batch);
    }
    // The neighbor asks for further offers when it has used these.
    let has_rest = batches.len() < WANTED_MAX && offered < pulled.last();
    offer_settled(env, seeding, to, batches);
    if has_rest { StreamRange::new(stream.clone(), offered.next(), pulled.last()) } else { None }
}

/// Offers batches, except for this node's own that are still spreading from their seeds.
fn offer_settled(env: &mut Env<'_>, seeding: &Seeding, to: LinkId, batches: Vec<StreamRange>) {
    let settled =
        batches.into_iter().filter(|batch| !env.cx.is_own(batch.stream()) || !seeding.is_spreading(batch));
    let pieces: Vec<Piece> = settled.map(Piece::whole).collect();
    send_offers(env, to, &pieces);
}

/// Returns the messages of a batch that may be offered.
fn swarmed_range(stream: &StreamId, batch: &Batch) -> Option<StreamRange> {
    if !batch.is_swarmed() || !batch.is_complete() {
        return None;
    }
    StreamRange::new(stream.clone(), batch.first(), batch.last())
}

fn takes_offers(link: &Link, batch: &StreamRange) -> bool {
    link.features.contains(Features::SWARM) && link.follows(batch.stream())
}

/// Returns whether this node has asked for the low-power interval on a link.
pub(crate) const fn saves_power(link: &Link) -> bool {
    link.low_power && !link.peer_low_power
}

fn schedule_check(cx: &mut Context, now: Time) {
    cx.timers.set_by(Timer::Swarm, now + CHECK_INTERVAL);
}
