//! The querier half of mDNS: decides when to query, and caches the answers. It does no IO.
//!
//! A responder multicasts a record at most once per second (RFC 6762 section 6), which would delay a node
//! that starts right after another. The first queries are therefore also sent as one-shot queries, which are
//! answered at once by unicast (section 5.1). After those, only lookups cause queries.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use peerchannel_wire::NodeId;

use crate::lan::cache::{Cache, INSTANCES_MAX, Sighting};
use crate::lan::link::{Interfaces, LinkId};
use crate::lan::own::OwnAddresses;
use crate::lan::packet::{self, Response};
use crate::lan::record::{InstanceName, Tag};
use crate::lan::sockets::{Destination, Transmits};
use crate::resolver::Found;

/// Minimum interval between queries (RFC 6762 section 5.2).
const QUERY_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Time after a query in which answers are expected: twice their random delay (RFC 6762 section 6).
const ANSWERS_WITHIN: Duration = Duration::from_millis(250);

/// Time for which any host's query serves the lookups of a mesh with cached instances (a guess). Answers are
/// multicast, so the number of queries need not grow with the number of nodes (RFC 6762 section 7.3).
const QUERY_SHARED_FOR: Duration = Duration::from_secs(10);

/// Number of queries after the first lookup or on a new link. The second one covers packet loss.
const INITIAL_QUERIES: u8 = 2;

/// Maximum number of instances that are queried by name after each query, because their answers lacked
/// records (a guess). Only a responder with more instances than fit into a packet omits records.
const FOLLOW_UPS_MAX: usize = 256;

/// Maximum number of meshes whose instances a full cache prefers. The oldest is dropped.
const WANTED_MAX: usize = 256;

/// Tracks the announcements on the local network.
#[derive(Debug, Default)]
pub(super) struct Browser {
    cache: Cache,
    own: OwnAddresses,
    /// The meshes that were looked up.
    wanted: Vec<Tag>,
    /// When this process last sent a query.
    asked: Option<Instant>,
    /// When any process last sent a query.
    observed: Option<Instant>,
    due: Option<Instant>,
    initial_queries_left: u8,
    follow_ups_left: usize,
    /// Number of instances that the full cache has evicted.
    evicted: usize,
}

impl Browser {
    /// Schedules a query for a lookup, unless the cache is current and `has_nodes` of the mesh.
    pub(super) fn look_up(&mut self, now: Instant, tag: Tag, has_nodes: bool) {
        if self.wanted.is_empty() {
            self.initial_queries_left = INITIAL_QUERIES;
        }
        if !self.wanted.contains(&tag) {
            self.wanted.insert(0, tag);
            self.wanted.truncate(WANTED_MAX);
        }
        let is_current = self.asked.is_some() && self.observed.is_some_and(|at| now < at + QUERY_SHARED_FOR);
        if !(has_nodes && is_current) {
            self.schedule(now);
        }
    }

    /// Queries again because the machine has a new link, unless there has been no lookup.
    pub(super) fn on_new_link(&mut self, now: Instant) {
        if !self.wanted.is_empty() {
            self.initial_queries_left = INITIAL_QUERIES;
            self.schedule(now);
        }
    }

    /// Records that a process has queried for all instances, and asked for multicast answers.
    pub(super) const fn on_query(&mut self, now: Instant) {
        self.observed = Some(now);
    }

    /// Caches the instances of a response from `host`. `is_own` tells the names that this process announces.
    pub(super) fn on_response(
        &mut self,
        now: Instant,
        (link, host): (LinkId, IpAddr),
        response: Response,
        is_own: impl Fn(&InstanceName) -> bool,
        transmits: &mut Transmits,
    ) {
        response.withdrawn.iter().for_each(|name| self.cache.remove(name));
        for (instance, lifetime) in response.instances {
            let mut addresses = instance.addresses(link);
            let (mut node, mut further) = (Some(instance.properties.node), instance.properties.further);
            if is_own(&instance.name) {
                // What remains belongs to a clone. Its id is omitted, because a node refuses to dial its own.
                self.own.remove_from(&mut addresses);
                self.own.remove_from(&mut further);
                node = None;
            }
            if !addresses.is_empty() {
                let (tag, expires) = (instance.properties.tag, now + lifetime);
                self.insert(instance.name, Sighting { tag, node, host, link, addresses, further, expires });
            }
        }
        let unknown = response.incomplete.iter().filter(|name| !self.cache.contains(name));
        for name in unknown.take(self.follow_ups_left) {
            self.follow_ups_left -= 1;
            transmits.push(Destination::OneShot(link), packet::instance_query(name));
        }
    }

    /// Sends the query that is due, if any.
    pub(super) fn on_timeout(&mut self, now: Instant, interfaces: &Interfaces, transmits: &mut Transmits) {
        if self.due.take_if(|due| *due <= now).is_none() {
            return;
        }
        for link in interfaces.links() {
            let query = packet::browse_query(self.cache.fresh_on(link, now));
            if self.initial_queries_left > 0 {
                transmits.push(Destination::OneShot(link), query.clone());
            }
            transmits.push(Destination::Group(link), query);
        }
        (self.asked, self.observed, self.follow_ups_left) = (Some(now), Some(now), FOLLOW_UPS_MAX);
        self.initial_queries_left = self.initial_queries_left.saturating_sub(1);
        if self.initial_queries_left > 0 {
            self.schedule(now);
        }
    }

