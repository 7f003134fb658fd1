//! UDP hole punching between two members that cannot dial each other.
//!
//! A member behind NAT has only outbound links, and its neighbors see its public address. The caller sends
//! an introduction request across the mesh. The request carries the caller's address as its neighbor sees
//! it, and the reply carries the target's. The caller then dials while the target sends a packet the other
//! way, which opens its NAT mapping (after Ford, Srisuresh and Kegel, USENIX 2005; docs/protocol.md
//! section 5.11).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use peerchannel_wire::{ControlFrame, Features, Introduce, Introduced, NodeAddress, NodeId};

use super::{Direct, Env};
use crate::context::{Leaving, TokenBucket};
use crate::input::{Candidate, LinkId};
use crate::links::{Link, Links};
use crate::output::Output;
use crate::time::Time;

/// How long a question is remembered: as long as a direct message may take.
const LIFETIME: Duration = Duration::from_secs(10);

/// While a member is wanted, it is asked for so often: it may have lost its links for a moment.
const ASKED_AGAIN: Duration = Duration::from_secs(3);

/// Most questions remembered. When full, the oldest is forgotten, and its answer finds no way back.
const OPEN_MAX: usize = 1024;

/// Questions that are passed on within [`WINDOW`]: of a neighbor itself, each of which reaches the whole
/// mesh, and of all behind it, so that nobody uses up what the others have.
const OWN_MAX: usize = 64;
const OTHERS_MAX: usize = 256;

/// Neighbors to which a question of others is passed on, any of them: enough to reach everybody, and
/// with them a byte of it costs the mesh's other links less than eight.
const PASSED_MAX: usize = 7;

/// Places at which a caller may be seen: the first may be on a network of somebody's own.
const SEEN_MAX: usize = 3;

/// Different answers to a question, and those of them by one neighbor, so that nobody silences the others.
const ANSWERS_MAX: usize = 6;
const ANSWERS_OF_NEIGHBOR: usize = 2;

/// Callers to whom this node opens its router within [`WINDOW`]. That is one small packet each.
const KNOCKS_MAX: usize = 1024;

/// Callers that this node dials within [`WINDOW`], and how long it leaves each of them in peace after that.
const DIALED_MAX: usize = 32;
const DIALED_AGAIN: Duration = Duration::from_secs(10);

const WINDOW: Duration = Duration::from_secs(60);

/// Questions on their way.
#[derive(Debug, Default)]
pub(crate) struct Introductions {
    // Invariant: at most OPEN_MAX. By nonce and who is wanted.
    open: BTreeMap<(u64, NodeId), Question>,
    /// Callers to whom this node may still open its router.
    knocks: TokenBucket,
    /// Dials that others may still ask for.
    dials: TokenBucket,
    // Invariant: no more than are dialed in DIALED_AGAIN, a few more than DIALED_MAX.
    dialed: BTreeMap<NodeId, Time>,
}

#[derive(Debug)]
struct Question {
    since: Time,
    /// Where the answer goes; nobody: it is this node's own.
    from: Option<LinkId>,
    /// Where its caller was said to be.
    seen: Vec<Option<SocketAddr>>,
    /// Who answered what.
    answers: Vec<(LinkId, SocketAddr)>,
}

impl Question {
    /// Whether it names another place of its caller than before, and not one too many.
    fn is_news(&mut self, seen: Option<SocketAddr>) -> bool {
        let news = self.seen.len() < SEEN_MAX && !self.seen.contains(&seen);
        if news {
            self.seen.push(seen);
        }
        news
    }

    /// Whether an answer is news, and not one too many.
    fn is_answered(&mut self, by: LinkId, address: SocketAddr) -> bool {
        let told = |answers: &[(LinkId, SocketAddr)]| answers.iter().filter(|(link, _)| *link == by).count();
        let news = self.answers.len() < ANSWERS_MAX
            && told(&self.answers) < ANSWERS_OF_NEIGHBOR
            && self.answers.iter().all(|(_, known)| *known != address);
        if news {
            self.answers.push((by, address));
        }
        news
    }
}

impl Introductions {
    /// Takes note of a question.
    fn add(&mut self, key: (u64, NodeId), from: Option<LinkId>, now: Time) {
        self.open.retain(|_, question| now.since(question.since) < LIFETIME);
        if self.open.len() >= OPEN_MAX
            && let Some(oldest) =
                self.open.iter().min_by_key(|(_, question)| question.since).map(|(key, _)| *key)
        {
            self.open.remove(&oldest);
        }
        let question = Question { since: now, from, seen: Vec::new(), answers: Vec::new() };
        self.open.insert(key, question);
    }

    fn get(&mut self, key: (u64, NodeId), now: Time) -> Option<&mut Question> {
        self.open.get_mut(&key).filter(|question| now.since(question.since) < LIFETIME)
    }

    /// Whether this node has just asked for a member.
    fn awaits(&self, node: NodeId, now: Time) -> bool {
        let own = |question: &Question| question.from.is_none() && now.since(question.since) < ASKED_AGAIN;
        self.open.iter().any(|((_, wanted), question)| *wanted == node && own(question))
    }

    /// Whether a caller may be dialed, which counts.
    fn may_dial(&mut self, caller: NodeId, now: Time) -> bool {
        self.dialed.retain(|_, dialed| now.since(*dialed) < DIALED_AGAIN);
        let may = !self.dialed.contains_key(&caller) && self.dials.take(now, DIALED_MAX, WINDOW);
        if may {
            self.dialed.insert(caller, now);
        }
        may
    }
}

const fn introduces(link: &Link) -> bool {
    link.features.contains(Features::INTRODUCTIONS)
}

