//! UDP hole punching between two members that cannot dial each other.
//!
//! A member behind NAT has only outbound links, and its neighbors see its public address. The member that
//! wants a link (the *caller*) floods an introduction request for the other member (the *target*). The
//! request carries the caller's public address, and the reply carries the target's. The caller then dials the
//! target. Meanwhile the target sends a packet to the caller, which opens the target's NAT mapping (after
//! Ford, Srisuresh and Kegel, USENIX 2005; docs/protocol.md section 5.11).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use peerchannel_wire::{ControlFrame, Features, Introduce, Introduced, NodeAddress, NodeId, RelayAddress};

use super::{Direct, Env};
use crate::context::{Leaving, TokenBucket};
use crate::input::{Candidate, LinkId};
use crate::links::{Link, Links};
use crate::output::Output;
use crate::time::Time;

/// Lifetime of an introduction request, equal to the timeout of a direct message.
const LIFETIME: Duration = Duration::from_secs(10);

/// Interval between retries of an unanswered introduction request for hole punching. The first request may
/// have missed its target because the target briefly had no links.
const REQUEST_RETRY: Duration = Duration::from_secs(3);

/// Maximum number of introduction requests that this node tracks. At the limit it evicts the oldest request,
/// and can no longer route replies to that request.
const OPEN_MAX: usize = 1024;

/// Maximum number of introduction requests that one neighbor may originate within [`WINDOW`]. They are
/// limited because each request is flooded to the whole mesh.
///
/// Requests that the neighbor merely forwards have a separate limit. So its own requests cannot starve the
/// forwarded ones, or the reverse.
const OWN_REQUESTS_MAX: usize = 64;
const FORWARDED_REQUESTS_MAX: usize = 256;

/// Number of random neighbors to which this node forwards an introduction request. This fanout is enough to
/// reach every member, and keeps the traffic amplification below a factor of eight.
const FORWARD_FANOUT: usize = 7;

/// Maximum number of the caller's addresses that this node stores for one introduction request. The caller is
/// the node that sent the request, and each address is the one at which a neighbor of the caller sees it.
/// Several are stored because the first may be a private address.
const SEEN_MAX: usize = 3;

/// Maximum number of distinct replies that this node accepts for one introduction request. A lower limit
/// applies to the replies from any single neighbor, so that one neighbor cannot crowd out the others.
const ANSWERS_MAX: usize = 6;
const ANSWERS_PER_NEIGHBOR_MAX: usize = 2;

/// Maximum number of hole-punching packets that this node sends within [`WINDOW`]. It sends one small packet
/// to each node that requests an introduction to it.
const HOLE_PUNCHES_MAX: usize = 1024;

/// Maximum number of dials within [`WINDOW`] that this node makes in response to introduction requests.
const DIALED_MAX: usize = 32;
const REDIAL_INTERVAL: Duration = Duration::from_secs(10);

const WINDOW: Duration = Duration::from_secs(60);

/// The introduction requests in flight, and the rate limits on the hole punches and dials that they trigger.
#[derive(Debug, Default)]
pub(crate) struct Introductions {
    // Invariant: at most `OPEN_MAX` entries. Keyed by nonce and target.
    open: BTreeMap<(u64, NodeId), Request>,
    /// Rate limit on hole-punching packets.
    hole_punches: TokenBucket,
    /// Rate limit on dials that other members request.
    dials: TokenBucket,
    // Invariant: only the dials of the last `REDIAL_INTERVAL`, at most slightly over `DIALED_MAX`.
    dialed: BTreeMap<NodeId, Time>,
}

#[derive(Debug)]
struct Request {
    since: Time,
    /// The link to which replies are forwarded, or `None` for this node's own request.
    from: Option<LinkId>,
    /// The addresses of the node that requested the introduction, as observed by its neighbors.
    seen: Vec<Option<SocketAddr>>,
    /// The replies to this introduction request. Each is the link on which the reply arrived, and the address
    /// that it reported for the requested member.
    answers: Vec<(LinkId, SocketAddr)>,
}

impl Request {
    /// Records an address at which a neighbor sees the node that requested the introduction. Returns whether
    /// the address is new and `SEEN_MAX` allows storing it.
    fn is_news(&mut self, seen: Option<SocketAddr>) -> bool {
        let news = self.seen.len() < SEEN_MAX && !self.seen.contains(&seen);
        if news {
            self.seen.push(seen);
        }
        news
    }

