//! The responder half of mDNS: announces this process's registrations and answers queries. It does no IO.
//!
//! Its state grows only with the registrations and the links, never with what other hosts send. Names are not
//! probed (RFC 6762 section 8.1), because each is a hash of a node id and a mesh, and therefore unique.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use peerchannel_wire::{MeshKey, NodeId};

use crate::lan::announced::Announced;
use crate::lan::link::{Interfaces, LinkId};
use crate::lan::packet::{self, Purpose, Query};
use crate::lan::record::{Instance, InstanceName, Properties, Tag};
use crate::lan::sockets::{Destination, Transmits};
use crate::resolver::{Registration, ResolverError};

/// Maximum number of registrations, which is enough for all meshes of a process with a few identities. A
/// query costs one packet for each.
const REGISTRATIONS_MAX: usize = 256;

/// Minimum interval between multicasts of a record on one link (RFC 6762 section 6).
const MULTICAST_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Maximum number of unicast answers per second (a guess). Beyond it, queriers rely on multicast answers.
const UNICASTS_PER_SECOND_MAX: usize = 512;

/// Delay before a goodbye is repeated, in case it was lost. Releases 0.1.0 and 0.2.0 use the same delay.
const GOODBYE_REPEAT_AFTER: Duration = Duration::from_millis(120);

/// This process's registrations.
#[derive(Debug)]
pub(super) struct Responder {
    /// See `LanOptions::listening`.
    listening: Option<SocketAddr>,
    services: BTreeMap<InstanceName, Service>,
    /// The registrations that were just withdrawn, each with the time of its second goodbye.
    withdrawn: BTreeMap<InstanceName, (Instant, Service)>,
    /// When to multicast the service type on each link.
    type_pacing: BTreeMap<LinkId, Pacing>,
    /// The start of the current second of unicast answers, and their number.
    unicasts: Option<(Instant, usize)>,
}

#[derive(Debug)]
struct Service {
    registration: Registration,
    /// The records on each link on which the node has an address.
    links: BTreeMap<LinkId, (Instance, Pacing)>,
}

/// The multicast schedule of one set of records on one link.
#[derive(Debug, Default)]
struct Pacing {
    sent: Option<Instant>,
    due: Option<Instant>,
    /// Whether the next multicast is an announcement, which is sent twice (RFC 6762 section 8.3).
    repeats: bool,
}

impl Responder {
    pub(super) const fn new(listening: Option<SocketAddr>) -> Self {
        Self {
            listening,
            services: BTreeMap::new(),
            withdrawn: BTreeMap::new(),
            type_pacing: BTreeMap::new(),
            unicasts: None,
        }
    }

    /// Adds or replaces a registration, and schedules its announcement.
    pub(super) fn register(
        &mut self,
        now: Instant,
        registration: &Registration,
        interfaces: &Interfaces,
    ) -> Result<(), ResolverError> {
        let name = InstanceName::of(registration.mesh, registration.node);
        if Announced::new(&registration.addresses, self.listening, interfaces).records.is_empty() {
            return Err(ResolverError::BadRequest { reason: "no address can be dialed".to_owned() });
        }
        if self.services.len() >= REGISTRATIONS_MAX && !self.holds(&name) {
            let reason = format!("one LAN resolver holds at most {REGISTRATIONS_MAX} registrations");
            return Err(ResolverError::BadRequest { reason });
        }
        let mut service = Service { registration: registration.clone(), links: BTreeMap::new() };
        service.update(now, self.listening, interfaces);
        self.withdrawn.remove(&name);
        self.services.insert(name, service);
        Ok(())
    }

    /// Withdraws a registration, if it exists, and schedules the repetition of its goodbye.
    pub(super) fn unregister(&mut self, now: Instant, name: &InstanceName, transmits: &mut Transmits) {
        if let Some(service) = self.services.remove(name) {
            service.withdraw(transmits);
            self.withdrawn.insert(name.clone(), (now + GOODBYE_REPEAT_AFTER, service));
        }
    }

    /// Withdraws all registrations with a single goodbye each, so that an exit need not wait.
    pub(super) fn unregister_all(&mut self, transmits: &mut Transmits) {
        std::mem::take(&mut self.services).into_values().for_each(|service| service.withdraw(transmits));
    }

    /// Schedules announcements on the links that are new, or whose records have changed.
    pub(super) fn on_interfaces_changed(&mut self, now: Instant, interfaces: &Interfaces) {
        self.services.values_mut().for_each(|service| service.update(now, self.listening, interfaces));
        self.type_pacing.retain(|link, _| interfaces.address_on(*link).is_some());
    }

    /// Schedules the multicast answers to a query for `at`, or for when the rate limit admits them.
    pub(super) fn on_query(&mut self, at: Instant, link: LinkId, query: &Query) {
        for (instance, pacing) in
            self.services.values_mut().filter_map(|service| service.links.get_mut(&link))
        {
            if query.asks_for(&instance.name) {
                pacing.schedule(at);
            }
        }
        if query.lists_types && self.instances_on(link).next().is_some() {
            self.type_pacing.entry(link).or_default().schedule(at);
        }
    }

