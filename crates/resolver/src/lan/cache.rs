//! A bounded cache of discovered mDNS instances, by name.
//!
//! Any host can announce unlimited names. Hosts therefore take turns, both in what a full cache retains and
//! in what a lookup returns. Among the meshes that were looked up, a host with many instances cannot displace
//! a host with few.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use peerchannel_wire::NodeId;
use peerchannel_wire::limits::NODE_ADDRESSES_MAX;
use rand::seq::SliceRandom as _;

use crate::lan::link::{LinkId, is_link_local};
use crate::lan::packet::HOST_TTL;
use crate::lan::record::{InstanceName, Tag};
use crate::resolver::Found;

/// Maximum number of cached instances: four times the number of nodes at a large LAN party.
pub(super) const INSTANCES_MAX: usize = 1024;

/// Number of instances that remain after a full cache has evicted some. Evicting a batch amortizes its sort.
const INSTANCES_RETAINED: usize = INSTANCES_MAX / 8 * 7;

/// Maximum number of links on which one instance's addresses are cached (a guess). Further links are ignored.
const LINKS_MAX: usize = 8;

/// Minimum remaining lifetime of an instance that a query lists as known (RFC 6762 section 7.1).
const FRESH: Duration = Duration::from_secs(HOST_TTL as u64 / 2);

/// The instances that other processes have announced.
#[derive(Debug, Default)]
pub(super) struct Cache {
    // Any host chooses the names, so the hasher must resist hash flooding, as the default one does.
    entries: HashMap<InstanceName, Entry>,
}

/// One announcement of an instance on one link.
#[derive(Debug)]
pub(super) struct Sighting {
    pub(super) tag: Tag,
    pub(super) node: Option<NodeId>,
    /// The source address of the packet.
    pub(super) host: IpAddr,
    pub(super) link: LinkId,
    pub(super) addresses: Vec<SocketAddr>,
    pub(super) further: Vec<SocketAddr>,
    pub(super) expires: Instant,
}

#[derive(Debug)]
struct Entry {
    tag: Tag,
    node: Option<NodeId>,
    host: IpAddr,
    further: Vec<SocketAddr>,
    // Invariant: 1 to `LINKS_MAX` elements, for different links.
    links: Vec<OnLink>,
}

#[derive(Debug)]
struct OnLink {
    link: LinkId,
    addresses: Vec<SocketAddr>,
    expires: Instant,
}

impl Cache {
    /// Adds or updates an instance, and returns the number of instances that were evicted for it. Instances
    /// of meshes that are not `wanted` are evicted first.
    pub(super) fn insert(&mut self, name: InstanceName, sighting: Sighting, wanted: &[Tag]) -> usize {
        let is_full = self.entries.len() >= INSTANCES_MAX && !self.entries.contains_key(&name);
        let evicted = if is_full { self.evict(wanted) } else { 0 };
        let Sighting { tag, node, host, link, addresses, further, mut expires } = sighting;
        let mut links = self.entries.remove(&name).map_or_default(|entry| entry.links);
        if let Some(at) = links.iter().position(|known| known.link == link) {
            let known = links.swap_remove(at);
            // The short lifetime of a unicast answer does not shorten that of a multicast one.
            if known.addresses == addresses {
                expires = expires.max(known.expires);
            }
        }
        if links.len() < LINKS_MAX {
            links.push(OnLink { link, addresses, expires });
        }
        self.entries.insert(name, Entry { tag, node, host, further, links });
        evicted
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Removes an instance that its node has withdrawn.
    pub(super) fn remove(&mut self, name: &InstanceName) {
        self.entries.remove(name);
    }

    /// Removes the addresses that have expired, or whose link no longer `exists`.
    pub(super) fn expire(&mut self, now: Instant, exists: impl Fn(LinkId) -> bool) {
        self.entries.retain(|_, entry| {
            entry.links.retain(|known| now < known.expires && exists(known.link));
            !entry.links.is_empty()
        });
    }

    /// Shortens all lifetimes by `time`, which has passed without advancing the monotonic clock.
    pub(super) fn age(&mut self, now: Instant, time: Duration) {
        for known in self.entries.values_mut().flat_map(|entry| &mut entry.links) {
            known.expires = now + known.expires.duration_since(now).saturating_sub(time);
        }
    }

    /// Returns whether an instance need not answer a query on `link`.
    pub(super) fn is_fresh(&self, name: &InstanceName, link: LinkId, now: Instant) -> bool {
        self.entries.get(name).is_some_and(|entry| entry.is_fresh(link, now))
    }

    /// Returns the instances that need not answer a query on `link`.
    pub(super) fn fresh_on(&self, link: LinkId, now: Instant) -> impl Iterator<Item = &InstanceName> {
        self.entries.iter().filter(move |(_, entry)| entry.is_fresh(link, now)).map(|(name, _)| name)
    }

    /// Returns a random sample of at most `max` instances of one mesh, without the nodes that are `excluded`.
    pub(super) fn sample(&self, tag: Tag, max: usize, excluded: &[NodeId]) -> Vec<Found> {
        let is_match =
            |entry: &&Entry| entry.tag == tag && !entry.node.is_some_and(|node| excluded.contains(&node));
        let mut entries: Vec<_> = self.entries.values().filter(is_match).collect();
        entries.shuffle(&mut rand::rng());
        let mut turns = Turns::default();
        let mut entries: Vec<_> = entries.into_iter().map(|entry| (turns.take(entry.host), entry)).collect();
        entries.sort_by_key(|(turn, _)| *turn);
        entries.iter().take(max).map(|(_, entry)| entry.found()).collect()
    }

    fn evict(&mut self, wanted: &[Tag]) -> usize {
        let mut entries: Vec<_> = self.entries.drain().collect();
        let mut turns = Turns::default();
        entries.sort_by_cached_key(|(_, entry)| (!wanted.contains(&entry.tag), turns.take(entry.host)));
        let evicted = entries.len().saturating_sub(INSTANCES_RETAINED);
        self.entries.extend(entries.into_iter().take(INSTANCES_RETAINED));
        evicted
    }
}

impl Entry {
    fn is_fresh(&self, link: LinkId, now: Instant) -> bool {
        self.links.iter().any(|known| known.link == link && known.expires > now + FRESH)
    }