impl Direct {
    /// Has a member let this node in, or dial it, if somebody can tell it to. Says whether that may be
    /// expected.
    pub(super) fn ask_for_introduction(&mut self, env: &mut Env<'_>, now: Time, to: NodeId) -> bool {
        if self.introductions.awaits(to, now) {
            return true;
        }
        if !env.links.flooding().any(introduces) {
            return false;
        }
        let nonce = env.cx.rng.number();
        self.introductions.add((nonce, to), None, now);
        let (caller, dialable) = (env.cx.me.node, env.overlay.was_dialed());
        let question = Introduce { nonce, node: to, caller, seen: None, dialable };
        for link in self.introducers(env.links, None) {
            env.cx.send_control(link, ControlFrame::Introduce(question.clone()));
        }
        true
    }

    /// Neighbors that a question can go to.
    fn introducers(&self, links: &Links, except: Option<LinkId>) -> Vec<LinkId> {
        let neighbors = links.flooding().filter(|link| introduces(link) && Some(link.id) != except);
        neighbors.map(|link| link.id).collect()
    }

    pub(crate) fn on_introduce(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        mut question: Introduce,
    ) {
        let Some(link) = env.links.get(from) else { return };
        if !introduces(link) {
            return env.cx.report_violation(from, "an introduction on a link without the feature");
        }
        let key = (question.nonce, question.node);
        let is_wanted = question.node == env.cx.me.node;
        if question.caller == env.cx.me.node {
            return;
        }
        let is_own = link.peer == question.caller;
        if is_own {
            // Where it can be reached from outside it does not know itself.
            question.seen = Some(link.address);
        }
        // Where the caller is seen on somebody's own network it is found by nobody else.
        if let Some(known) = self.introductions.get(key, now)
            && !known.is_news(question.seen)
        {
            return;
        }
        let Some(link) = env.links.get(from) else { return };
        let allowed = if is_own {
            self.introduction_limits.of_mut(link).0.take(now, OWN_MAX, WINDOW)
        } else {
            self.introduction_limits.of_mut(link).1.take(now, OTHERS_MAX, WINDOW)
        };
        if !allowed {
            return env.cx.overloaded("introductions of a neighbor");
        }
        if self.introductions.get(key, now).is_none() {
            self.introductions.add(key, Some(from), now);
            self.introductions.get(key, now).map(|known| known.is_news(question.seen));
        }
        if is_wanted {
            return self.be_introduced(env, now, &question);
        }
        let wanted = env.links.flooding().find(|link| link.peer == question.node);
        let Some((id, knows, address)) = wanted.map(|link| (link.id, introduces(link), link.address)) else {
            let introducers = self.introducers(env.links, Some(from));
            for link in env.cx.rng.sample(introducers, PASSED_MAX) {
                env.cx.send_control(link, ControlFrame::Introduce(question.clone()));
            }
            return;
        };
        if knows {
            let answer = NodeAddress::new(question.node, [address]);
            env.cx.send_control(id, ControlFrame::Introduce(question));
            if let Some(node) = answer {
                env.cx.send_control(from, ControlFrame::Introduced(Introduced { nonce: key.0, node }));
            }
        }
    }

    /// Somebody wants to talk to this node, and cannot dial it.
    fn be_introduced(&mut self, env: &mut Env<'_>, now: Time, question: &Introduce) {
        let caller = question.caller;
        let is_welcome = env.cx.leaving == Leaving::No
            && !env.cx.is_suspended()
            && env.membership.members().is_alive(caller)
            && !env.policy.avoids(caller)
            && !env.links.reaches(caller);
        if !is_welcome {
            return;
        }
        // What others say of a caller costs it, or whoever is there, no more than it cost them.
        let seen = question.seen.and_then(|seen| NodeAddress::new(caller, [seen]));
        if let Some(address) =
            seen.as_ref().and_then(|seen| Some(*env.links.dialable_part(env.cx, seen)?.addresses().first()?))
        {
            if !self.introductions.knocks.take(now, KNOCKS_MAX, WINDOW) {
                return env.cx.overloaded("members that want to be let in");
            }
            env.cx.push_output(Output::Knock(address));
        }
        // Whoever can be dialed needs no router to let it in, which that of this node may never do.
        // Where it is seen, since its record may begin with an address of its own network.
        let own = env.membership.members().get(caller).and_then(|member| member.record.address());
        if question.dialable
            && let Some(told) = seen.or(own)
            && self.introductions.may_dial(caller, now)
        {
            self.dial_told(env, &told);
        }
    }

    pub(crate) fn on_introduced(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, answer: Introduced) {
        if !env.links.get(from).is_some_and(introduces) {
            return env.cx.report_violation(from, "an introduction on a link without the feature");
        }
        let key = (answer.nonce, answer.node.node());
        let Some(question) = self.introductions.get(key, now) else { return };
        let Some(address) = answer.node.addresses().first() else { return };
        if !question.is_answered(from, *address) {
            return; // each neighbor of the wanted one says so
        }
        let asker = question.from;
        match asker {
            Some(asker) if env.links.get(asker).is_some_and(Link::is_up) => {
                env.cx.send_control(asker, ControlFrame::Introduced(answer));
            }
            Some(_) => {}
            // Who was banned meanwhile, or is gone, is not wanted any more.
            None if self.wants(key.1) => self.dial_told(env, &answer.node),
            None => {}
        }
    }

    /// Dials a member at the first address that it is said to have.
    fn dial_told(&mut self, env: &mut Env<'_>, told: &NodeAddress) {
        if env.links.up_to(told.node()).is_some() {
            return;
        }
        if let Some(address) = env.links.dialable_part(env.cx, told) {
            let addresses = address.addresses().iter().take(1).copied().collect();
            let candidate = Candidate { node: Some(told.node()), addresses };
            self.dial_for_direct(env, told.node(), candidate);
        }
    }
}