    /// Records a reply to this introduction request. Returns `false` if it is a duplicate, or if the request
    /// already has too many replies in total or from link `by`.
    fn record_reply(&mut self, by: LinkId, address: SocketAddr) -> bool {
        let told = |answers: &[(LinkId, SocketAddr)]| answers.iter().filter(|(link, _)| *link == by).count();
        let news = self.answers.len() < ANSWERS_MAX
            && told(&self.answers) < ANSWERS_PER_NEIGHBOR_MAX
            && self.answers.iter().all(|(_, known)| *known != address);
        if news {
            self.answers.push((by, address));
        }
        news
    }
}

impl Introductions {
    /// Records an introduction request. If `OPEN_MAX` requests are already tracked, evicts the oldest.
    fn add(&mut self, key: (u64, NodeId), from: Option<LinkId>, now: Time) {
        self.open.retain(|_, request| now.since(request.since) < LIFETIME);
        if self.open.len() >= OPEN_MAX
            && let Some(oldest) =
                self.open.iter().min_by_key(|(_, request)| request.since).map(|(key, _)| *key)
        {
            self.open.remove(&oldest);
        }
        let request = Request { since: now, from, seen: Vec::new(), answers: Vec::new() };
        self.open.insert(key, request);
    }

    fn get(&mut self, key: (u64, NodeId), now: Time) -> Option<&mut Request> {
        self.open.get_mut(&key).filter(|request| now.since(request.since) < LIFETIME)
    }

    /// Returns whether this node has recently requested an introduction to `node` for hole punching.
    fn awaits(&self, node: NodeId, now: Time) -> bool {
        let own = |request: &Request| request.from.is_none() && now.since(request.since) < REQUEST_RETRY;
        self.open.iter().any(|((_, wanted), request)| *wanted == node && own(request))
    }

    /// Returns whether the rate limits allow dialing `caller`, a node that requested an introduction to this
    /// node. If so, counts the dial against those limits.
    fn may_dial(&mut self, caller: NodeId, now: Time) -> bool {
        self.dialed.retain(|_, dialed| now.since(*dialed) < REDIAL_INTERVAL);
        let may = !self.dialed.contains_key(&caller) && self.dials.take(now, DIALED_MAX, WINDOW);
        if may {
            self.dialed.insert(caller, now);
        }
        may
    }
}

const fn supports_introductions(link: &Link) -> bool {
    link.features.contains(Features::INTRODUCTIONS)
}

impl Direct {
    /// Asks the neighbors to introduce this node to the member `to`. That member then punches a hole or dials
    /// this node. Returns `false` if no neighbor supports introductions.
    pub(super) fn request_introduction(&mut self, env: &mut Env<'_>, now: Time, to: NodeId) -> bool {
        if self.introductions.awaits(to, now) {
            return true;
        }
        if !env.links.flooding().any(supports_introductions) {
            return false;
        }
        let nonce = env.cx.rng.number();
        self.introductions.add((nonce, to), None, now);
        let (caller, dialable) = (env.cx.me.node, env.overlay.was_dialed());
        let request = Introduce { nonce, node: to, caller, seen: None, dialable };
        for link in self.introducers(env.links, None) {
            env.cx.send_control(link, ControlFrame::Introduce(request.clone()));
        }
        true
    }

    /// Returns the neighbors that support introductions.
    fn introducers(&self, links: &Links, except: Option<LinkId>) -> Vec<LinkId> {
        let neighbors =
            links.flooding().filter(|link| supports_introductions(link) && Some(link.id) != except);
        neighbors.map(|link| link.id).collect()
    }