    /// Removes the instances that have expired, or whose link is gone.
    pub(super) fn expire(&mut self, now: Instant, interfaces: &Interfaces) {
        self.cache.expire(now, |link| interfaces.address_on(link).is_some());
    }

    /// Records addresses that this process announces. They distinguish its own announcements from those of
    /// another process with the same identity.
    pub(super) fn note_own(&mut self, addresses: impl Iterator<Item = SocketAddr>) {
        self.own.add(addresses);
    }

    /// Returns at most `max` discovered nodes of a mesh, without those that are `excluded`.
    pub(super) fn sample(&self, tag: Tag, max: usize, excluded: &[NodeId]) -> Vec<Found> {
        self.cache.sample(tag, max, excluded)
    }

    /// Returns how long a lookup that has just found a node should wait for more.
    pub(super) fn answers_pending_for(&self, now: Instant) -> Duration {
        self.asked.map_or(Duration::ZERO, |asked| (asked + ANSWERS_WITHIN).duration_since(now))
    }

    pub(super) const fn poll_timeout(&self) -> Option<Instant> {
        self.due
    }

    fn schedule(&mut self, now: Instant) {
        self.due = Some(self.asked.map_or(now, |asked| now.max(asked + QUERY_INTERVAL_MIN)));
    }

    fn insert(&mut self, name: InstanceName, sighting: Sighting) {
        let (before, host) = (self.evicted, sighting.host);
        self.evicted = before.saturating_add(self.cache.insert(name, sighting, &self.wanted));
        // Logging at each doubling keeps a flood out of the log.
        if self.evicted.checked_ilog2() > before.checked_ilog2() {
            tracing::warn!(
                evicted = self.evicted, limit = INSTANCES_MAX, last_sender = %host,
                "the local network announces more nodes than the mDNS cache holds"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lan::record::Instance;

    const LINK: LinkId = LinkId::v4(2);
    const SECOND: Duration = Duration::from_secs(1);

    fn tag() -> Tag {
        Instance::numbered(1, 1).properties.tag
    }

    fn sent(browser: &mut Browser, now: Instant) -> Vec<Destination> {
        let mut transmits = Transmits::default();
        browser.on_timeout(now, &Interfaces::of(&[(LINK.index, "192.0.2.1")]), &mut transmits);
        transmits.into_iter().map(|(to, _)| to).collect()
    }

    /// Passes a response to the browser, and returns the number of packets that it sends in return.
    fn receive(browser: &mut Browser, response: Response, is_own: bool) -> usize {
        let mut transmits = Transmits::default();
        let from = (LINK, [192, 0, 2, 7].into());
        browser.on_response(Instant::now(), from, response, |_| is_own, &mut transmits);
        transmits.into_iter().count()
    }

    #[test]
    fn first_queries_also_ask_for_unicast_answers() {
        let (mut browser, start) = (Browser::default(), Instant::now());
        let both = [Destination::OneShot(LINK), Destination::Group(LINK)];
        browser.look_up(start, tag(), false);
        assert_eq!(sent(&mut browser, start), both);
        browser.look_up(start, tag(), false);
        assert_eq!(sent(&mut browser, start + SECOND / 2), []);
        assert_eq!(sent(&mut browser, start + SECOND), both);
        assert_eq!(browser.poll_timeout(), None);
        browser.look_up(start + 2 * SECOND, tag(), false);
        assert_eq!(sent(&mut browser, start + 2 * SECOND), [Destination::Group(LINK)]);
        assert_eq!(browser.answers_pending_for(start + 2 * SECOND), ANSWERS_WITHIN);
    }

    #[test]
    fn query_of_another_host_serves_a_mesh_with_cached_nodes() {
        let (mut browser, start) = (Browser::default(), Instant::now());
        browser.look_up(start, tag(), false);
        sent(&mut browser, start);
        sent(&mut browser, start + SECOND);
        browser.on_query(start + 60 * SECOND);
        browser.look_up(start + 65 * SECOND, tag(), true);
        assert_eq!(browser.poll_timeout(), None);
        browser.look_up(start + 70 * SECOND, tag(), true);
        assert_eq!(browser.poll_timeout(), Some(start + 70 * SECOND));
    }

    #[test]
    fn incomplete_answers_cause_a_bounded_number_of_queries() {
        let (mut browser, start) = (Browser::default(), Instant::now());
        let incomplete = || Response {
            incomplete: (0..200).map(|number| Instance::numbered(1, number).name).collect(),
            ..Response::default()
        };
        assert_eq!(receive(&mut browser, incomplete(), false), 0, "nothing was asked");
        browser.look_up(start, tag(), false);
        sent(&mut browser, start);
        let queries: usize = (0..3).map(|_| receive(&mut browser, incomplete(), false)).sum();
        assert_eq!(queries, FOLLOW_UPS_MAX);
    }

    #[test]
    fn own_announcement_does_not_replace_that_of_a_clone() {
        let (mut browser, own) = (Browser::default(), Instance::numbered(1, 1));
        browser.note_own(own.addresses(LINK).into_iter());
        let clone = Instance { port: 4001, ..own.clone() };
        for instance in [clone.clone(), own] {
            receive(
                &mut browser,
                Response { instances: vec![(instance, SECOND)], ..Response::default() },
                true,
            );
        }
        assert_eq!(
            browser.sample(tag(), 16, &[clone.properties.node]),
            [Found::at(clone.addresses(LINK)[0])]
        );
    }
}
