//! Neighbors are chosen by what they send, where some send nothing.
//!
//! Where most members are one attacker's, who pass nothing on and tell of nobody but each other, a node
//! that draws its neighbors from all members has one or two who help, and a mesh of such nodes falls apart.
//! So for a while after a neighbor kept a message back a node is *choosy*: it tells those who send it
//! messages of the others who do, and dials first whom they name. A neighbor that never sent any makes room
//! for others, and one that did goes last (docs/protocol.md section 3.5).

use std::borrow::Cow;
use std::time::Duration;

use peerchannel_wire::{LinkKind, NodeAddress, Shuffle};

use super::candidate::Source;
use super::certificate_limit::{Beside, RESOLVE_WITHIN};
use crate::context::{CandidateKey, Timer};
use crate::input::{Candidate, LinkId};
use crate::links::Link;
use crate::membership::takes_break;
use crate::node::Node;
use crate::policy::CHOOSY_FOR;
use crate::time::Time;

/// Nodes that are remembered because a neighbor that helps named them. When full, the oldest makes room.
const NAMED_MAX: usize = 16;

/// So long a neighbor has for its first message: it is asked for one as soon as it is compared with (a guess).
const TRIED_FOR: Duration = Duration::from_secs(5);

/// Dials of them at a time.
const DIALS: usize = 2;

/// What is known of a neighbor's use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Worth {
    /// It left a question open, or never sent a message though it had its chance.
    Useless,
    /// Nothing, or this node does not mind.
    Open,
    /// It sends messages.
    Helps,
}

impl Node {
    /// A neighbor that helps names others: they are dialed before all others. What it only passes on is not
    /// its word.
    pub(crate) fn learn_helpers(&mut self, now: Time, from: LinkId, shuffle: &Shuffle) {
        if !self.is_choosy(now) || !self.helps(from) {
            return;
        }
        for told in shuffle.nodes() {
            let node = told.address.node();
            if node == self.me.node || self.avoids(node) || self.links.reaches(node) {
                continue;
            }
            let Some(address) = self.sane(&told.address).map(Cow::into_owned) else { continue };
            let named = &mut self.neighborhood.named;
            named.retain(|known| known.node() != node);
            if named.len() >= NAMED_MAX {
                named.pop_front();
            }
            named.push_back(address);
        }
    }

    fn helpers(&self) -> usize {
        self.links.flooding().filter(|link| self.helps(link.id)).count()
    }

    /// Whether this node is choosy, and less than half of the neighbors it wants help.
    pub(crate) fn lacks_helpers(&self, now: Time) -> bool {
        self.is_choosy(now) && self.helpers() < self.config.neighbors_target / 2
    }

    /// Whether somebody is to be dialed who may help: whom a neighbor that does named at once, and anybody
    /// else now and then.
    pub(crate) fn wants_helper(&mut self, now: Time) -> bool {
        if !self.lacks_helpers(now) {
            self.neighborhood.helpers = Beside::default();
            return false;
        }
        if self.neighborhood.named.iter().any(|address| self.may_help(now, address)) {
            return self.candidates.promising(now) < DIALS;
        }
        let helpers = self.helpers();
        self.neighborhood.helpers.is_due(now, helpers, &mut self.chance)
    }

    fn may_help(&self, now: Time, address: &NodeAddress) -> bool {
        let node = address.node();
        let able = !self.avoids(node) && !self.links.reaches(node) && !self.leaves_alone(node);
        able && self.candidates.may_dial(node, now)
    }

    /// Whom a neighbor that helps named, to be dialed before all others.
    pub(crate) fn choose_helper(&mut self, now: Time) -> Option<CandidateKey> {
        if !self.lacks_helpers(now) {
            return None;
        }
        let Some(index) = self.neighborhood.named.iter().rposition(|address| self.may_help(now, address))
        else {
            return self.choose_stranger(now);
        };
        let chosen = self.neighborhood.named.remove(index)?;
        let candidate = Candidate { node: Some(chosen.node()), addresses: chosen.addresses().to_vec() };
        self.candidates.add(candidate, Source::Hearsay, now, &mut self.chance);
        Some(CandidateKey::Node(chosen.node()))
    }

    /// Anybody: who is near, or often named, may be so on purpose. An attacker's nodes tell of each other as
    /// often as they like, and resolvers name each node once: whom these named comes first.
    fn choose_stranger(&mut self, now: Time) -> Option<CandidateKey> {
        let linked = self.links.flooding().next().is_some();
        let (links, bans, avoided, members) = (&self.links, &self.bans, &self.avoided, &self.members);
        let rests = |node| linked && takes_break(members, node);
        let skip = |node| links.reaches(node) || bans.has(node) || avoided.has(node) || rests(node);
        let heard = |node| self.candidates.is_hearsay(node);
        let named =
            self.candidates.eligible(1, now, &mut self.chance, |node| skip(node) || heard(node)).pop();
        let chosen = named.or_else(|| self.candidates.eligible(1, now, &mut self.chance, skip).pop());
        // Who gets no messages at all looks for new names even while there are old ones.
        let surrounded = self.is_surrounded(now);
        if !self.resolving && (surrounded || named.is_none()) {
            let pause = if surrounded { RESOLVE_WITHIN } else { self.neighborhood.helpers.pause };
            self.timers.set_by(Timer::Resolve, now + pause.max(RESOLVE_WITHIN));
        }
        chosen
    }

    /// A neighbor that makes room for somebody else: it never sent a message though it had the time.
    pub(crate) fn useless_neighbor(&self, now: Time, neighbors: &[LinkId], kind: LinkKind) -> Option<LinkId> {
        if kind == LinkKind::Trial || !self.is_choosy(now) {
            return None;
        }
        let links = neighbors.iter().filter_map(|id| self.links.get(*id));
        let useless = |link: &&Link| self.worth(now, link) == Worth::Useless;
        links.filter(useless).min_by_key(|link| (link.since, link.id)).map(|link| link.id)
    }

    /// Since when a neighbor had its chance, where that counts: of those that do not help the oldest goes first.
    pub(crate) fn turn(&self, now: Time, link: &Link) -> Option<Time> {
        (self.is_choosy(now) && !self.helps(link.id)).then_some(link.since)
    }

    /// What a neighbor is worth when there are too many.
    pub(crate) fn worth(&self, now: Time, link: &Link) -> Worth {
        if !self.is_choosy(now) {
            Worth::Open
        } else if self.helps(link.id) {
            Worth::Helps
        } else if !link.mends(now)
            && (!self.scores.of(link).ignored.is_none() || self.had_its_chance(now, link))
        {
            Worth::Useless
        } else {
            Worth::Open
        }
    }

    fn had_its_chance(&self, now: Time, link: &Link) -> bool {
        let since = self.scores.selecting_since().map(|choosy| choosy.max(link.since));
        let tried = since.is_some_and(|since| now.since(since) >= TRIED_FOR);
        // There must be something that it could send.
        let talks = now.since(self.scores.last_activity()) < CHOOSY_FOR / 10;
        tried && talks && self.scores.of(link).sent.is_none() && !self.is_own_far(link)
    }
}