    fn found(&self) -> Found {
        let mut on_links: Vec<_> = self.links.iter().flat_map(|known| &known.addresses).collect();
        // Loopback is the shortest path, and is announced only on this machine.
        on_links.sort_by_key(|address| (!address.ip().is_loopback(), is_link_local(address.ip()), **address));
        let mut addresses = Vec::new();
        for address in on_links.into_iter().chain(&self.further) {
            if addresses.len() < NODE_ADDRESSES_MAX && !addresses.contains(address) {
                addresses.push(*address);
            }
        }
        Found { node: self.node, addresses }
    }
}

/// Numbers each host's instances from 1. Sorting by that number interleaves the hosts.
#[derive(Default)]
struct Turns(HashMap<IpAddr, usize>);

impl Turns {
    fn take(&mut self, host: IpAddr) -> usize {
        let turn = self.0.entry(host).or_default();
        *turn += 1;
        *turn
    }
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::MeshKey;

    use super::*;

    const LIFETIME: Duration = Duration::from_secs(120);

    fn tag(byte: u8) -> Tag {
        Tag::of(MeshKey::from_bytes([byte; 32]))
    }

    fn name(number: usize) -> InstanceName {
        InstanceName::from_label(number.to_string().as_bytes())
    }

    fn address(host: u32) -> SocketAddr {
        (std::net::Ipv4Addr::from(0x0a00_0001 + host), 4000).into()
    }

    fn sighting(mesh: u8, host: u32) -> Sighting {
        Sighting {
            tag: tag(mesh),
            node: None,
            host: address(host).ip(),
            link: LinkId::v4(1),
            addresses: vec![address(host)],
            further: Vec::new(),
            expires: Instant::now() + LIFETIME,
        }
    }

    fn found(cache: &Cache, mesh: u8) -> Vec<Found> {
        cache.sample(tag(mesh), 16, &[])
    }

    #[test]
    fn cache_reflects_updated_and_removed_announcements() {
        let mut cache = Cache::default();
        cache.insert(name(1), sighting(1, 1), &[]);
        cache.insert(name(1), sighting(1, 2), &[]);
        cache.insert(name(2), sighting(2, 3), &[]);
        assert_eq!(found(&cache, 1), [Found::at(address(2))]);
        cache.remove(&name(1));
        assert_eq!(found(&cache, 1), []);
        assert_eq!(found(&cache, 2), [Found::at(address(3))]);
    }

    #[test]
    fn addresses_of_several_links_are_merged_until_they_expire_or_their_link_is_gone() {
        let mut cache = Cache::default();
        for index in 0..20 {
            cache.insert(name(1), Sighting { link: LinkId::v4(index), ..sighting(1, index) }, &[]);
        }
        assert_eq!(found(&cache, 1)[0].addresses.len(), LINKS_MAX);
        cache.expire(Instant::now(), |link| link.index == 3);
        assert_eq!(found(&cache, 1), [Found::at(address(3))]);
        cache.expire(Instant::now() + LIFETIME, |_| true);
        assert_eq!(found(&cache, 1), []);
    }

    #[test]
    fn flood_stays_bounded_and_displaces_no_other_host() {
        let check = |flood: &dyn Fn(u32) -> Sighting| {
            let (mut cache, mut evicted) = (Cache::default(), 0);
            cache.insert(name(0), sighting(1, 0), &[tag(1)]);
            for number in 1..=10_000 {
                evicted += cache.insert(name(number as usize), flood(number), &[tag(1)]);
                assert!(cache.entries.len() <= INSTANCES_MAX);
            }
            assert_eq!(evicted + cache.entries.len(), 10_001);
            assert!(found(&cache, 1).contains(&Found::at(address(0))));
        };
        check(&|_| sighting(1, 1));
        check(&|host| sighting(2, host));
    }
}