    pub(crate) fn on_introduce(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        mut request: Introduce,
    ) {
        let Some(link) = env.links.get(from) else { return };
        if !supports_introductions(link) {
            return env.cx.report_violation(from, "an introduction on a link without the feature");
        }
        let key = (request.nonce, request.node);
        let is_wanted = request.node == env.cx.me.node;
        if request.caller == env.cx.me.node {
            return;
        }
        let is_own = link.peer == request.caller;
        if is_own {
            // The caller does not know its own public address.
            request.seen = Some(link.address);
        }
        // Forward a repeated request if it has a new address, as the first one may be private.
        if let Some(known) = self.introductions.get(key, now)
            && !known.is_news(request.seen)
        {
            return;
        }
        let Some(link) = env.links.get(from) else { return };
        let allowed = if is_own {
            self.introduction_limits.of_mut(link).0.take(now, OWN_REQUESTS_MAX, WINDOW)
        } else {
            self.introduction_limits.of_mut(link).1.take(now, FORWARDED_REQUESTS_MAX, WINDOW)
        };
        if !allowed {
            return env.cx.overloaded("introductions of a neighbor");
        }
        if self.introductions.get(key, now).is_none() {
            self.introductions.add(key, Some(from), now);
            self.introductions.get(key, now).map(|known| known.is_news(request.seen));
        }
        if is_wanted {
            return self.accept_introduction(env, now, &request);
        }
        let wanted = env.links.flooding().find(|link| link.peer == request.node);
        let Some((id, knows, address)) =
            wanted.map(|link| (link.id, supports_introductions(link), link.address))
        else {
            let introducers = self.introducers(env.links, Some(from));
            for link in env.cx.rng.sample(introducers, FORWARD_FANOUT) {
                env.cx.send_control(link, ControlFrame::Introduce(request.clone()));
            }
            return;
        };
        if knows {
            let answer = NodeAddress::new(request.node, [address]);
            env.cx.send_control(id, ControlFrame::Introduce(request));
            if let Some(node) = answer {
                env.cx.send_control(from, ControlFrame::Introduced(Introduced { nonce: key.0, node }));
            }
        }
    }

    /// Handles an introduction request whose target is this node. Sends a hole-punching packet to the
    /// requesting node, and also dials that node if possible.
    fn accept_introduction(&mut self, env: &mut Env<'_>, now: Time, request: &Introduce) {
        let caller = request.caller;
        let is_welcome = env.cx.leaving == Leaving::No
            && !env.cx.is_suspended()
            && env.membership.members().is_alive(caller)
            && !env.policy.avoids(caller)
            && !env.links.reaches(caller);
        if !is_welcome {
            return;
        }
        // The address is unverified. To prevent amplification, send it no more than the request's size.
        let seen = request.seen.and_then(|seen| NodeAddress::new(caller, [seen]));
        if let Some(address) = seen
            .as_ref()
            .and_then(|seen| Some(*env.links.dialable_addresses(env.cx, seen)?.addresses().first()?))
        {
            if !self.introductions.hole_punches.take(now, HOLE_PUNCHES_MAX, WINDOW) {
                return env.cx.overloaded("members that want to be let in");
            }
            env.cx.push_output(Output::Knock(address));
        }
        // Dial a dialable caller, because hole punching may never work with this node's NAT. Prefer the
        // observed address, since the caller's record may begin with a private one.
        let own = env.membership.members().get(caller).and_then(|member| member.record.address());
        let is_relay = |entry: &SocketAddr| RelayAddress::from_entry(*entry).is_some();
        if let Some(own) = own.as_ref().filter(|own| own.addresses().iter().all(is_relay)) {
            // A caller without UDP cannot dial this node, but can be dialed through its relays.
            if self.introductions.may_dial(caller, now) {
                let candidate = Candidate { node: Some(caller), addresses: own.addresses().to_vec() };
                self.dial_for_direct(env, caller, candidate);
            }
        } else if request.dialable
            && let Some(told) = seen.or(own)
            && self.introductions.may_dial(caller, now)
        {
            self.dial_reported_address(env, &told);
        }
    }

    pub(crate) fn on_introduced(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, answer: Introduced) {
        if !env.links.get(from).is_some_and(supports_introductions) {
            return env.cx.report_violation(from, "an introduction on a link without the feature");
        }
        let key = (answer.nonce, answer.node.node());
        let Some(request) = self.introductions.get(key, now) else { return };
        let Some(address) = answer.node.addresses().first() else { return };
        if !request.record_reply(from, *address) {
            return; // every neighbor of the target replies
        }
        let asker = request.from;
        match asker {
            Some(asker) if env.links.get(asker).is_some_and(Link::is_up) => {
                env.cx.send_control(asker, ControlFrame::Introduced(answer));
            }
            Some(_) => {}
            // The target may have been banned or have left meanwhile.
            None if self.wants(key.1) => self.dial_reported_address(env, &answer.node),
            None => {}
        }
    }

    /// Dials a member at the first of its reported addresses.
    fn dial_reported_address(&mut self, env: &mut Env<'_>, told: &NodeAddress) {
        if env.links.up_to(told.node()).is_some() {
            return;
        }
        if let Some(address) = env.links.dialable_addresses(env.cx, told) {
            let addresses = address.addresses().iter().take(1).copied().collect();
            let candidate = Candidate { node: Some(told.node()), addresses };
            self.dial_for_direct(env, told.node(), candidate);
        }
    }
}
