//! The table of expulsions, and its exchange between neighbors (docs/protocol.md section 12.3).
//!
//! The table only grows. Both ends of a new link pull it page by page, unless their digests are equal, and a node
//! pushes what it adds later. The driver verifies each expulsion between its receipt and [`Expulsions::add`].

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use peerchannel_wire::limits::EXPULSIONS_PER_FRAME_MAX;
use peerchannel_wire::{Expulsion, ExpulsionFrame, Extension, MemberName};
use thiserror::Error;

use crate::context::{Context, TokenBucket};
use crate::input::LinkId;
use crate::links::{Link, Links, PerLink};
use crate::output::Event;
use crate::time::Time;

/// Maximum number of names that members without limits can expel, and of those that the others can. Separate
/// limits keep a member that fills the table expellable. An entry takes about 1 KiB, and at most 3.
pub const EXPULSIONS_MAX: usize = 4096;

/// Expulsions that a neighbor may have this node verify, and pages that it may pull: each a full table per minute.
const RECEIVED_MAX: usize = 2 * EXPULSIONS_MAX;
const PULLS_MAX: usize = 2 * EXPULSIONS_MAX / (EXPULSIONS_PER_FRAME_MAX - 1);
const RATE_WINDOW: Duration = Duration::from_secs(60);

/// Pushes per second to one neighbor. It must pull further ones, which paces them to its link.
const PUSHES_MAX: usize = 8;

/// The table has its maximum number of names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("the mesh has expelled {EXPULSIONS_MAX} names, which is the limit: revoke the certificate in a CRL")]
#[non_exhaustive]
pub struct TooManyExpulsions;

#[derive(Debug, Default)]
pub(crate) struct Expulsions {
    /// By name, and whether the signer has no limits.
    table: BTreeMap<(MemberName, bool), Expulsion>,
    // Invariant: the XOR of the entries' `mark`s.
    digest: [u8; 32],
    neighbors: PerLink<Neighbor>,
}

#[derive(Debug, Default)]
struct Neighbor {
    received: TokenBucket,
    pulls: TokenBucket,
    pushes: TokenBucket,
    /// The name after which the requested page begins.
    pulling: Option<MemberName>,
    /// Whether the neighbor's table has changed since this node began to pull it.
    is_outdated: bool,
    /// Whether the neighbor was told to pull, and has yet to start.
    is_notified: bool,
}

impl Expulsions {
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &Expulsion> {
        self.table.values()
    }

    /// Implements `Node::add_expulsion`.
    pub(crate) fn add(
        &mut self,
        cx: &mut Context,
        links: &Links,
        now: Time,
        expulsion: &Expulsion,
    ) -> Result<bool, TooManyExpulsions> {
        if !self.is_new(expulsion) {
            return Ok(false);
        }
        let key = key(expulsion);
        let is_full = || self.table.keys().filter(|other| other.1 == key.1).count() >= EXPULSIONS_MAX;
        if self.table.len() >= EXPULSIONS_MAX && !self.table.contains_key(&key) && is_full() {
            return Err(TooManyExpulsions);
        }
        for changed in self.table.insert(key, expulsion.clone()).iter().chain([expulsion]) {
            self.digest.iter_mut().zip(mark(changed)).for_each(|(sum, byte)| *sum ^= byte);
        }
        for link in links.flooding() {
            let neighbor = self.neighbors.of_mut(link);
            if neighbor.pushes.take(now, PUSHES_MAX, Duration::from_secs(1)) {
                send(cx, links, link, ExpulsionFrame::Push(vec![expulsion.clone()]));
            } else if !std::mem::replace(&mut neighbor.is_notified, true) {
                send(cx, links, link, ExpulsionFrame::Push(Vec::new()));
            }
        }
        Ok(true)
    }

    /// Starts to pull a neighbor's table, or repeats the pull after its current one.
    pub(crate) fn pull(&mut self, cx: &mut Context, links: &Links, id: LinkId) {
        let Some(link) = links.get(id) else { return };
        let neighbor = self.neighbors.of_mut(link);
        neighbor.is_outdated = neighbor.pulling.is_some();
        if !neighbor.is_outdated {
            self.request_page(cx, links, link, MemberName::default());
        }
    }