    /// Answers a one-shot query by unicast (RFC 6762 section 6.7).
    pub(super) fn on_one_shot_query(
        &mut self,
        now: Instant,
        (link, querier): (LinkId, SocketAddr),
        query: &Query,
        transmits: &mut Transmits,
    ) {
        let current = self.unicasts.filter(|(since, _)| now < *since + Duration::from_secs(1));
        let (since, mut count) = current.unwrap_or((now, 0));
        let purpose = Purpose::OneShot(query);
        let asked = self.instances_on(link).filter(|instance| query.asks_for(&instance.name));
        let types =
            self.instances_on(link).take(query.lists_types.into()).map(|_| packet::type_response(purpose));
        let answers = asked.map(|instance| packet::instance_response(instance, purpose)).chain(types);
        for answer in answers.take(UNICASTS_PER_SECOND_MAX - count) {
            transmits.push(Destination::Querier(querier), answer);
            count += 1;
        }
        self.unicasts = Some((since, count));
    }

    /// Sends the multicasts that are due.
    pub(super) fn on_timeout(&mut self, now: Instant, transmits: &mut Transmits) {
        for (link, (instance, pacing)) in self.services.values_mut().flat_map(|service| &mut service.links) {
            if pacing.take_due(now) {
                transmits
                    .push(Destination::Group(*link), packet::instance_response(instance, Purpose::Multicast));
            }
        }
        for (_, (_, service)) in self.withdrawn.extract_if(.., |_, (due, _)| *due <= now) {
            service.withdraw(transmits);
        }
        for (link, pacing) in &mut self.type_pacing {
            if pacing.take_due(now) {
                transmits.push(Destination::Group(*link), packet::type_response(Purpose::Multicast));
            }
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let instances = self.services.values().flat_map(|service| service.links.values());
        let pacings = instances.map(|(_, pacing)| pacing).chain(self.type_pacing.values());
        pacings.filter_map(|it| it.due).chain(self.withdrawn.values().map(|(due, _)| *due)).min()
    }

    pub(super) fn holds(&self, name: &InstanceName) -> bool {
        self.services.contains_key(name)
    }

    /// Returns the nodes that this process has registered in a mesh.
    pub(super) fn nodes(&self, mesh: MeshKey) -> Vec<NodeId> {
        let registrations = self.services.values().map(|service| &service.registration);
        registrations.filter(|it| it.mesh == mesh).map(|it| it.node).collect()
    }

    /// Returns all addresses that this process announces.
    pub(super) fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.services.values().flat_map(|service| &service.links).flat_map(|(link, (instance, _))| {
            instance.addresses(*link).into_iter().chain(instance.properties.further.iter().copied())
        })
    }

    fn instances_on(&self, link: LinkId) -> impl Iterator<Item = &Instance> {
        self.services.values().filter_map(move |service| Some(&service.links.get(&link)?.0))
    }
}

impl Service {
    /// Computes the records on each link, and schedules the announcement of those that have changed.
    fn update(&mut self, now: Instant, listening: Option<SocketAddr>, interfaces: &Interfaces) {
        let Registration { mesh, node, ref addresses } = self.registration;
        let announced = Announced::new(addresses, listening, interfaces);
        let mut before = std::mem::take(&mut self.links);
        let Some(port) = announced.records.first().map(SocketAddr::port) else { return };
        let properties = Properties { tag: Tag::of(mesh), node, further: announced.further.clone() };
        for link in interfaces.links() {
            let ips = announced.on(link, interfaces);
            if ips.is_empty() {
                continue;
            }
            let instance =
                Instance { name: InstanceName::of(mesh, node), properties: properties.clone(), port, ips };
            let unchanged = before.remove(&link).filter(|(old, _)| *old == instance);
            let announcement = Pacing { sent: None, due: Some(now), repeats: true };
            self.links.insert(link, unchanged.unwrap_or((instance, announcement)));
        }
    }

    fn withdraw(&self, transmits: &mut Transmits) {
        for (link, (instance, _)) in &self.links {
            transmits.push(Destination::Group(*link), packet::instance_response(instance, Purpose::Goodbye));
        }
    }
}

impl Pacing {
    fn schedule(&mut self, at: Instant) {
        self.due.get_or_insert(self.sent.map_or(at, |sent| at.max(sent + MULTICAST_INTERVAL_MIN)));
    }