    fn request_page(&mut self, cx: &mut Context, links: &Links, link: &Link, after: MemberName) {
        self.neighbors.of_mut(link).pulling = Some(after.clone());
        send(cx, links, link, ExpulsionFrame::Pull { digest: self.digest, after });
    }

    pub(crate) fn on_frame(
        &mut self,
        cx: &mut Context,
        links: &Links,
        now: Time,
        from: LinkId,
        frame: ExpulsionFrame,
    ) {
        let Some(link) = links.get(from) else { return };
        let neighbor = self.neighbors.of_mut(link);
        match frame {
            ExpulsionFrame::Pull { .. } if !neighbor.pulls.take(now, 2 * PULLS_MAX, RATE_WINDOW) => {
                cx.report_violation(from, "too many pulls of expulsions");
            }
            ExpulsionFrame::Pull { digest, after } => {
                neighbor.is_notified &= !after.as_str().is_empty();
                let page = self.page(after, digest != self.digest);
                send(cx, links, link, page);
            }
            ExpulsionFrame::Push(expulsions) if expulsions.is_empty() => self.pull(cx, links, from),
            ExpulsionFrame::Push(expulsions) => self.receive(cx, now, link, expulsions),
            ExpulsionFrame::Page { expulsions, is_last } => {
                let Some(after) = neighbor.pulling.take() else { return };
                let next =
                    expulsions.last().map(|last| last.name.clone()).filter(|next| !is_last && *next > after);
                let next =
                    next.or_else(|| std::mem::take(&mut neighbor.is_outdated).then(MemberName::default));
                self.receive(cx, now, link, expulsions);
                if let Some(next) = next {
                    self.request_page(cx, links, link, next);
                }
            }
            _ => {}
        }
    }

    fn page(&self, after: MemberName, differs: bool) -> ExpulsionFrame {
        let rest =
            self.table.range((Bound::Excluded((after, true)), Bound::Unbounded)).map(|(_, entry)| entry);
        let mut rest = rest.take_while(|_| differs).peekable();
        let mut expulsions: Vec<_> = rest.by_ref().take(EXPULSIONS_PER_FRAME_MAX - 1).cloned().collect();
        // The next page begins with another name.
        let twin = rest.next_if(|next| expulsions.last().is_some_and(|last| last.name == next.name));
        expulsions.extend(twin.cloned());
        ExpulsionFrame::Page { expulsions, is_last: rest.peek().is_none() }
    }

    fn receive(&mut self, cx: &mut Context, now: Time, link: &Link, mut expulsions: Vec<Expulsion>) {
        expulsions.retain(|expulsion| self.is_new(expulsion));
        for expulsion in expulsions {
            if !self.neighbors.of_mut(link).received.take(now, RECEIVED_MAX, RATE_WINDOW) {
                return cx.overloaded("expulsions of a neighbor");
            }
            cx.emit(Event::ExpulsionReceived(Box::new(expulsion)));
        }
    }

    /// A repetition by another signer replaces the original, which may have lost its validity with its signer.
    fn is_new(&self, expulsion: &Expulsion) -> bool {
        let rank = |expulsion: &Expulsion| (expulsion.through, expulsion.signed, mark(expulsion));
        self.table.get(&key(expulsion)).is_none_or(|known| rank(known) < rank(expulsion))
    }

    pub(crate) fn forget_link(&mut self, id: LinkId) {
        self.neighbors.remove(id);
    }

    pub(crate) fn check(&self, links: &Links) {
        self.neighbors.check(links);
    }
}

fn key(expulsion: &Expulsion) -> (MemberName, bool) {
    (expulsion.name.clone(), expulsion.is_unrestricted())
}

/// Returns the second half of the Ed25519 signature, which depends on a hash of the statement.
fn mark(expulsion: &Expulsion) -> [u8; 32] {
    std::array::from_fn(|index| expulsion.signature.as_bytes()[32 + index])
}

fn send(cx: &mut Context, links: &Links, to: &Link, frame: ExpulsionFrame) {
    links.send_extension(cx, to.id, &Extension::Expulsions(frame));
}