    /// Returns whether a multicast is due, and if so records it as sent.
    fn take_due(&mut self, now: Instant) -> bool {
        let is_due = self.due.take_if(|due| *due <= now).is_some();
        if is_due {
            self.sent = Some(now);
            if std::mem::take(&mut self.repeats) {
                self.schedule(now);
            }
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lan::packet::Response;

    const LINK: LinkId = LinkId::v4(2);
    const SECOND: Duration = Duration::from_secs(1);

    fn registration(address: &str) -> Registration {
        let (mesh, node) = (MeshKey::from_bytes([1; 32]), NodeId::from_bytes([2; 32]));
        Registration { mesh, node, addresses: vec![address.parse().unwrap()] }
    }

    /// Returns a responder whose announcements were sent at `start` and one second later.
    fn announced(start: Instant) -> Responder {
        let mut responder = Responder::new(Some("0.0.0.0:4000".parse().unwrap()));
        let interfaces = Interfaces::of(&[(LINK.index, "192.0.2.7")]);
        responder.register(start, &registration("192.0.2.7:4000"), &interfaces).unwrap();
        for now in [start, start + SECOND] {
            assert_eq!(sent(&mut responder, now), [Destination::Group(LINK)]);
        }
        assert_eq!(responder.poll_timeout(), None);
        responder
    }

    fn sent(responder: &mut Responder, now: Instant) -> Vec<Destination> {
        let mut transmits = Transmits::default();
        responder.on_timeout(now, &mut transmits);
        transmits.into_iter().map(|(to, _)| to).collect()
    }

    fn query(known: &[InstanceName]) -> Query {
        Query::decoded(&packet::browse_query(known.iter()).unwrap())
    }

    #[test]
    fn queries_within_the_rate_limit_share_one_delayed_answer() {
        let start = Instant::now();
        let mut responder = announced(start);
        (0..1000).for_each(|_| responder.on_query(start + SECOND, LINK, &query(&[])));
        assert_eq!(responder.poll_timeout(), Some(start + 2 * SECOND));
        assert_eq!(sent(&mut responder, start + 2 * SECOND), [Destination::Group(LINK)]);
        assert_eq!(responder.poll_timeout(), None);
    }

    #[test]
    fn known_instance_is_not_sent_again() {
        let start = Instant::now();
        let (mut responder, Registration { mesh, node, .. }) =
            (announced(start), registration("192.0.2.7:1"));
        responder.on_query(start + 5 * SECOND, LINK, &query(&[InstanceName::of(mesh, node)]));
        assert_eq!(responder.poll_timeout(), None);
    }

    #[test]
    fn one_shot_queries_are_answered_at_once_up_to_a_limit() {
        let start = Instant::now();
        let (mut responder, query) = (announced(start), query(&[]));
        let querier = "192.0.2.8:50000".parse().unwrap();
        for now in [start + SECOND, start + 2 * SECOND] {
            let mut transmits = Transmits::default();
            (0..1000).for_each(|_| responder.on_one_shot_query(now, (LINK, querier), &query, &mut transmits));
            let answers: Vec<_> = transmits.into_iter().collect();
            assert_eq!(
                (answers.len(), answers[0].0),
                (UNICASTS_PER_SECOND_MAX, Destination::Querier(querier))
            );
            assert_eq!(Response::decoded(&answers[0].1).instances.len(), 1);
        }
    }

    #[test]
    fn cable_that_is_plugged_in_later_gets_an_announcement() {
        let start = Instant::now();
        let mut responder = announced(start);
        let interfaces = Interfaces::of(&[(LINK.index, "192.0.2.7"), (3, "169.254.1.1")]);
        responder.on_interfaces_changed(start + 5 * SECOND, &interfaces);
        assert_eq!(sent(&mut responder, start + 5 * SECOND), [Destination::Group(LinkId::v4(3))]);
    }

    #[test]
    fn goodbye_is_repeated_unless_the_node_registers_again() {
        for returns in [false, true] {
            let (start, node) = (Instant::now(), registration("192.0.2.7:4000"));
            let (mut responder, name) = (announced(start), InstanceName::of(node.mesh, node.node));
            let (now, mut transmits) = (start + 5 * SECOND, Transmits::default());
            responder.unregister(now, &name, &mut transmits);
            assert_eq!(responder.poll_timeout(), Some(now + GOODBYE_REPEAT_AFTER));
            if returns {
                responder.register(now, &node, &Interfaces::of(&[(LINK.index, "192.0.2.7")])).unwrap();
            }
            responder.on_timeout(now + GOODBYE_REPEAT_AFTER, &mut transmits);
            responder.on_timeout(now + 2 * GOODBYE_REPEAT_AFTER, &mut transmits);
            let goodbyes = transmits.into_iter().flat_map(|(_, bytes)| Response::decoded(&bytes).withdrawn);
            assert_eq!(goodbyes.count(), if returns { 1 } else { 2 });
        }
    }

    #[test]
    fn nothing_is_announced_without_a_usable_address() {
        let (now, interfaces) = (Instant::now(), Interfaces::default());
        let result = Responder::new(None).register(now, &registration("0.0.0.0:4000"), &interfaces);
        assert!(matches!(result, Err(ResolverError::BadRequest { .. })));
    }
}
